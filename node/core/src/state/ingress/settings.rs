//! The cluster settings `acme.*` and `ingress.*`.

use std::fmt;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use crate::id::SecretName;
use crate::spec::route::Host;
use crate::spec::selector::Requirement;

/// The directory of Let's Encrypt.
pub const DEFAULT_DIRECTORY: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// The server of the staging CA of Let's Encrypt, whose certificates no client trusts.
const STAGING_ORIGIN: &str = "https://acme-staging-v02.api.letsencrypt.org/";
/// The only directory from which DNS providers are run. The agent cannot write to it.
pub const DNS_PROVIDER_DIRECTORY: &str = "/etc/muster/dns-providers";
/// The keys of `cluster set`.
pub const KEYS: [&str; 11] = [
    "acme.accept_terms",
    "acme.ca",
    "acme.directory",
    "acme.dns_domains",
    "acme.dns_provider",
    "acme.dns_secret",
    "acme.eab_key_id",
    "acme.eab_secret",
    "acme.email",
    "ingress.require",
    "ingress.trusted_proxies",
];
/// The maximum size of a value: room for a few root certificates, or for the networks of a CDN.
const MAX_VALUE_BYTES: usize = 32 * 1024;
/// The maximum length of the directory's URL and of the contact address.
const MAX_ADDRESS_BYTES: usize = 254;
/// The maximum number of domains in `acme.dns_domains`. Their printed form fits into [`MAX_VALUE_BYTES`].
const MAX_DNS_DOMAINS: usize = 100;
/// The maximum number of conditions in `ingress.require`.
const MAX_CONDITIONS: usize = 16;
/// The maximum size of `ingress.require`, as it is printed.
const MAX_CONDITIONS_BYTES: usize = 4096;
/// The maximum number of networks in `ingress.trusted_proxies`. Their printed form fits into [`MAX_VALUE_BYTES`].
const MAX_NETWORKS: usize = 500;

/// The settings of the ingress.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IngressSettings {
    /// `acme.accept_terms`: whether the administrator accepts the CA's terms of service.
    pub accept_terms: bool,
    /// `acme.ca`: root certificates, as PEM, for the connection to a private directory.
    pub ca: Option<String>,
    /// `acme.directory`; see [`Self::directory`].
    pub directory: Option<String>,
    /// `acme.dns_domains`: the domains whose hosts are validated by DNS-01, separated by commas.
    pub dns_domains: Vec<Host>,
    /// `acme.dns_provider`: `nsupdate`, or the name of a program in [`DNS_PROVIDER_DIRECTORY`].
    pub dns_provider: Option<String>,
    /// `acme.dns_secret`: the secret with the provider's variables.
    pub dns_secret: Option<SecretName>,
    /// `acme.eab_key_id`: the key ID of the external account binding.
    pub eab_key_id: Option<String>,
    /// `acme.eab_secret`: the secret with its HMAC key.
    pub eab_secret: Option<SecretName>,
    /// `acme.email`: the account's contact address.
    pub email: Option<String>,
    /// `ingress.require`: the conditions that ingress nodes satisfy, separated by semicolons.
    pub require: Vec<Requirement>,
    /// `ingress.trusted_proxies`: the clients whose forwarding headers are kept (I6), separated by commas.
    pub trusted_proxies: Vec<Network>,
}

/// An IP address with a prefix length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    address: IpAddr,
    prefix_length: u8,
}

impl Network {
    /// Parses an address with an optional prefix length.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (address, length) = text.split_once('/').map_or((text, None), |(a, length)| (a, Some(length)));
        let address: IpAddr = address.parse().ok()?;
        let longest = if address.is_ipv4() { 32 } else { 128 };
        let prefix_length = length.map_or(Some(longest), |length| length.parse().ok())?;
        (prefix_length <= longest).then_some(Self { address, prefix_length })
    }

    pub(crate) fn is_ipv6(&self) -> bool {
        self.address.is_ipv6()
    }

    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        let host = Self { address, prefix_length: 0 };
        host.is_ipv6() == self.is_ipv6()
            && Self { prefix_length: self.prefix_length, ..host }.range() == self.range()
    }

    /// Its addresses as numbers. An IPv4 address occupies the highest bits, so both families span the same numbers.
    pub(crate) fn range(&self) -> RangeInclusive<u128> {
        let bits = match self.address {
            IpAddr::V4(address) => u128::from(address.to_bits()) << (u128::BITS - u32::BITS),
            IpAddr::V6(address) => address.to_bits(),
        };
        let host_bits = u128::MAX.checked_shr(self.prefix_length.into()).unwrap_or(0);
        (bits & !host_bits)..=(bits | host_bits)
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix_length)
    }
}

/// Whether a directory is that of the staging CA.
#[must_use]
pub fn is_staging(directory: &str) -> bool {
    directory.starts_with(STAGING_ORIGIN)
}

impl IngressSettings {
    /// The URL of the ACME directory.
    #[must_use]
    pub fn directory(&self) -> &str {
        self.directory.as_deref().unwrap_or(DEFAULT_DIRECTORY)
    }

    /// Whether a host is validated by DNS-01 instead of HTTP-01.
    #[must_use]
    pub fn uses_dns(&self, host: &Host) -> bool {
        let contains = |domain: &Host| {
            host.as_str()
                .strip_suffix(domain.as_str())
                .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        host.wildcard_domain().is_some() || self.dns_domains.iter().any(contains)
    }

    /// The keys that name a secret, with those secrets.
    pub fn secrets(&self) -> impl Iterator<Item = (&'static str, &SecretName)> {
        let all =
            [("acme.dns_secret", self.dns_secret.as_ref()), ("acme.eab_secret", self.eab_secret.as_ref())];
        all.into_iter().filter_map(|(key, name)| Some((key, name?)))
    }

    /// Sets one key. An empty value restores its default.
    ///
    /// # Errors
    /// The key, the cause and the remedy.
    pub fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        if value.len() > MAX_VALUE_BYTES {
            return Err(format!("{key} has {} bytes; the maximum is {MAX_VALUE_BYTES}", value.len()));
        }
        let value = value.trim();
        let is_word = value.len() <= MAX_ADDRESS_BYTES && value.bytes().all(|byte| byte.is_ascii_graphic());
        let text = |is_valid: bool, expected: &str| match value {
            "" => Ok(None),
            _ if is_valid => Ok(Some(value.to_owned())),
            _ => Err(format!("{key} must be {expected}")),
        };
        match key {
            "acme.accept_terms" => {
                self.accept_terms =
                    text(matches!(value, "true" | "false"), "true or false")?.is_some_and(|v| v == "true");
            }
            "acme.ca" => {
                let is_pem = value.contains("-----BEGIN CERTIFICATE-----") && !value.contains("PRIVATE KEY");
                self.ca = text(is_pem, "certificates in PEM format, without a private key")?;
            }
            "acme.directory" => {
                let is_url = is_word && value.strip_prefix("https://").is_some_and(|rest| !rest.is_empty());
                self.directory = text(is_url, "an https:// URL of at most 254 characters")?;
            }
            "acme.dns_domains" => self.dns_domains = domains(value)?,
            "acme.dns_provider" => {
                let is_name = is_word
                    && value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
                let expected =
                    format!("nsupdate, or the name of a program in {DNS_PROVIDER_DIRECTORY} without a dot");
                self.dns_provider = text(is_name, &expected)?;
            }
            "acme.dns_secret" => self.dns_secret = secret(key, value)?,
            "acme.eab_key_id" => self.eab_key_id = text(is_word, "one word of at most 254 characters")?,
            "acme.eab_secret" => self.eab_secret = secret(key, value)?,
            "acme.email" => {
                let is_plain = is_word && !value.contains([',', '?', ':']);
                let parts = value.split_once('@');
                let is_address =
                    is_plain && parts.is_some_and(|(user, domain)| !user.is_empty() && domain.contains('.'));
                self.email = text(is_address, "one address, such as ops@example.com")?;
            }
            "ingress.require" => self.require = conditions(value)?,
            "ingress.trusted_proxies" => self.trusted_proxies = networks(value)?,
            _ => return Err(format!("unknown key {key:?}; expected one of: {}", KEYS.join(", "))),
        }
        Ok(())
    }

    /// The keys that differ from their defaults, with values that [`Self::set`] accepts.
    #[must_use]
    pub fn pairs(&self) -> Vec<(&'static str, String)> {
        fn join<T: ToString>(items: &[T], separator: &str) -> Option<String> {
            (!items.is_empty()).then(|| items.iter().map(T::to_string).collect::<Vec<_>>().join(separator))
        }
        let values = [
            self.accept_terms.then(|| "true".to_owned()),
            self.ca.clone(),
            self.directory.clone(),
            join(&self.dns_domains, ","),
            self.dns_provider.clone(),
            self.dns_secret.as_ref().map(ToString::to_string),
            self.eab_key_id.clone(),
            self.eab_secret.as_ref().map(ToString::to_string),
            self.email.clone(),
            join(&self.require, "; "),
            join(&self.trusted_proxies, ","),
        ];
        KEYS.into_iter().zip(values).filter_map(|(key, value)| Some((key, value?))).collect()
    }
}

/// The value may be a pasted credential, so the error does not repeat it.
fn secret(key: &str, value: &str) -> Result<Option<SecretName>, String> {
    let name = (!value.is_empty()).then(|| SecretName::new(value)).transpose();
    name.map_err(|_| {
        format!("{key} must be the name of a secret; store the value with 'musterctl secret create NAME'")
    })
}

fn domains(value: &str) -> Result<Vec<Host>, String> {
    let parts = value.split(',').map(str::trim).filter(|part| !part.is_empty());
    if parts.clone().count() > MAX_DNS_DOMAINS {
        return Err(format!("acme.dns_domains has more than {MAX_DNS_DOMAINS} domains"));
    }
    let domain = |part: &str| match Host::new(part) {
        Ok(host) if host.wildcard_domain().is_none() => Ok(host),
        Ok(host) => {
            Err(format!("acme.dns_domains: {host} is a wildcard; a domain includes all names below it"))
        }
        Err(error) => Err(format!("acme.dns_domains: {error}")),
    };
    parts.map(domain).collect()
}

fn conditions(value: &str) -> Result<Vec<Requirement>, String> {
    let parts = value.split(';').map(str::trim).filter(|part| !part.is_empty());
    let conditions: Vec<Requirement> = parts
        .map(str::parse)
        .collect::<Result<_, _>>()
        .map_err(|error| format!("ingress.require: {error}"))?;
    let bytes: usize = conditions.iter().map(|condition| condition.to_string().len()).sum();
    if conditions.len() > MAX_CONDITIONS || bytes > MAX_CONDITIONS_BYTES {
        return Err(format!(
            "ingress.require may have {MAX_CONDITIONS} conditions with {MAX_CONDITIONS_BYTES} bytes"
        ));
    }
    Ok(conditions)
}

fn networks(value: &str) -> Result<Vec<Network>, String> {
    let parts = value.split(|c: char| c == ',' || c.is_whitespace()).filter(|part| !part.is_empty());
    let invalid = |part| {
        format!("ingress.trusted_proxies: {part:?} is not an address or a network such as 192.0.2.0/24")
    };
    if parts.clone().count() > MAX_NETWORKS {
        return Err(format!("ingress.trusted_proxies has more than {MAX_NETWORKS} networks"));
    }
    parts.map(|part| Network::parse(part).ok_or_else(|| invalid(part))).collect()
}

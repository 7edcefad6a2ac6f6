//! The `[dns]` section.

use std::net::SocketAddr;

use serde::Deserialize;

use super::{Config, ConfigError, parse};

/// The most entries of `dns.listen`. Each may be a problem in the host's report.
const MAX_ADDRESSES: usize = 8;
/// The longest `dns.domain`. It leaves room for the longest SRV name within the 253 characters of a domain name.
const MAX_DOMAIN_BYTES: usize = 100;
/// The longest label of a domain name.
const MAX_LABEL_BYTES: usize = 63;

/// `[dns]`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct DnsSection {
    /// The addresses of the DNS server, for UDP and TCP. Empty: no DNS server.
    #[serde(deserialize_with = "parse::one_or_more")]
    pub listen: Vec<SocketAddr>,
    /// The zone that it serves.
    pub domain: String,
}

impl Default for DnsSection {
    fn default() -> Self {
        Self { listen: Vec::new(), domain: "muster".to_owned() }
    }
}

pub(crate) fn validate(config: &Config) -> Result<(), ConfigError> {
    let DnsSection { listen, domain } = &config.dns;
    let invalid = |key, value: String, problem: String| Err(ConfigError::Value { key, value, problem });
    if listen.len() > MAX_ADDRESSES {
        let problem = format!("list at most {MAX_ADDRESSES} addresses, or use 0.0.0.0 or [::]");
        return invalid("dns.listen", format!("{} entries", listen.len()), problem);
    }
    for (index, address) in listen.iter().enumerate() {
        if address.port() == 0 {
            return invalid("dns.listen", address.to_string(), "specify a port other than 0".to_owned());
        }
        if let Some(other) = listen[..index].iter().find(|other| overlaps(**other, *address)) {
            return invalid(
                "dns.listen",
                address.to_string(),
                format!("it overlaps {other}; remove one of them"),
            );
        }
    }
    let name = domain.strip_suffix('.').unwrap_or(domain);
    if name.len() > MAX_DOMAIN_BYTES || !name.split('.').all(is_label) {
        let problem = format!(
            "use a domain name of at most {MAX_DOMAIN_BYTES} letters, digits, '-' and '.', such as \"muster.example.org\""
        );
        return invalid("dns.domain", domain.clone(), problem);
    }
    Ok(())
}

fn overlaps(one: SocketAddr, other: SocketAddr) -> bool {
    let has_wildcard = one.ip().is_unspecified() || other.ip().is_unspecified();
    one == other || (has_wildcard && one.port() == other.port() && one.is_ipv4() == other.is_ipv4())
}

fn is_label(label: &str) -> bool {
    (1..=MAX_LABEL_BYTES).contains(&label.len())
        && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
        && !label.starts_with('-')
        && !label.ends_with('-')
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn config(keys: &str) -> Config {
        crate::read(Path::new("agent.toml"), &format!("[dns]\n{keys}"), &[]).unwrap()
    }

    #[test]
    fn the_server_is_off_by_default() {
        let dns = config("").dns;
        assert_eq!((dns.listen.len(), dns.domain.as_str()), (0, "muster"));
        validate(&config("listen = [\"0.0.0.0:53\", \"[::]:53\"]\ndomain = \"Prod.example.org.\"")).unwrap();
    }

    #[test]
    fn invalid_settings_are_refused_with_their_key() {
        for (keys, expected) in [
            ("listen = \"127.0.0.1:0\"", "a port other than 0"),
            ("listen = [\"0.0.0.0:53\", \"10.0.0.1:53\"]", "overlaps 0.0.0.0:53"),
            ("domain = \"\"", "dns.domain"),
            ("domain = \"a..b\"", "dns.domain"),
            ("domain = \"a b\"", "dns.domain"),
        ] {
            let error = validate(&config(keys)).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}

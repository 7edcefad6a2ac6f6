//! The `[ui]` section: the agent's dashboard and its OpenID Connect provider.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use muster_core::command::UserRole;
use serde::Deserialize;

use super::address::Address;
use super::{ConfigError, RoleName, parse};

/// The most entries of `ui.peers`. Each is listed in a header of every response.
const MAX_DASHBOARD_PEERS: usize = 16;

/// `[ui]`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct UiSection {
    /// The dashboard's addresses. Empty: no dashboard.
    #[serde(deserialize_with = "parse::one_or_more")]
    pub listen: Vec<SocketAddr>,
    /// The URL that browsers use. Default: that of the first address.
    pub url: Option<WebOrigin>,
    /// The dashboards of the cluster's other agents.
    #[serde(deserialize_with = "parse::one_or_more")]
    pub peers: Vec<WebOrigin>,
    /// A PEM certificate chain. Default: the node's certificate.
    pub certificate_file: Option<PathBuf>,
    /// The PEM private key of `certificate_file`.
    pub key_file: Option<PathBuf>,
    /// Login through an OpenID Connect provider.
    pub oidc: Option<OidcSection>,
}

/// `[ui.oidc]`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct OidcSection {
    /// The provider's issuer URL, exactly as in its tokens.
    pub issuer: String,
    /// The client ID.
    pub client_id: String,
    /// The file with the client secret. Without it, the agent is a public client.
    pub client_secret_file: Option<PathBuf>,
    /// PEM certificates of CAs to trust in addition to the system's.
    pub ca_file: Option<PathBuf>,
    /// The scopes to request in addition to `openid`.
    #[serde(deserialize_with = "parse::one_or_more")]
    pub scopes: Vec<String>,
    /// The claim that names the user in the audit trail.
    pub name_claim: String,
    /// The claim that lists the user's groups.
    pub groups_claim: String,
    /// The accepted authentication context classes. Empty: any.
    #[serde(deserialize_with = "parse::one_or_more")]
    pub acr: Vec<String>,
    /// The groups of each role.
    pub roles: RoleGroups,
}

impl Default for OidcSection {
    fn default() -> Self {
        Self {
            issuer: String::new(),
            client_id: String::new(),
            client_secret_file: None,
            ca_file: None,
            scopes: vec!["profile".to_owned(), "email".to_owned()],
            name_claim: "email".to_owned(),
            groups_claim: "groups".to_owned(),
            acr: Vec::new(),
            roles: RoleGroups::default(),
        }
    }
}

/// `[ui.oidc.roles]`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RoleGroups {
    /// The groups whose members are admins.
    #[serde(deserialize_with = "parse::one_or_more")]
    pub admin: Vec<String>,
    /// The groups whose members are operators.
    #[serde(deserialize_with = "parse::one_or_more")]
    pub operator: Vec<String>,
    /// The groups whose members are viewers.
    #[serde(deserialize_with = "parse::one_or_more")]
    pub viewer: Vec<String>,
}

impl RoleGroups {
    /// Returns the highest role that one of `groups` has.
    #[must_use]
    pub fn role_of(&self, groups: &[&str]) -> Option<UserRole> {
        [
            (UserRole::Admin, &self.admin),
            (UserRole::Operator, &self.operator),
            (UserRole::Viewer, &self.viewer),
        ]
        .into_iter()
        .find(|(_, mapped)| mapped.iter().any(|group| groups.contains(&group.as_str())))
        .map(|(role, _)| role)
    }
}

/// `SCHEME://HOST[:PORT]`, normalized as in a browser's `Origin` header. Plain HTTP is limited to loopback.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct WebOrigin(String);

impl WebOrigin {
    /// Parses a URL without a path.
    ///
    /// # Errors
    /// A message that states the accepted form.
    pub fn parse(text: &str) -> Result<Self, String> {
        let invalid =
            || format!("'{text}' is not a dashboard URL; write https://HOST[:PORT], without a path");
        let lower = text.to_ascii_lowercase();
        let (scheme, rest) = lower.split_once("://").ok_or_else(invalid)?;
        let default_port = match scheme {
            "https" => ":443",
            "http" => ":80",
            _ => return Err(invalid()),
        };
        let authority = rest.strip_suffix('/').unwrap_or(rest);
        let has_port = authority.rsplit(']').next().is_some_and(|tail| tail.contains(':'));
        let address = Address::parse(&format!("{authority}{}", if has_port { "" } else { default_port }));
        let address = address.map_err(|_| invalid())?;
        // `Address` also accepts an IPv6 address without brackets, and one with a zone.
        if authority.contains('%') || (address.as_str().starts_with('[') && !authority.starts_with('[')) {
            return Err(invalid());
        }
        let is_loopback = address.ip().is_some_and(|address| address.ip().is_loopback())
            || address.as_str().starts_with("localhost:");
        if scheme == "http" && !is_loopback {
            return Err(format!("'{text}' is not encrypted; use https, except on a loopback address"));
        }
        let authority = address.as_str().strip_suffix(default_port).unwrap_or(address.as_str());
        Ok(Self(format!("{scheme}://{authority}")))
    }

    /// Parses the origin of a URL that may have a path.
    ///
    /// # Errors
    /// As [`Self::parse`].
    pub fn of_url(url: &str) -> Result<Self, String> {
        let start = url.find("://").map_or(0, |at| at + "://".len());
        let end = url[start..].find(['/', '?']).map_or(url.len(), |at| start + at);
        Self::parse(&url[..end])
    }

    /// Returns the origin as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for WebOrigin {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text)
    }
}

impl fmt::Display for WebOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

fn invalid(key: &'static str, value: impl fmt::Display, problem: &str) -> Result<(), ConfigError> {
    Err(ConfigError::Value { key, value: value.to_string(), problem: problem.to_owned() })
}

fn check_absolute(key: &'static str, path: Option<&PathBuf>) -> Result<(), ConfigError> {
    match path {
        Some(path) if !path.is_absolute() => invalid(key, path.display(), "use an absolute path"),
        _ => Ok(()),
    }
}

impl UiSection {
    /// Returns whether the listener on `ip` uses TLS.
    #[must_use]
    pub fn uses_tls(&self, ip: IpAddr) -> bool {
        !ip.is_loopback() || self.certificate_file.is_some()
    }

    /// Returns the origins of this agent's dashboard, the preferred one first. Empty if it has no dashboard.
    #[must_use]
    pub fn origins(&self) -> Vec<WebOrigin> {
        if self.listen.is_empty() {
            return Vec::new();
        }

        let specific = self.listen.iter().filter(|address| !address.ip().is_unspecified());
        let direct = specific.filter_map(|address| {
            let scheme = if self.uses_tls(address.ip()) { "https" } else { "http" };
            WebOrigin::parse(&format!("{scheme}://{address}")).ok()
        });
        self.url.iter().cloned().chain(direct).collect()
    }

    /// Returns `peers` without this agent, so that all agents can have the same list.
    #[must_use]
    pub fn other_dashboards(&self) -> Vec<WebOrigin> {
        let own = self.origins();
        self.peers.iter().filter(|peer| !own.contains(peer)).cloned().collect()
    }

    pub(crate) fn validate(&self, role: RoleName) -> Result<(), ConfigError> {
        if let Some(first) = self.listen.first() {
            if role == RoleName::Worker {
                return invalid("ui.listen", first, "a worker cannot create logins; use another node");
            }
            if let Some(address) = self.listen.iter().find(|address| address.port() == 0) {
                return invalid("ui.listen", address, "specify a port other than 0");
            }
            if self.origins().is_empty() {
                return invalid("ui.listen", first, "also set ui.url to the URL that browsers use");
            }
        }
        if self.peers.len() > MAX_DASHBOARD_PEERS {
            let problem = format!("list at most {MAX_DASHBOARD_PEERS} dashboards");
            return invalid("ui.peers", format!("{} entries", self.peers.len()), &problem);
        }
        if let Some(peer) = self.peers.iter().find(|peer| peer.0.contains('[')) {
            let problem = "a content security policy cannot contain an IPv6 address; use a host name";
            return invalid("ui.peers", peer, problem);
        }
        match (&self.certificate_file, &self.key_file) {
            (Some(path), None) => invalid("ui.certificate_file", path.display(), "also set ui.key_file")?,
            (None, Some(path)) => invalid("ui.key_file", path.display(), "also set ui.certificate_file")?,
            _ => {}
        }
        check_absolute("ui.certificate_file", self.certificate_file.as_ref())?;
        check_absolute("ui.key_file", self.key_file.as_ref())?;
        self.oidc.as_ref().map_or(Ok(()), OidcSection::validate)
    }
}

impl OidcSection {
    fn validate(&self) -> Result<(), ConfigError> {
        if WebOrigin::of_url(&self.issuer).is_err() || self.issuer.contains(['?', '#', ' ']) {
            let problem = "use the provider's https URL, without a query; http is accepted only on loopback";
            return invalid("ui.oidc.issuer", &self.issuer, problem);
        }
        if self.client_id.is_empty() {
            return invalid("ui.oidc.client_id", "", "use the ID of the client registered with the provider");
        }
        let RoleGroups { admin, operator, viewer } = &self.roles;
        if admin.is_empty() && operator.is_empty() && viewer.is_empty() {
            let problem = "no user could log in; list groups under admin, operator or viewer";
            return invalid("ui.oidc.roles", "", problem);
        }
        check_absolute("ui.oidc.client_secret_file", self.client_secret_file.as_ref())?;
        check_absolute("ui.oidc.ca_file", self.ca_file.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use proptest::prelude::*;

    use super::*;
    use crate::Config;

    const OIDC: &str = "[ui.oidc]\nissuer = \"https://id.example.org/realms/a\"\nclient_id = \"muster\"\n";

    fn config(text: &str) -> Config {
        crate::read(Path::new("agent.toml"), text, &[]).unwrap()
    }

    #[test]
    fn origins_are_normalized() {
        for (text, normalized) in [
            ("HTTPS://N1.Example.org:443/", "https://n1.example.org"),
            ("https://10.0.0.1:7422", "https://10.0.0.1:7422"),
            ("https://[fd00::1]", "https://[fd00::1]"),
            ("http://localhost:80", "http://localhost"),
            ("http://[::1]:8080", "http://[::1]:8080"),
        ] {
            assert_eq!(WebOrigin::parse(text).unwrap().as_str(), normalized);
        }
        for text in
            ["n1", "http://n1", "https://n1/x", "https://a@n1", "https://*", "https://fd00::1", "ftp://n1"]
        {
            assert!(WebOrigin::parse(text).is_err(), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn an_accepted_origin_is_stable_and_safe_in_a_header(text in "https?://[a-cA1.:/;' *@%\\[\\]é-]{0,6}") {
            if let Ok(origin) = WebOrigin::of_url(&text) {
                prop_assert!(origin.0.chars().all(|c| c.is_ascii_alphanumeric() || ".:/[]-".contains(c)));
                prop_assert_eq!(WebOrigin::parse(&origin.0), Ok(origin));
            }
        }
    }

    #[test]
    fn the_dashboard_is_off_by_default_and_encrypted_outside_loopback() {
        assert!(config("").dashboard_urls().is_empty());
        assert!(config("[ui]\nurl = \"https://n1\"\npeers = \"https://n2\"").dashboard_urls().is_empty());
        assert_eq!(config("[ui]\nlisten = \"127.0.0.1:7422\"").dashboard_urls(), ["http://127.0.0.1:7422"]);
        assert_eq!(config("[ui]\nlisten = \"10.0.0.1:7422\"").dashboard_urls(), ["https://10.0.0.1:7422"]);
        let text =
            "[ui]\nlisten = \"0.0.0.0:443\"\nurl = \"https://n2\"\npeers = [\"https://n1\", \"https://n2\"]";
        assert_eq!(config(text).dashboard_urls(), ["https://n2", "https://n1"]);
    }

    #[test]
    fn incomplete_settings_are_refused_with_their_key() {
        for (text, expected) in [
            ("[ui]\nlisten = \"0.0.0.0:7422\"", "also set ui.url"),
            ("[node]\nrole = \"worker\"\n[ui]\nlisten = \"127.0.0.1:7422\"", "a worker cannot"),
            ("[ui]\ncertificate_file = \"/a.pem\"", "also set ui.key_file"),
            ("[ui.oidc]\nissuer = \"http://id.example.org\"", "ui.oidc.issuer"),
            (OIDC, "no user could log in"),
        ] {
            let error = config(text).check().unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn the_highest_mapped_role_applies() {
        let config = config(&format!("{OIDC}[ui.oidc.roles]\nadmin = \"a\"\nviewer = [\"v\", \"w\"]"));
        config.check().unwrap();
        let roles = config.ui.oidc.unwrap().roles;
        assert_eq!(roles.role_of(&["w", "a"]), Some(UserRole::Admin));
        assert_eq!(roles.role_of(&["x", "w"]), Some(UserRole::Viewer));
        assert_eq!(roles.role_of(&["A", ""]), None);
    }
}

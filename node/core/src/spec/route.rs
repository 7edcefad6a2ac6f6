//! HTTP routes: the keys `host`, `path` and `certificate` of a port (INGRESS.md I5).
//!
//! [`Host`] and [`RoutePath`] contain only characters that have no meaning in a configuration file, a map file or a header.

pub mod exposure;
mod file;
pub mod rules;
mod users;

use std::fmt;
use std::sync::Arc;

pub(super) use self::file::read;
pub use self::file::{BasicAuthEntry, CertificateEntry, HostsEntry};
pub use self::rules::RouteRules;
pub use self::users::Users;
use super::validate::{SpecError, wrong};
use super::{PortSpec, ServiceSpec};
use crate::id::SecretName;

/// The maximum number of hosts of one port.
pub const MAX_ROUTE_HOSTS: usize = 1000;
/// The maximum length of a DNS name.
const MAX_HOST_BYTES: usize = 253;
/// The maximum length of a DNS label.
const MAX_LABEL_BYTES: usize = 63;
/// The maximum length of a path prefix.
const MAX_PATH_BYTES: usize = 255;
/// The path under which the ingress answers the challenges of a CA itself.
pub const CHALLENGE_PATH: &str = "/.well-known/acme-challenge";
/// Public CAs issue no certificates under these top-level domains.
const LOCAL_DOMAINS: [&str; 4] = ["localhost", "local", "invalid", "muster"];

/// A DNS name in lower case, or `*.` followed by one. A wildcard matches exactly one label, as in a certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Host(Arc<str>);

/// Why a host or path was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem}: {remedy}")]
pub struct RouteError {
    /// The rejected text and the cause.
    pub problem: String,
    /// How to correct it.
    pub remedy: &'static str,
}

impl Host {
    /// Checks a name, converts it to lower case and removes a trailing dot.
    ///
    /// # Errors
    /// [`RouteError`] if it is not a host name.
    pub fn new(text: &str) -> Result<Self, RouteError> {
        let lower = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        let name = lower.strip_prefix("*.").unwrap_or(&lower);
        let is_label = |label: &str| {
            (1..=MAX_LABEL_BYTES).contains(&label.len())
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
                && !label.starts_with('-')
                && !label.ends_with('-')
        };
        let remedy = if text.parse::<std::net::IpAddr>().is_ok() {
            "use a DNS name; for an address without a name, use publish"
        } else if !text.is_ascii() {
            "write an internationalised name in its ASCII form, which starts with xn--"
        } else if text.contains(['/', ':']) {
            "write only the name, such as \"shop.example.com\"; a path prefix belongs in the key path"
        } else if lower.len() > MAX_HOST_BYTES {
            "use at most 253 characters"
        } else if !name.split('.').all(is_label) {
            "use letters, digits and '-' between dots, such as \"shop.example.com\" or \"*.example.com\""
        } else {
            return Ok(Self(lower.into()));
        };
        let shown: String = text.chars().take(MAX_HOST_BYTES).collect();
        Err(RouteError { problem: format!("{shown:?} is not a valid host name"), remedy })
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// For `*.example.com`, returns `example.com`.
    #[must_use]
    pub fn wildcard_domain(&self) -> Option<&str> {
        self.0.strip_prefix("*.")
    }

    /// For `shop.example.com`, returns `*.example.com`.
    #[must_use]
    pub fn covering_wildcard(&self) -> Option<Self> {
        let (label, parent) = self.0.split_once('.')?;
        (label != "*").then(|| Self(format!("*.{parent}").into()))
    }

    /// Whether a certificate for this name is valid for `other`.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        let parent = other.0.split_once('.').map(|(_, parent)| parent);
        self == other || (parent.is_some() && self.wildcard_domain() == parent)
    }

    /// Whether a public CA is known to refuse this name.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.0.rsplit_once('.').is_none_or(|(_, domain)| LOCAL_DOMAINS.contains(&domain))
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// A path prefix that matches at `/` boundaries. It is case-sensitive. The default, `/`, matches every path.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RoutePath(String);

impl RoutePath {
    /// Checks a prefix and removes a trailing slash.
    ///
    /// # Errors
    /// [`RouteError`] if it is not a normalised absolute path of unreserved characters.
    pub fn new(text: &str) -> Result<Self, RouteError> {
        let path = text.strip_suffix('/').unwrap_or(text);
        let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~".contains(&byte);
        let remedy = if !text.starts_with('/') {
            "start it with a slash, such as \"/api\""
        } else if path.len() > MAX_PATH_BYTES {
            "use at most 255 characters"
        } else if !path.bytes().all(is_legal) {
            "use only letters, digits and the characters / - . _ ~; a prefix already matches all paths below it"
        } else if path.split('/').skip(1).any(|segment| matches!(segment, "" | "." | "..")) {
            "remove the empty, '.' and '..' segments"
        } else if path
            .strip_prefix(CHALLENGE_PATH)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        {
            "use another path; this one is reserved for certificate orders"
        } else {
            return Ok(Self(path.to_owned()));
        };
        let shown: String = text.chars().take(MAX_PATH_BYTES).collect();
        Err(RouteError { problem: format!("{shown:?} is not a valid path prefix"), remedy })
    }

    /// The prefix without a trailing slash; empty for `/`.
    #[must_use]
    pub fn prefix(&self) -> &str {
        &self.0
    }

    /// The prefix as the most lenient application reads it: in lower case, and without dots at the end of a segment.
    #[must_use]
    pub fn folded(&self) -> String {
        let segments: Vec<&str> = self.0.split('/').map(|segment| segment.trim_end_matches('.')).collect();
        segments.join("/").to_ascii_lowercase()
    }
}

impl fmt::Display for RoutePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(if self.0.is_empty() { "/" } else { &self.0 })
    }
}

/// The source of a host's certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum CertificateSource {
    /// The leader orders it from the cluster's ACME directory.
    #[default]
    Acme,
    /// This secret holds the certificate chain and the private key as PEM.
    Secret(SecretName),
    /// The host is served over plain HTTP.
    None,
}

impl fmt::Display for CertificateSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Acme => f.write_str("\"acme\""),
            Self::Secret(name) => write!(f, "{{ secret = \"{name}\" }}"),
            Self::None => f.write_str("\"none\""),
        }
    }
}

/// The HTTP requests that the ingress sends to a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RouteSpec {
    /// At least one.
    pub hosts: Vec<Host>,
    /// The prefix.
    pub path: RoutePath,
    /// It applies to all of the hosts.
    pub certificate: CertificateSource,
    /// They apply to all of the hosts too.
    pub rules: RouteRules,
}

/// One host of a port's route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route<'a> {
    /// The host.
    pub host: &'a Host,
    /// The prefix.
    pub path: &'a RoutePath,
    /// All routes of a host have the same source.
    pub certificate: &'a CertificateSource,
    /// The rules.
    pub rules: &'a RouteRules,
    /// The service.
    pub service: &'a ServiceSpec,
    /// The port.
    pub port: &'a PortSpec,
}

impl Route<'_> {
    /// Whether the certificate of a wildcard is ordered for it.
    #[must_use]
    pub fn orders_wildcard(&self) -> bool {
        *self.certificate == CertificateSource::Acme && self.host.wildcard_domain().is_some()
    }
}

impl ServiceSpec {
    /// The port that `health.path` requests: the first one with a route, or else the first one.
    #[must_use]
    pub fn checked_port(&self) -> Option<&PortSpec> {
        self.named_ports.iter().find(|port| port.route.is_some()).or(self.named_ports.first())
    }

    /// The routes of all ports.
    pub fn routes(&self) -> impl Iterator<Item = Route<'_>> {
        let routed = self.named_ports.iter().filter_map(|port| Some((port, port.route.as_ref()?)));
        routed.flat_map(move |(port, RouteSpec { hosts, path, certificate, rules })| {
            hosts.iter().map(move |host| Route { host, path, certificate, rules, service: self, port })
        })
    }

    /// The secrets with supplied certificates. Only ingress nodes receive them, so they are not among [`Self::secrets`].
    pub fn certificate_secrets(&self) -> impl Iterator<Item = &SecretName> {
        self.named_ports.iter().filter_map(|port| match &port.route.as_ref()?.certificate {
            CertificateSource::Secret(name) => Some(name),
            CertificateSource::Acme | CertificateSource::None => None,
        })
    }

    /// The secrets for `basic_auth`. Only ingress nodes receive them too.
    pub fn basic_auth_secrets(&self) -> impl Iterator<Item = &SecretName> {
        self.named_ports.iter().filter_map(|port| port.route.as_ref()?.rules.basic_auth.as_ref())
    }

    /// Whether a route has a key of [`RouteRules`].
    #[must_use]
    pub fn has_route_rules(&self) -> bool {
        let mut routes = self.named_ports.iter().filter_map(|port| port.route.as_ref());
        routes.any(|route| route.rules != RouteRules::default())
    }

    /// Whether a route has `keep_query` or `basic_auth.strip_header`.
    #[must_use]
    pub fn has_route_options(&self) -> bool {
        let mut routes = self.named_ports.iter().filter_map(|port| port.route.as_ref());
        routes.any(|route| route.rules.keep_query || route.rules.strip_authorization)
    }

    /// Whether clients reach this service through the load balancers, by a published port or a route.
    #[must_use]
    pub fn is_balanced(&self) -> bool {
        self.named_ports.iter().any(|port| port.publish.is_some() || port.route.is_some())
    }
}

/// Checks one port's route. Conflicts between routes are checked by `apply`.
pub(super) fn check(port: &PortSpec) -> Result<(), SpecError> {
    let Some(route) = &port.route else { return Ok(()) };
    let fail =
        |key: &str, problem: String, remedy| Err(wrong(format!("port.{}.{key}", port.name), problem, remedy));
    if !(1..=MAX_ROUTE_HOSTS).contains(&route.hosts.len()) {
        return fail("host", format!("has {} hosts", route.hosts.len()), "list 1 to 1000 hosts");
    }
    if port.proxy_protocol {
        let remedy = "remove it; a route passes the client's address in X-Forwarded-For";
        return fail("proxy_protocol", "cannot be combined with host".to_owned(), remedy);
    }
    let mut seen = std::collections::BTreeSet::new();
    if let Some(host) = route.hosts.iter().find(|host| !seen.insert(*host)) {
        return fail("host", format!("{host} appears twice"), "list each host once");
    }
    rules::check(port, route)?;
    Ok(())
}

//! The keys that change how the requests of a route are handled (INGRESS.md I20).

use std::collections::BTreeMap;

use super::{Host, RouteError, RoutePath, RouteSpec};
use crate::id::SecretName;
use crate::spec::PortSpec;
use crate::spec::validate::{SpecError, wrong};
use crate::state::ingress::Network;

/// The maximum number of redirects of a route.
pub const MAX_REDIRECTS: usize = 1000;
/// The maximum number of networks in `allow`.
pub const MAX_ALLOWED_NETWORKS: usize = 500;
/// The maximum number of response headers of a route.
pub const MAX_HEADERS: usize = 16;
/// The maximum size of their names and values together. HAProxy reserves room for them in each buffer.
pub const MAX_HEADERS_BYTES: usize = 3072;
/// The maximum length of a header's name.
const MAX_NAME_BYTES: usize = 64;
/// The maximum length of a redirect's target.
const MAX_LOCATION_BYTES: usize = 1024;
/// These headers describe the connection or the encoding of the body.
const RESERVED_HEADERS: [&str; 8] = [
    "connection",
    "content-encoding",
    "content-length",
    "keep-alive",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// The default passes requests and responses unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteRules {
    /// The requests that the ingress answers with a redirect.
    pub redirects: Redirects,
    /// Whether the redirects of paths append the request's query to their targets.
    pub keep_query: bool,
    /// The headers that it sets on each response.
    pub headers: Headers,
    /// Whether it removes the route's prefix from the path.
    pub strip_path: bool,
    /// Whether it compresses text.
    pub compress: bool,
    /// The only clients that are served; empty for all.
    pub allow: Vec<Network>,
    /// The secret with the only [users](super::Users) that are served.
    pub basic_auth: Option<SecretName>,
    /// Whether the passwords of these users are withheld from the application.
    pub strip_authorization: bool,
    /// Whether a client keeps its instance.
    pub sticky: bool,
    /// Whether successful requests are logged too.
    pub access_log: bool,
    /// Whether the instances receive HTTP/2, as gRPC requires.
    pub http2: bool,
}

impl RouteRules {
    /// Whether some clients are refused.
    #[must_use]
    pub fn is_restricted(&self) -> bool {
        !self.allow.is_empty() || self.basic_auth.is_some()
    }

    /// The keys that differ from their defaults.
    pub fn keys(&self) -> impl Iterator<Item = &'static str> + use<> {
        let keys = [
            ("redirect", self.redirects != Redirects::default()),
            ("keep_query", self.keep_query),
            ("headers", !self.headers.0.is_empty()),
            ("strip_path", self.strip_path),
            ("compress", self.compress),
            ("allow", !self.allow.is_empty()),
            ("basic_auth", self.basic_auth.is_some()),
            ("sticky", self.sticky),
            ("access_log", self.access_log),
            ("http2", self.http2),
        ];
        keys.into_iter().filter_map(|(key, is_used)| is_used.then_some(key))
    }
}

fn invalid(text: &str, expected: &str, remedy: &'static str) -> RouteError {
    let shown: String = text.chars().take(MAX_NAME_BYTES).collect();
    RouteError { problem: format!("{shown:?} is not {expected}"), remedy }
}

/// Parses the entries of `allow`.
///
/// # Errors
/// [`RouteError`] for the first one that is not an address or a network.
pub fn networks(texts: &[String]) -> Result<Vec<Network>, RouteError> {
    let remedy = "write an address or a network, such as \"192.0.2.0/24\"";
    texts.iter().map(|text| Network::parse(text).ok_or_else(|| invalid(text, "a network", remedy))).collect()
}

/// Redirects of whole hosts and of single paths. Each target is one word of printable ASCII.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Redirects {
    hosts: BTreeMap<Host, Host>,
    paths: BTreeMap<RoutePath, String>,
}

impl Redirects {
    /// Checks the table `redirect`.
    ///
    /// # Errors
    /// [`RouteError`] for the first invalid entry.
    pub fn new(table: &BTreeMap<String, String>) -> Result<Self, RouteError> {
        let mut redirects = Self::default();
        for (from, to) in table {
            if !from.starts_with('/') {
                let target = Host::new(to).ok().filter(|host| host.wildcard_domain().is_none());
                let remedy = "redirect a host to a name such as \"example.com\"; the path is kept";
                let target = target.ok_or_else(|| invalid(to, "the name of one host", remedy))?;
                if redirects.hosts.insert(Host::new(from)?, target).is_some() {
                    return Err(invalid(from, "unique", "list each host once"));
                }
                continue;
            }
            let path = RoutePath::new(from)?;
            if path.to_string() != *from {
                return Err(invalid(from, "a path that can be redirected", "remove the trailing slash"));
            }
            let is_word = to.len() <= MAX_LOCATION_BYTES && to.bytes().all(|byte| byte.is_ascii_graphic());
            if !is_word || !["/", "https://", "http://"].iter().any(|start| to.starts_with(*start)) {
                let remedy = "redirect a path to an absolute path or a URL of at most 1024 ASCII characters, without spaces";
                return Err(invalid(to, "a valid target", remedy));
            }
            redirects.paths.insert(path, to.clone());
        }
        Ok(redirects)
    }

    /// The target of each redirected host.
    #[must_use]
    pub fn hosts(&self) -> &BTreeMap<Host, Host> {
        &self.hosts
    }

    /// The target of each redirected path.
    #[must_use]
    pub fn paths(&self) -> &BTreeMap<RoutePath, String> {
        &self.paths
    }

    /// The table that [`Self::new`] accepts.
    #[must_use]
    pub fn table(&self) -> BTreeMap<String, String> {
        let hosts = self.hosts.iter().map(|(from, to)| (from.to_string(), to.to_string()));
        hosts.chain(self.paths.iter().map(|(from, to)| (from.to_string(), to.clone()))).collect()
    }
}

/// Response headers. A name has lower-case letters, digits and hyphens. A value is printable ASCII, or empty to remove the header.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Headers(BTreeMap<String, String>);

impl Headers {
    /// Checks the table `headers`, converts the names to lower case and trims the values.
    ///
    /// # Errors
    /// [`RouteError`] for the first invalid entry.
    pub fn new(table: &BTreeMap<String, String>) -> Result<Self, RouteError> {
        let mut headers = BTreeMap::new();
        for (name, value) in table {
            let lower = name.to_ascii_lowercase();
            let value = value.trim();
            let is_name = name.len() <= MAX_NAME_BYTES
                && name.starts_with(|c: char| c.is_ascii_alphabetic())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
            let (expected, remedy) = if !is_name {
                ("a valid header name", "use at most 64 letters, digits and '-', starting with a letter")
            } else if RESERVED_HEADERS.contains(&lower.as_str()) {
                (
                    "a header that a route can change",
                    "remove it; the ingress sets it as the response requires",
                )
            } else if !value.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ') {
                ("set to a valid value", "use one line of printable ASCII characters")
            } else if headers.insert(lower, value.to_owned()).is_some() {
                ("unique", "list each header once; case is ignored")
            } else {
                continue;
            };
            return Err(invalid(name, expected, remedy));
        }
        Ok(Self(headers))
    }

    /// The values by their names.
    #[must_use]
    pub fn table(&self) -> &BTreeMap<String, String> {
        &self.0
    }
}

/// Checks the limits, and how the rules fit the route and its port.
pub(super) fn check(port: &PortSpec, route: &RouteSpec) -> Result<(), SpecError> {
    let rules = &route.rules;
    let fail =
        |key: &str, problem: String, remedy| Err(wrong(format!("port.{}.{key}", port.name), problem, remedy));
    let headers = rules.headers.table();
    let bytes: usize = headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    if headers.len() > MAX_HEADERS || bytes > MAX_HEADERS_BYTES {
        let problem = format!("has {} headers with {bytes} bytes", headers.len());
        return fail(
            "headers",
            problem,
            "set at most 16 headers with 3072 bytes, and others in the application",
        );
    }
    if rules.allow.len() > MAX_ALLOWED_NETWORKS {
        return fail("allow", format!("has {} networks", rules.allow.len()), "list at most 500 networks");
    }
    if rules.strip_path && route.path.prefix().is_empty() {
        return fail(
            "strip_path",
            "has no effect without a prefix".to_owned(),
            "add path = \"/api\", or remove it",
        );
    }
    if rules.keep_query && rules.redirects.paths.is_empty() {
        let remedy = "remove it; the redirect of a host always keeps the query";
        return fail("keep_query", "has no effect without the redirect of a path".to_owned(), remedy);
    }
    if rules.strip_authorization && rules.basic_auth.is_none() {
        return fail("basic_auth", "names no secret".to_owned(), "add secret = \"NAME\"");
    }
    if rules.is_restricted() && port.publish.is_some() {
        return fail("publish", "would bypass allow and basic_auth".to_owned(), "remove it");
    }
    if rules.sticky && port.near.is_some() {
        let remedy = "remove one of them; all nodes must choose the same instance for a client";
        return fail("sticky", "cannot be combined with near".to_owned(), remedy);
    }
    if rules.sticky && rules.http2 {
        let remedy = "remove one of them; a stream keeps its instance without sticky";
        return fail("sticky", "cannot be combined with http2".to_owned(), remedy);
    }
    redirect_fault(route).map_or(Ok(()), |(problem, remedy)| fail("redirect", problem, remedy))
}

fn redirect_fault(route: &RouteSpec) -> Option<(String, &'static str)> {
    let Redirects { hosts, paths } = &route.rules.redirects;
    if hosts.len() + paths.len() > MAX_REDIRECTS {
        return Some((format!("has {} entries", hosts.len() + paths.len()), "list at most 1000 redirects"));
    }
    let chained = "redirect to the final target";
    for (from, to) in hosts {
        if !route.hosts.contains(from) {
            return Some((format!("{from} is not a host of this route"), "add it to host"));
        }
        if hosts.contains_key(to) {
            return Some((format!("{to} is redirected itself"), chained));
        }
        if from.covers(to) && !route.hosts.contains(to) {
            return Some((format!("{from} also matches its target {to}"), "add the target to host"));
        }
    }
    for (from, to) in paths {
        let rest = from.prefix().strip_prefix(route.path.prefix());
        if !rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/')) {
            return Some((
                format!("{from} is outside {}", route.path),
                "move it to the route that has this path",
            ));
        }
        let target = to.split(['?', '#']).next().unwrap_or_default();
        if RoutePath::new(target).is_ok_and(|path| path.to_string() == target && paths.contains_key(&path)) {
            return Some((format!("{target} is redirected itself"), chained));
        }
    }
    None
}

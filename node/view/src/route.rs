//! HTTP routes, their certificates, and the settings of the ingress.

use muster_proto::v1 as pb;
use schemars::JsonSchema;
use serde::Serialize;

use crate::state::{CertificateSource, CertificateState, HasState, IngressState, RouteState};
use crate::{iso, some, time};

/// `route list`.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct RouteList {
    /// The revision of the state from which the routes were read.
    pub revision: u64,
    /// The routes, sorted by host and path.
    pub routes: Vec<Route>,
    /// The nodes that `ingress.require` selects, sorted by name; empty while the cluster has no route.
    pub ingress_nodes: Vec<IngressNode>,
}

/// A host and a path prefix, and the port that receives their requests.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Route {
    /// The host name, or a wildcard such as `*.example.com`.
    pub host: String,
    /// The path prefix; `/` matches all paths.
    pub path: String,
    /// The URL, for an ingress on the standard ports.
    pub url: String,
    /// Service name.
    pub service: String,
    /// The name of the service's port.
    pub port: String,
    /// ready, pending, down, stopped or unknown.
    pub state: RouteState,
    /// The reason why the route is not ready, and the nodes that may still apply earlier access rules.
    pub reason: Option<String>,
    /// The number of ready instances that have the port.
    pub ready_instances: u32,
    /// The number of responding nodes that serve the route with its current certificate.
    pub serving_nodes: u32,
    /// The first ten of those nodes.
    pub nodes: Vec<String>,
    /// The host's certificate; null if it is served over plain HTTP.
    pub certificate: Option<RouteCertificate>,
    /// The keys that the route uses, of redirect, keep_query, headers, strip_path, compress, allow, basic_auth, sticky, access_log and http2.
    pub rules: Vec<String>,
    /// The host to which this host's requests are redirected.
    pub redirect: Option<String>,
    /// The requests of the last 30 s, which the routes of one port share; null if no ingress node has reported them.
    pub traffic: Option<RouteTraffic>,
}

/// The recent requests of a routed port.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RouteTraffic {
    /// The number of requests per second.
    pub requests_per_second: f64,
    /// The share of responses with a status from 500 on, from 0 to 1; null without requests.
    pub error_ratio: Option<f64>,
    /// The mean time until an instance began its response, from a sample of the requests; null without one.
    pub response_time_ms: Option<f64>,
    /// The number of ingress nodes that are included.
    pub nodes: u32,
}

/// The certificate of a routed host.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RouteCertificate {
    /// acme or secret.
    pub source: CertificateSource,
    /// The secret that holds a supplied certificate.
    pub secret: Option<String>,
    /// valid, expiring (less than a sixth of its lifetime is left), expired, pending, missing or unknown.
    pub state: CertificateState,
    /// Whether a certificate of an earlier configuration or of a wildcard stands in. The state and the validity then describe it.
    pub fallback: bool,
    /// The start of its validity.
    pub not_before: Option<String>,
    /// The end of its validity.
    pub not_after: Option<String>,
    /// Why the secret is unusable, or why the cluster orders no certificates.
    pub error: Option<String>,
    /// The latest failed order since the last certificate was issued.
    pub last_failure: Option<OrderFailure>,
    /// The time of the next renewal, or of the next attempt after a failure.
    pub next_order: Option<String>,
    /// For relative times in tables.
    #[serde(skip)]
    pub not_after_ms: Option<u64>,
    /// For relative times in tables.
    #[serde(skip)]
    pub next_order_ms: Option<u64>,
}

/// A failed certificate order.
#[derive(Debug, Serialize, JsonSchema)]
pub struct OrderFailure {
    /// When it failed.
    pub time: String,
    /// The cause, including the message of the certificate authority.
    pub message: String,
}

/// A node that is to serve routes.
#[derive(Debug, Serialize, JsonSchema)]
pub struct IngressNode {
    /// Node name.
    pub node: String,
    /// up, starting, failed, lost or unknown.
    pub state: IngressState,
    /// The problems that the node reports about its HAProxy.
    pub problems: Vec<String>,
}

/// The cluster settings `acme.*`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct AcmeSettings {
    /// Whether an administrator has accepted the terms of the certificate authority.
    pub accept_terms: bool,
    /// The URL of the ACME directory.
    pub directory: String,
    /// The contact address of the account.
    pub email: Option<String>,
    /// The number of root certificates in `acme.ca`.
    pub ca_certificates: u32,
    /// The domains whose hosts are validated by DNS-01.
    pub dns_domains: Vec<String>,
    /// The program that publishes DNS-01 challenges.
    pub dns_provider: Option<String>,
    /// The secret with its variables.
    pub dns_secret: Option<String>,
    /// The key ID of the external account binding.
    pub eab_key_id: Option<String>,
    /// The secret with its HMAC key.
    pub eab_secret: Option<String>,
}

/// The cluster settings `ingress.*`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct IngressSettings {
    /// The conditions that ingress nodes satisfy; empty if every node other than a witness serves routes.
    pub require: Vec<String>,
    /// The networks whose forwarding headers are kept.
    pub trusted_proxies: Vec<String>,
}

/// Splits the settings by the first part of their keys.
pub(crate) fn settings(wire: pb::IngressSettingsStatus) -> (AcmeSettings, IngressSettings) {
    let pb::IngressSettingsStatus {
        accept_terms,
        directory,
        email,
        ca_certificates,
        dns_domains,
        dns_provider,
        dns_secret,
        eab_key_id,
        eab_secret,
        require,
        trusted_proxies,
    } = wire;
    let acme = AcmeSettings {
        accept_terms,
        directory,
        email: some(&email),
        ca_certificates,
        dns_domains,
        dns_provider: some(&dns_provider),
        dns_secret: some(&dns_secret),
        eab_key_id: some(&eab_key_id),
        eab_secret: some(&eab_secret),
    };
    (acme, IngressSettings { require, trusted_proxies })
}

/// Formats the URL of a route.
pub fn url(has_certificate: bool, host: &str, path: &str) -> String {
    let scheme = if has_certificate { "https" } else { "http" };
    format!("{scheme}://{host}/{}", path.trim_start_matches('/'))
}

impl From<pb::ListRoutesReply> for RouteList {
    fn from(wire: pb::ListRoutesReply) -> Self {
        let node = |wire: pb::IngressNodeStatus| IngressNode {
            state: wire.state(),
            node: wire.node,
            problems: wire.problems,
        };
        Self {
            revision: wire.revision,
            routes: wire.routes.into_iter().map(Route::from).collect(),
            ingress_nodes: wire.nodes.into_iter().map(node).collect(),
        }
    }
}

impl From<pb::RouteStatus> for Route {
    fn from(wire: pb::RouteStatus) -> Self {
        Self {
            url: url(wire.certificate.is_some(), &wire.host, &wire.path),
            state: wire.state(),
            host: wire.host,
            path: wire.path,
            service: wire.service,
            port: wire.port,
            reason: some(&wire.reason),
            ready_instances: wire.ready_instances,
            serving_nodes: wire.serving_nodes,
            nodes: wire.nodes,
            certificate: wire.certificate.map(RouteCertificate::from),
            rules: wire.rules,
            redirect: some(&wire.redirect),
            traffic: wire.traffic.map(RouteTraffic::from),
        }
    }
}

impl From<pb::RouteTraffic> for RouteTraffic {
    fn from(wire: pb::RouteTraffic) -> Self {
        let pb::RouteTraffic { requests_per_second, error_ratio, response_time_ms, nodes } = wire;
        Self { requests_per_second, error_ratio, response_time_ms, nodes }
    }
}

impl RouteTraffic {
    /// The request rate, the share of errors and the response time as text. Unknown ones are empty.
    pub fn figures(&self) -> [String; 3] {
        let number = |value: f64| format!("{value:.*}", usize::from(value > 0.0 && value < 10.0));
        [
            number(self.requests_per_second),
            self.error_ratio.map(|ratio| format!("{} %", number(ratio * 100.0))).unwrap_or_default(),
            self.response_time_ms.map(|ms| format!("{} ms", number(ms))).unwrap_or_default(),
        ]
    }
}

impl From<pb::RouteCertificate> for RouteCertificate {
    fn from(wire: pb::RouteCertificate) -> Self {
        let failure =
            |wire: pb::OrderFailure| OrderFailure { time: iso(wire.time_ms), message: wire.message };
        Self {
            source: if wire.secret.is_empty() { CertificateSource::Acme } else { CertificateSource::Secret },
            secret: some(&wire.secret),
            state: wire.state(),
            fallback: wire.fallback,
            not_before: time(wire.not_before_ms),
            not_after: time(wire.not_after_ms),
            error: some(&wire.error),
            last_failure: wire.failure.map(failure),
            next_order: time(wire.next_order_ms),
            not_after_ms: Some(wire.not_after_ms).filter(|ms| *ms > 0),
            next_order_ms: Some(wire.next_order_ms).filter(|ms| *ms > 0),
        }
    }
}

impl Route {
    /// Explains a route that is not ready or whose certificate needs attention. `relative` formats a time in milliseconds.
    pub fn details(&self, relative: impl Fn(u64) -> String) -> String {
        let mut parts: Vec<String> = self.reason.iter().cloned().collect();
        if let Some(certificate) = &self.certificate {
            parts.extend(certificate.fallback.then(|| "another certificate is served meanwhile".to_owned()));
            parts.extend(certificate.error.clone());
            if let Some(failure) = &certificate.last_failure {
                parts.push(format!("the last order failed: {}", failure.message));
                parts.extend(certificate.next_order_ms.map(|ms| format!("next attempt {}", relative(ms))));
            }
        }
        parts.join("; ")
    }

    /// See [`RouteTraffic::figures`].
    pub fn traffic_figures(&self) -> [String; 3] {
        self.traffic.as_ref().map(RouteTraffic::figures).unwrap_or_default()
    }

    /// The target of a redirected host, or else the keys of the route's rules.
    pub fn handling(&self) -> String {
        self.redirect.as_ref().map_or_else(|| self.rules.join(", "), |host| format!("redirect to {host}"))
    }

    /// The nodes that serve the route: the first `most` names, and the number of the others.
    pub fn served_by(&self, most: usize) -> String {
        let named = &self.nodes[..self.nodes.len().min(most)];
        match usize::try_from(self.serving_nodes).unwrap_or(usize::MAX).saturating_sub(named.len()) {
            0 if named.is_empty() => "none".to_owned(),
            0 => named.join(", "),
            more => format!("{} and {more} more", named.join(", ")),
        }
    }
}

impl RouteCertificate {
    /// `acme`, or `secret` and its name.
    pub fn origin(&self) -> String {
        self.secret.as_ref().map_or_else(|| self.source.to_string(), |name| format!("secret {name}"))
    }
}

//! Generates HAProxy's configuration (INGRESS.md I3 to I7, I9, I25, I26, Q1, Q8). It uses only keywords of HAProxy 2.4, so
//! that hosts with a late release of that branch keep serving.
//!
//! Hosts and paths appear only in map files, and local paths nowhere. Of users' text, [`MAIN_FILE`] has only the names of services
//! and ports, which consist of letters, digits and `-._`, and the text that [`keys`] describes.

mod backends;
mod keys;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use muster_balancer::table::RouteId;
use muster_config::ingress::IngressSection;
use muster_core::id::{SecretName, ServiceName};
use muster_core::spec::route::{CHALLENGE_PATH, CertificateSource, Route, Users};
use muster_core::state::ingress::Network;
use muster_runners::ingress::protocol::{CERTIFICATE_LIST, Configuration, MAIN_FILE, STATS_SOCKET};

use self::keys::Keys;

/// The source of each host's certificate.
const HOSTS: &str = "hosts.map";
/// The backend of each `HOST/PREFIX/`.
const PATHS: &str = "paths.map";
const TRUSTED_PROXIES: &str = "trusted.list";
/// The clients that send a PROXY protocol header.
const PROXY_SENDERS: &str = "senders.list";
/// `BACKEND COUNT` and `INDEX/BACKEND ADDRESS/PORT`. Only the runtime API fills it (Q3).
pub(super) const DIRECT_MAP: &str = "direct.map";
/// Whether the responses of a backend have a length: `yes` or `no`. HAProxy fills it from the responses (Q1).
const FRAMED_MAP: &str = "framed.map";
/// Has an entry while [`DIRECT_MAP`] is current (Q4).
pub(super) const VALIDITY_TABLE: &str = "current";
/// Has the rate at which each port's GET requests pass through the load balancer (O1).
const SAMPLE_TABLE: &str = "sampled";
/// Only the requests above this rate are direct. The others show the load balancer how each instance responds.
const SAMPLES_PER_SECOND: u32 = 20;
/// Distinguishes the second backend of a port.
pub(super) const DIRECT_SUFFIX: &str = ":direct";
/// Encloses the direct path. Early releases of 2.6 can return another key's entry while a map is being replaced.
const IF_DIRECT: &str = ".if version_atleast(2.6.12)";
const HEALTH_PATH: &str = "/.well-known/muster/health";
const HEALTH_BACKEND: &str = "health";
/// The size of the head of a request or a response.
const MAX_HEADER_BYTES: usize = 64 << 10;
/// It includes `tune.maxrewrite` and HAProxy's own overhead. The load balancer repeats it as `MAX_HEAD_BYTES`.
const BUFFER_BYTES: usize = MAX_HEADER_BYTES + (8 << 10);
/// The environment variables that list the listening sockets.
const HTTP_SOCKETS: &str = "HTTP_SOCKETS";
const HTTPS_SOCKETS: &str = "HTTPS_SOCKETS";

/// The sections `global` and `defaults`.
const SETTINGS: &str = include_str!("config/settings.cfg");

/// Routes are matched against the path as an application would normalise it. The request itself is not changed.
const PATH_RULES: [&str; 4] = [
    "http-request return status 400 content-type text/plain string \"400 Bad Request\\n\" \
     if { path_sub /. % } { path_reg -i '/([.]|%2e){1,2}(/|$)' }",
    "http-request set-var(txn.path) path",
    // If the path has an invalid escape, the variable keeps its value.
    "http-request set-var(txn.path) path,url_dec if { path_sub % }",
    "http-request set-var(txn.path) var(txn.path),regsub(//+,/,g) if { var(txn.path) -m sub // }",
];

/// Describes the client once for each connection. `Forwarded` has an IPv6 address in brackets and quotes.
const CLIENT_RULES: [&str; 2] = [
    "tcp-request session set-var(sess.proto) ssl_fc,iif(https,http)",
    r#"tcp-request session set-var(sess.forwarded) 'src,regsub("^(.*:.*)$","\"[\1]\""),regsub(^,for=),concat(;proto=,sess.proto)'"#,
];

pub(super) struct Inputs<'a> {
    /// Each route with the load balancer's listener for its port.
    pub routes: Vec<(Route<'a>, RouteId)>,
    /// The load balancer's listener for the health URL.
    pub health: RouteId,
    pub lease_ms: u32,
    pub trusted_proxies: &'a [Network],
    /// The usable secrets for `basic_auth`. A route with another one refuses all requests.
    pub users: &'a BTreeMap<SecretName, Users>,
    /// The thumbprint of the ACME account.
    pub thumbprint: Option<&'a str>,
    pub local: &'a IngressSection,
}

/// Returns the configuration, without its certificates, digest and revision.
pub(super) fn generate(inputs: &Inputs<'_>) -> Configuration {
    let mut hosts = BTreeSet::new();
    let mut paths = BTreeSet::new();
    for (route, _) in &inputs.routes {
        let backend = backend_of(&route.service.name, &route.port.name);
        let source = match route.certificate {
            CertificateSource::Acme => "acme",
            CertificateSource::Secret(_) => "secret",
            CertificateSource::None => "none",
        };
        hosts.insert(format!("{} {source}\n", route.host));
        paths.insert(format!("{}{}/ {backend}\n", route.host, route.path.prefix()));
    }
    let has_tls = inputs.routes.iter().any(|(route, _)| *route.certificate != CertificateSource::None);
    let IngressSection { listen, http_port, https_port, program, .. } = inputs.local;
    let on = |variable: &str, port| {
        (variable.to_owned(), listen.iter().map(|ip| SocketAddr::new(*ip, port)).collect())
    };
    let settings =
        SETTINGS.replace("@STATS_SOCKET@", STATS_SOCKET).replace("@BUFFER_BYTES@", &BUFFER_BYTES.to_string());
    let keys = Keys::generate(inputs);
    let sections =
        [frontend(inputs, has_tls, keys.has_access_log), backends::generate(inputs, &keys.backends)];
    let files: [(&str, String); 7] = [
        (MAIN_FILE, [settings, keys.sections, sections.concat()].concat()),
        (HOSTS, hosts.into_iter().collect()),
        (PATHS, paths.into_iter().collect()),
        (TRUSTED_PROXIES, list(inputs.trusted_proxies)),
        (PROXY_SENDERS, list(&inputs.local.proxy_protocol_networks())),
        (DIRECT_MAP, String::new()),
        (FRAMED_MAP, String::new()),
    ];
    Configuration {
        program: program.clone(),
        sockets: [on(HTTP_SOCKETS, *http_port)]
            .into_iter()
            .chain(has_tls.then(|| on(HTTPS_SOCKETS, *https_port)))
            .collect(),
        files: files
            .map(|(name, content)| (name.to_owned(), content))
            .into_iter()
            .chain(keys.files)
            .collect(),
        ..Configuration::default()
    }
}

fn list(networks: &[Network]) -> String {
    networks.iter().map(|network| format!("{network}\n")).collect()
}

/// Returns the name of a port's first backend.
pub(super) fn backend_of(service: &ServiceName, port: &str) -> String {
    format!("{service}:{port}")
}

/// Returns the service and the port of either of its backends.
pub(super) fn port_of_backend(backend: &str) -> Option<(&str, &str)> {
    let mut parts = backend.split(':');
    parts.next().zip(parts.next())
}

/// Returns the variable with the host as the maps have it.
fn host_variable(inputs: &Inputs<'_>) -> &'static str {
    let has_wildcard = inputs.routes.iter().any(|(route, _)| route.host.wildcard_domain().is_some());
    if has_wildcard { "txn.name" } else { "txn.host" }
}

fn frontend(inputs: &Inputs<'_>, has_tls: bool, has_access_log: bool) -> String {
    let logger = if has_access_log { keys::LOGGER } else { "log global" };
    let mut lines: Vec<String> = logger.lines().map(str::to_owned).collect();
    lines.push(format!("bind \"${HTTP_SOCKETS}\""));
    if has_tls {
        lines.push(format!(
            "bind \"${HTTPS_SOCKETS}\" ssl crt-list {CERTIFICATE_LIST} strict-sni alpn h2,http/1.1"
        ));
    }
    if !inputs.local.proxy_protocol_from.is_empty() {
        // I26. The agent's probe connects from this host.
        lines.push(format!(
            "tcp-request connection expect-proxy layer4 if {{ src -f {PROXY_SENDERS} }} !{{ src_is_local }}"
        ));
    }
    lines.extend(CLIENT_RULES.map(str::to_owned));
    // It skips all further rules, and so reaches the default backend.
    lines.push(format!("http-request allow if {{ path {HEALTH_PATH} }}"));
    lines.push("http-request set-var(txn.host) req.fhdr(host),field(1,:),lower,rtrim(.)".to_owned());
    let name = host_variable(inputs);
    if name != "txn.host" {
        // An exact host has all of its paths, so a request never reaches a route with another kind of certificate.
        lines.extend([
            "http-request set-var(txn.name) var(txn.host)".to_owned(),
            format!(
                "http-request set-var(txn.name) 'var(txn.host),regsub(\"^[a-z0-9_-]+[.]\",\"*.\")' \
                 unless {{ var(txn.host),map_str({HOSTS}) -m found }}"
            ),
        ]);
    }
    lines.push(format!("http-request set-var(txn.source) var({name}),map_str({HOSTS})"));
    lines.extend(PATH_RULES.map(str::to_owned));
    lines.extend(inputs.thumbprint.and_then(challenge));
    if has_tls {
        lines.extend(redirects(inputs.local));
    }
    lines.extend([
        format!("http-request set-var(txn.backend) var({name}),concat(,txn.path,/),map_beg({PATHS})"),
        "http-request return status 404 content-type text/plain string \"404 Not Found\\n\" \
         unless { var(txn.source) -m found } { var(txn.backend) -m found }"
            .to_owned(),
    ]);
    lines.extend(forwarding_headers(!inputs.trusted_proxies.is_empty()));
    lines.extend(choice_of_backend());
    format!("\nfrontend ingress\n  {}\n", lines.join("\n  "))
}

/// Q1. No `http-request` rule may follow these lines.
fn choice_of_backend() -> [String; 6] {
    [
        IF_DIRECT.to_owned(),
        format!(
            "http-request set-var(txn.instances) var(txn.backend),map_str({DIRECT_MAP}) \
             if {{ method GET HEAD }} !{{ req.hdr(upgrade) -m found }} {{ req.body_size eq 0 }} \
             {{ var(txn.backend),map_str({FRAMED_MAP}) -m str yes }} {{ int(1),in_table({VALIDITY_TABLE}) }} \
             {{ var(txn.backend),table_http_req_rate({SAMPLE_TABLE}) ge {SAMPLES_PER_SECOND} }}"
        ),
        format!("use_backend %[var(txn.backend)]{DIRECT_SUFFIX} if {{ var(txn.instances) -m found }}"),
        ".endif".to_owned(),
        "use_backend %[var(txn.backend)] if { var(txn.backend) -m found }".to_owned(),
        format!("default_backend {HEALTH_BACKEND}"),
    ]
}

/// Answers HTTP-01 challenges (I9). Returns `None` unless the thumbprint is base64url.
fn challenge(thumbprint: &str) -> Option<String> {
    let path = CHALLENGE_PATH.replace('.', "[.]");
    thumbprint.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)).then(|| {
        format!(
            "http-request return status 200 content-type text/plain lf-string \"%[path,field(-1,/)].{thumbprint}\" \
             if {{ path_beg {CHALLENGE_PATH}/ }} {{ var(txn.source) -m str acme }} {{ path_reg '^{path}/[A-Za-z0-9_-]+$' }}"
        )
    })
}

/// Redirects to HTTPS, whether or not the host's certificate exists yet.
fn redirects(local: &IngressSection) -> Vec<String> {
    let redirect = |port: &str, condition: &str| {
        format!(
            "http-request redirect location https://%[var(txn.host)]{port}%[pathq] code 308 \
             if !{{ ssl_fc }} {{ var(txn.source) -m str acme secret }}{condition}"
        )
    };
    let own_port = format!(":{}", local.https_port);
    match (local.http_port, local.https_port) {
        (_, 443) => vec![redirect("", "")],
        (80, _) => vec![redirect(&own_port, "")],
        // A client that names no port has come through an address translation from the standard ports.
        _ => vec![redirect(&own_port, " { req.fhdr(host) -m sub : }"), redirect("", "")],
    }
}

/// I6. A trusted proxy's headers are kept, and its address is appended to `X-Forwarded-For`.
fn forwarding_headers(has_trusted: bool) -> Vec<String> {
    // CGI and its successors do not distinguish underscores from hyphens.
    let removal = "http-request del-header '^x[-_](forwarded[-_]|real[-_]ip$)' -m reg \
                   if { req.hdr_names -m sub forwarded real }";
    let rule = |rule: &str| format!("http-request {rule}");
    if !has_trusted {
        return vec![
            removal.to_owned(),
            rule("add-header x-forwarded-for %[src]"),
            rule("add-header x-forwarded-proto %[var(sess.proto)]"),
            rule("set-header forwarded %[var(sess.forwarded)]"),
        ];
    }
    vec![
        format!("acl trusted src -f {TRUSTED_PROXIES}"),
        format!("{removal} !trusted"),
        // Many applications read only the first line of a header.
        rule("set-var(txn.hops) req.fhdr(x-forwarded-for) if { req.fhdr_cnt(x-forwarded-for) eq 1 }"),
        rule("set-header x-forwarded-for \"%[var(txn.hops)], %[src]\" if { var(txn.hops) -m found }"),
        rule("add-header x-forwarded-for %[src] unless { var(txn.hops) -m found }"),
        rule(
            "set-header x-forwarded-proto %[var(sess.proto)] unless { req.fhdr(x-forwarded-proto) -m found }",
        ),
        rule("set-header forwarded %[var(sess.forwarded)] if !trusted"),
    ]
}

//! Generates the rules for the keys of routes (INGRESS.md I20 to I23). They are in the backends, so other routes do not run them.
//!
//! Users' text is in the files `BACKEND.*`. The exceptions are the names of headers and the entries of a `userlist`, which
//! HAProxy cannot read from a file. [`Headers`](muster_core::spec::route::rules::Headers) and [`Users`] restrict their characters.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use muster_balancer::sticky;
use muster_core::id::SecretName;
use muster_core::spec::route::{Host, Route, RouteRules, Users};

use super::{Inputs, backend_of, host_variable, list};

/// The backend of each `HOST/PREFIX/` in lower case, for the hosts that [`GUARD`] applies to.
const GUARDED_PATHS: &str = "guarded.map";
/// The number of entries of `X-Forwarded-For` that are searched for the client.
const MAX_HOPS: usize = 4;

const CLIENT: &str = r#"http-request set-var(txn.client) src"#;
/// An entry that is not an address matches no network.
const HOP: &str = r#"http-request set-var(txn.client) req.hdr(x-forwarded-for,-@N@) if { var(txn.client) -m ip -f trusted.list }"#;

/// The logger of [`LOGGER`] drops the lower levels.
const ACCESS_LOG: &str = r#"http-request set-log-level notice
http-request set-var(txn.agent) 'req.fhdr(user-agent),bytes(0,200),regsub("[^ -~]",?,g)'"#;
/// Replaces the logger of the frontend. Failed requests have the level `err`, and the others `info`.
pub(super) const LOGGER: &str = r#"no option dontlog-normal
option log-separate-errors
log stdout format raw daemon notice"#;

/// I21. The path must select this backend as it is written, and as the most lenient application would read it.
const GUARD: &str = r#"http-request set-var(txn.literal) path,lower
http-request set-var(txn.owner) var(@HOST@),concat(,txn.literal,/),map_beg(guarded.map)
acl guarded var(txn.owner) -m found
http-request set-var(txn.loose) 'path,url_dec,regsub("%([^2-7]|.[^0-9a-f]|.?$)","_\1",gi),url_dec,lower,regsub("[\\\\]",/,g),regsub("[;?#][^/]*",,g)' if guarded
acl ambiguous var(txn.loose) -m reg '/ *[.][. ]*(/|$)'
acl ambiguous path_reg -i '^/[/\\]|%(25)?[01][0-9a-f]'
acl owned var(txn.owner) -m str @BACKEND@
http-request set-var(txn.folded) 'var(txn.loose),concat(/),regsub("/[/]+",/,g),regsub("[. ]+/",/,g)' if guarded
acl agreed var(@HOST@),concat(,txn.folded),map_beg(guarded.map) -m str @BACKEND@
http-request return status 400 content-type text/plain string "400 Bad Request\n" if guarded ambiguous || guarded !owned || guarded !agreed"#;

const ALLOW: &str = r#"http-request return status 403 content-type text/plain string "403 Forbidden\n" unless { var(txn.client) -m ip -f @BACKEND@.allow }"#;

/// A port that the client has named is kept.
const REDIRECT_HOST: &str = r#"http-request set-var(txn.target) var(@HOST@),map_str(@BACKEND@.hosts)
acl moved var(txn.target) -m found
http-request redirect location %[req.hdr(x-forwarded-proto,1)]://%[var(txn.target)]:%[req.fhdr(host),field(-1,:)]%[pathq] code 308 if moved { req.fhdr(host) -m reg :[0-9]+$ }
http-request redirect location %[req.hdr(x-forwarded-proto,1)]://%[var(txn.target)]%[pathq] code 308 if moved"#;
const REDIRECT_PATH: &str = r#"http-request redirect location %[path,map_str(@BACKEND@.paths)] code 308 if { path,map_str(@BACKEND@.paths) -m found }"#;
/// It precedes [`REDIRECT_PATH`], which redirects the requests without a query.
const REDIRECT_QUERY: &str = r#"http-request redirect location %[path,map_str(@BACKEND@.before-query)]%[query]%[path,map_str(@BACKEND@.after-query)] code 308 if { path,map_str(@BACKEND@.paths) -m found } { query -m len gt 0 }"#;

/// The time to compute a hash grows with the password's length.
const BASIC_AUTH: &str = r#"http-request return status 401 content-type text/plain string "401 Unauthorized\n" hdr www-authenticate 'Basic realm="Restricted", charset="UTF-8"' if { req.fhdr(authorization) -m len gt 256 } || !{ http_auth(@USERS@) }"#;
const STRIP_AUTHORIZATION: &str = "http-request del-header authorization";
/// After a login at `/admin`, a browser sends the password to the other paths of the host too. Other credentials are kept.
const STRIP_PASSWORD: &str = r#"http-request del-header authorization if { req.fhdr(authorization) -m len le 256 } { http_auth(users-@SECRET@) }"#;
/// Without a condition, HAProxy would warn about the rules that follow.
const NO_USERS: &str =
    r#"http-request return status 503 content-type text/plain string "503 Service Unavailable\n" if TRUE"#;

/// The route was selected by the decoded path. If the first segments have no escape, they are the prefix.
const STRIP_PATH: &str = r#"http-request return status 400 content-type text/plain string "400 Bad Request\n" unless { path_reg '^(/[^/%]+){@N@}(/|$)' }
http-request set-header x-forwarded-prefix %[path,bytes(0,@LENGTH@)]
http-request replace-path '^(/[^/]+){@N@}/*(.*)$' '/\2'"#;

/// Event streams are left out, because they must not be buffered.
const COMPRESS: &str = r#"compression algo gzip
compression type text/html text/plain text/css text/javascript text/xml text/csv text/markdown application/javascript application/json application/ld+json application/manifest+json application/xml application/xhtml+xml application/rss+xml application/atom+xml application/wasm image/svg+xml font/ttf font/otf"#;

const SET_HEADER: &str = r#"http-after-response set-header @NAME@ %[str(@NAME@),map_str(@BACKEND@.headers)]"#;
const REMOVE_HEADER: &str = r#"http-after-response del-header @NAME@"#;

/// I22. The load balancer names the instance in the response, unless the cookie already does.
const STICKY: &str = r#"http-request set-header @HEADER@ %[req.cook(@COOKIE@),bytes(0,16)];%[var(txn.client)]
acl assigned res.hdr(@HEADER@) -m found
http-after-response add-header set-cookie "@COOKIE@=%[res.hdr(@HEADER@,1)]; Path=/; HttpOnly; SameSite=Lax; Secure" if assigned { ssl_fc }
http-after-response add-header set-cookie "@COOKIE@=%[res.hdr(@HEADER@,1)]; Path=/; HttpOnly; SameSite=Lax" if assigned !{ ssl_fc }
http-after-response del-header @HEADER@"#;

/// The parts of a configuration.
#[derive(Default)]
pub(super) struct Keys {
    /// Whether the frontend needs [`LOGGER`].
    pub has_access_log: bool,
    /// The indented lines for both backends of each port that has any, by the name of the first.
    pub backends: BTreeMap<String, String>,
    /// Whole sections.
    pub sections: String,
    pub files: BTreeMap<String, String>,
}

fn indented(template: &str) -> String {
    template.lines().flat_map(|line| ["  ", line, "\n"]).collect()
}

fn map_file<K: Display, V: Display>(entries: impl IntoIterator<Item = (K, V)>) -> String {
    entries.into_iter().map(|(key, value)| format!("{key} {value}\n")).collect()
}

/// Returns the hosts on which a path decides whether a request is restricted.
fn guarded_hosts<'a>(inputs: &Inputs<'a>) -> BTreeSet<&'a Host> {
    let mut hosts: BTreeMap<&Host, (usize, bool)> = BTreeMap::new();
    for (route, _) in &inputs.routes {
        let (count, is_restricted) = hosts.entry(route.host).or_default();
        *count += 1;
        *is_restricted |= route.rules.is_restricted();
    }
    hosts
        .into_iter()
        .filter(|(_, (count, is_restricted))| *count > 1 && *is_restricted)
        .map(|(host, _)| host)
        .collect()
}

/// Returns the secrets whose passwords each backend must withhold because of another route of one of its hosts.
fn withheld_secrets<'a>(inputs: &Inputs<'a>) -> BTreeMap<String, BTreeSet<&'a SecretName>> {
    let mut of_hosts: BTreeMap<&Host, BTreeSet<&SecretName>> = BTreeMap::new();
    for (route, _) in inputs.routes.iter().filter(|(route, _)| route.rules.strip_authorization) {
        let usable = route.rules.basic_auth.as_ref().filter(|secret| inputs.users.contains_key(*secret));
        of_hosts.entry(route.host).or_default().extend(usable);
    }
    let mut of_backends: BTreeMap<String, BTreeSet<&SecretName>> = BTreeMap::new();
    for (route, _) in inputs.routes.iter().filter(|(route, _)| route.rules.basic_auth.is_none()) {
        if let Some(secrets) = of_hosts.get(route.host) {
            of_backends.entry(backend_of(&route.service.name, &route.port.name)).or_default().extend(secrets);
        }
    }
    of_backends
}

/// Splits the target of a redirect where the request's query is inserted: after its own query, and before its fragment.
fn split_at_query(target: &str) -> (String, &str) {
    let (base, fragment) = target.split_at(target.find('#').unwrap_or(target.len()));
    let separator = match base.split_once('?') {
        None => "?",
        Some((_, query)) if query.is_empty() || query.ends_with('&') => "",
        Some(_) => "&",
    };
    (format!("{base}{separator}"), fragment)
}

impl Keys {
    pub fn generate(inputs: &Inputs<'_>) -> Self {
        let mut keys = Self::default();
        let hosts = guarded_hosts(inputs);
        let host = host_variable(inputs);
        // Every path of a guarded host has an entry.
        let mut paths: BTreeMap<String, String> =
            hosts.iter().map(|host| (format!("{host}/"), "-".to_owned())).collect();
        let mut ports = BTreeMap::new();
        for (route, _) in &inputs.routes {
            let is_guarded = hosts.contains(route.host);
            let backend = || backend_of(&route.service.name, &route.port.name);
            if is_guarded {
                let prefixes = [route.path.prefix().to_ascii_lowercase(), route.path.folded()];
                paths.extend(prefixes.map(|prefix| (format!("{}{prefix}/", route.host), backend())));
            }
            if is_guarded || route.rules.keys().next().is_some() {
                ports.entry(backend()).or_insert((route, false)).1 |= is_guarded;
            }
        }
        if !paths.is_empty() {
            // An older HAProxy takes the first prefix that matches.
            keys.files.insert(GUARDED_PATHS.to_owned(), map_file(paths.into_iter().rev()));
        }
        let withheld = withheld_secrets(inputs);
        for (backend, (route, is_guarded)) in ports {
            let mut rules = keys.identify_client(route.rules, !inputs.trusted_proxies.is_empty());
            rules.extend(is_guarded.then(|| GUARD.to_owned()));
            rules.extend(keys.admit(&backend, route.rules, inputs.users));
            let secrets = withheld.get(&backend).into_iter().flatten();
            rules.extend(secrets.map(|secret| STRIP_PASSWORD.replace("@SECRET@", secret.as_str())));
            rules.extend(keys.forward(&backend, route));
            let lines = indented(&rules.join("\n").replace("@BACKEND@", &backend).replace("@HOST@", host));
            keys.backends.insert(backend, lines);
        }
        for (secret, users) in inputs.users {
            let entries: String = users
                .hashes()
                .iter()
                .map(|(name, hash)| format!("  user {name} password {hash}\n"))
                .collect();
            keys.sections.push_str(&format!("\nuserlist users-{secret}\n{entries}"));
        }
        keys
    }

    /// Sets `txn.client` to the nearest address that is not a trusted proxy, and enables the access log.
    fn identify_client(&mut self, rules: &RouteRules, has_trusted: bool) -> Vec<String> {
        let mut lines = Vec::new();
        if rules.sticky || rules.access_log || !rules.allow.is_empty() {
            lines.push(CLIENT.to_owned());
            if has_trusted {
                lines.extend((1..=MAX_HOPS).map(|hop| HOP.replace("@N@", &hop.to_string())));
            }
        }
        if rules.access_log {
            self.has_access_log = true;
            lines.push(ACCESS_LOG.to_owned());
        }
        lines
    }

    /// The rules with which the ingress responds itself. A redirected client is not asked for a password.
    fn admit(
        &mut self,
        backend: &str,
        rules: &RouteRules,
        users: &BTreeMap<SecretName, Users>,
    ) -> Vec<String> {
        let mut lines = Vec::new();

        let mut before_query = String::new();
        if rules.keep_query {
            let split = rules.redirects.paths().iter().map(|(path, target)| (path, split_at_query(target)));
            before_query = map_file(split.clone().map(|(path, (base, _))| (path, base)));

            let fragments = split.map(|(path, (_, fragment))| (path, fragment));
            let after_query = map_file(fragments.filter(|(_, fragment)| !fragment.is_empty()));
            self.files.insert(format!("{backend}.after-query"), after_query);
        }

        for (extension, content, rule) in [
            ("allow", list(&rules.allow), ALLOW),
            ("hosts", map_file(rules.redirects.hosts()), REDIRECT_HOST),
            ("before-query", before_query, REDIRECT_QUERY),
            ("paths", map_file(rules.redirects.paths()), REDIRECT_PATH),
        ] {
            if !content.is_empty() {
                self.files.insert(format!("{backend}.{extension}"), content);
                lines.push(rule.to_owned());
            }
        }

        lines.extend(rules.basic_auth.as_ref().map(|secret| {
            if users.contains_key(secret) {
                BASIC_AUTH.replace("@USERS@", &format!("users-{secret}"))
            } else {
                NO_USERS.to_owned()
            }
        }));
        lines.extend(rules.strip_authorization.then(|| STRIP_AUTHORIZATION.to_owned()));
        lines
    }

    /// The rules that change a request or its response.
    fn forward(&mut self, backend: &str, route: &Route<'_>) -> Vec<String> {
        let rules = route.rules;
        let prefix = route.path.prefix();
        let mut lines = Vec::new();
        if rules.strip_path {
            let segments = prefix.matches('/').count();
            let length = prefix.len();
            lines.push(
                STRIP_PATH.replace("@N@", &segments.to_string()).replace("@LENGTH@", &length.to_string()),
            );
        }
        lines.extend(rules.compress.then(|| COMPRESS.to_owned()));
        let headers = rules.headers.table();
        for (name, value) in headers {
            lines.push(if value.is_empty() { REMOVE_HEADER } else { SET_HEADER }.replace("@NAME@", name));
        }
        let values = map_file(headers.iter().filter(|(_, value)| !value.is_empty()));
        if !values.is_empty() {
            self.files.insert(format!("{backend}.headers"), values);
        }
        if rules.sticky {
            // The routes of a host share its cookies.
            let cookie = format!("muster-{}", &blake3::hash(backend.as_bytes()).to_hex()[..8]);
            lines.push(STICKY.replace("@HEADER@", sticky::HEADER).replace("@COOKIE@", &cookie));
        }
        lines
    }
}

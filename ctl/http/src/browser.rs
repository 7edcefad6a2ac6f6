//! Protects a dashboard from other web sites: `Host` and `Origin` checks, CORS and security headers.

pub mod login;
pub mod server;

use std::net::IpAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::header::{self, HeaderMap, HeaderName, HeaderValue};
use axum::http::uri::Authority;
use axum::http::{Method, StatusCode};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use tower::ServiceExt;

use super::error::ApiFailure;

/// The content types that a page of any origin can send without a CORS preflight.
const FORM_TYPES: [&str; 3] = ["application/x-www-form-urlencoded", "multipart/form-data", "text/plain"];

/// The origins of a cluster's dashboards, each as `SCHEME://HOST[:PORT]` in lowercase and without a default port.
#[derive(Clone, Debug, Default)]
pub struct Origins {
    /// The origins of this server. Loopback hosts are always accepted, on any port, so that SSH tunnels work.
    pub own: Vec<String>,
    /// The other dashboards. Their pages may call this server, and this server's pages may call them.
    pub peers: Vec<String>,
}

struct Policy {
    origins: Origins,
    content_security: HeaderValue,
}

/// Adds the checks and headers to every route of `router`, including its fallback.
pub fn protect(router: Router, origins: Origins) -> Router {
    let policy = Policy { content_security: content_security_policy(&origins.peers), origins };
    router.layer(middleware::from_fn_with_state(Arc::new(policy), guard))
}

/// Combines the routes of a dashboard server. `public` and the static files of `pages` are served to everybody. All other
/// requests go to `private`, which must authenticate them.
pub fn combine(public: Router, pages: Router, private: Router) -> Router {
    public.fallback(move |request: Request| {
        let path = request.uri().path();
        let is_static = matches!(path, "/" | "/favicon.ico") || path.starts_with("/assets/");
        let router = if is_static { pages.clone() } else { private.clone() };
        async move { router.oneshot(request).await.into_response() }
    })
}

/// Returns an error response.
#[must_use]
pub fn refusal(status: StatusCode, code: &str, message: &str, hint: &str) -> Response {
    ApiFailure {
        status,
        code: code.to_owned(),
        message: message.to_owned(),
        hint: Some(hint.to_owned()),
        outcome: None,
    }
    .into_response()
}

fn content_security_policy(peers: &[String]) -> HeaderValue {
    let peers: String = peers.iter().flat_map(|peer| [" ", peer.as_str()]).collect();
    let policy = format!(
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'{peers}; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
         trusted-types muster"
    );
    HeaderValue::try_from(policy).unwrap_or(HeaderValue::from_static("default-src 'none'"))
}

async fn guard(State(policy): State<Arc<Policy>>, request: Request, next: Next) -> Response {
    let origin = request.headers().get(header::ORIGIN);
    let peer = origin.filter(|origin| policy.origins.peers.iter().any(|peer| *origin == peer)).cloned();
    let mut response = match policy.origins.check(request.method(), request.headers()) {
        Err((status, message, hint)) => refusal(status, "MU9030", message, hint),
        Ok(()) if peer.is_some() && request.method() == Method::OPTIONS => preflight(),
        Ok(()) => next.run(request).await,
    };
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_SECURITY_POLICY, policy.content_security.clone());
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    headers.append(header::VARY, HeaderValue::from_static("Origin"));
    if let Some(peer) = peer {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, peer);
        headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("*"));
    }
    response
}

fn preflight() -> Response {
    let headers = [
        (header::ACCESS_CONTROL_ALLOW_METHODS, "GET, POST, PUT, PATCH, DELETE"),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, "Authorization, Content-Type, Idempotency-Key, Last-Event-ID"),
        (header::ACCESS_CONTROL_MAX_AGE, "600"),
    ];
    (StatusCode::NO_CONTENT, headers).into_response()
}

/// Returns a header in lowercase. One that is not ASCII becomes empty, and so matches nothing.
fn lowercase(headers: &HeaderMap, name: &HeaderName) -> Option<String> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default().to_ascii_lowercase())
}

/// Returns whether `host` cannot be the name of another site, whatever that site's DNS records say.
fn is_loopback(host: &str) -> bool {
    let Ok(authority) = host.parse::<Authority>() else { return false };
    let name = authority.host().trim_start_matches('[').trim_end_matches(']');
    !host.contains('@') && (name == "localhost" || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback()))
}

impl Origins {
    /// Returns the status, message and hint with which a request is refused.
    fn check(
        &self,
        method: &Method,
        headers: &HeaderMap,
    ) -> Result<(), (StatusCode, &'static str, &'static str)> {
        let host = lowercase(headers, &header::HOST).unwrap_or_default();
        let has_host = |origin: &String| origin.split_once("://").is_some_and(|(_, own)| own == host);
        if !is_loopback(&host) && !self.own.iter().any(has_host) {
            return Err((
                StatusCode::FORBIDDEN,
                "the Host header does not name this dashboard",
                "use the dashboard's link; on an agent, set ui.url to the URL that browsers use",
            ));
        }
        if let Some(origin) = lowercase(headers, &header::ORIGIN) {
            let is_known = self.own.contains(&origin) || self.peers.contains(&origin);
            if !(is_known || is_loopback(&host) && has_host(&origin)) {
                return Err((
                    StatusCode::FORBIDDEN,
                    "the request comes from a page that is not a dashboard of this cluster",
                    "list the dashboards of the other agents in ui.peers",
                ));
            }
        }
        let content_type = lowercase(headers, &header::CONTENT_TYPE).unwrap_or_default();
        if !method.is_safe() && FORM_TYPES.iter().any(|form| content_type.contains(form)) {
            return Err((
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "the content types of HTML forms are not accepted",
                "set Content-Type to application/json, or to the type of the service file",
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(method: &Method, pairs: &[(&'static str, &'static str)]) -> u16 {
        let origins = Origins { own: vec!["https://n1:7422".into()], peers: vec!["https://n2:7422".into()] };
        let headers: HeaderMap = pairs
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)))
            .collect();
        origins.check(method, &headers).map_or_else(|(status, ..)| status.as_u16(), |()| 200)
    }

    #[test]
    fn only_own_and_loopback_hosts_are_served() {
        for host in ["N1:7422", "localhost:9000", "127.0.0.1:1", "[::1]:1"] {
            assert_eq!(status(&Method::GET, &[("host", host)]), 200, "{host}");
        }
        for host in ["", "n1", "n2:7422", "localhost.example.org", "127.0.0.1.example.org", "a@localhost"] {
            assert_eq!(status(&Method::GET, &[("host", host)]), 403, "{host}");
        }
    }

    #[test]
    fn only_dashboards_are_accepted_as_origins() {
        for (host, origin, expected) in [
            ("n1:7422", "https://n1:7422", 200),
            ("n1:7422", "https://n2:7422", 200),
            ("localhost:9000", "http://localhost:9000", 200),
            ("n1:7422", "http://n1:7422", 403),
            ("n1:7422", "null", 403),
            ("localhost:9000", "http://localhost:9001", 403),
        ] {
            assert_eq!(status(&Method::GET, &[("host", host), ("origin", origin)]), expected, "{origin}");
        }
    }

    #[test]
    fn forms_are_refused() {
        let post = |kind| status(&Method::POST, &[("host", "n1:7422"), ("content-type", kind)]);
        assert_eq!(post("Text/Plain;charset=UTF-8"), 415);
        assert_eq!(post("multipart/form-data; boundary=a"), 415);
        assert_eq!(post("application/json"), 200);
    }
}

//! Login through an OpenID Connect provider, with the authorization code flow and PKCE.

mod attempt;
mod claims;
mod provider;
mod signature;

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use muster_base::clock;
use muster_config::ui::{OidcSection, WebOrigin};
use muster_core::backoff::Backoff;
use muster_http::browser::login::random_secret;
use serde_json::Value;
use tokio::sync::{OnceCell, Semaphore, watch};

use self::attempt::{ATTEMPT_TIMEOUT, Attempt};
use self::claims::TokenError;
use self::provider::{Provider, RequestError};
use super::logins::Logins;
use super::{Problems, RETRY_INTERVAL};

/// The interval at which a working provider's configuration and keys are read again.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(60);
/// The most logins that wait for responses of the provider at one time.
const MAX_PENDING_LOGINS: usize = 32;

const START_PATH: &str = "/login/oidc";
const CALLBACK_PATH: &str = "/login/oidc/callback";

/// The relying party.
pub(super) struct Oidc {
    config: OidcSection,
    /// The dashboard's URL, to which the provider sends the browser back.
    url: WebOrigin,
    logins: Logins,
    problems: Problems,
    /// The result of the latest discovery.
    provider: watch::Sender<Option<Result<Arc<Provider>, String>>>,
    /// The key from which the secrets of login attempts are derived.
    key: OnceCell<[u8; 32]>,
    pending: Semaphore,
}

impl Oidc {
    pub(super) fn new(config: OidcSection, url: WebOrigin, logins: Logins, problems: Problems) -> Self {
        signature::install();
        let provider = watch::Sender::new(None);
        let pending = Semaphore::new(MAX_PENDING_LOGINS);
        Self { config, url, logins, problems, provider, key: OnceCell::new(), pending }
    }

    pub(super) fn router(self: Arc<Self>) -> Router {
        Router::new().route(START_PATH, get(start)).route(CALLBACK_PATH, get(callback)).with_state(self)
    }

    /// Reads the provider's configuration periodically, so that a fault is reported before anybody tries to log in.
    pub(super) async fn watch_provider(&self) {
        let mut retry = RETRY_INTERVAL;
        loop {
            let pause = if self.discover().await.is_ok() {
                retry = RETRY_INTERVAL;
                DISCOVERY_INTERVAL
            } else {
                let pause = retry;
                retry = Backoff::new(RETRY_INTERVAL, DISCOVERY_INTERVAL).after(retry);
                pause
            };
            tokio::time::sleep(pause).await;
        }
    }

    async fn discover(&self) -> Result<Arc<Provider>, String> {
        let result = match provider::client_secret(&self.config).await {
            Ok(_) => Provider::discover(&self.config).await.map(Arc::new),
            Err(reason) => Err(reason),
        };
        self.report("provider", result.as_ref().err());
        self.provider.send_replace(Some(result.clone()));
        result
    }

    fn report(&self, part: &str, reason: Option<&String>) {
        let issuer = &self.config.issuer;
        self.problems
            .set(part, reason.map(|reason| format!("cannot log users in through {issuer}: {reason}")));
    }

    /// Returns the provider of the latest discovery, after waiting for the first one.
    async fn provider(&self) -> Result<Arc<Provider>, String> {
        let latest =
            self.provider.subscribe().wait_for(Option::is_some).await.ok().and_then(|latest| latest.clone());
        // The cause may name the agent's files, and the client is not authenticated.
        let unavailable = "the identity provider is not available; 'musterctl check' shows the cause";
        latest.and_then(Result::ok).ok_or_else(|| unavailable.to_owned())
    }

    async fn key(&self) -> Result<[u8; 32], String> {
        let generate = || async { random_secret().map(|secret| *blake3::hash(secret.as_bytes()).as_bytes()) };
        self.key.get_or_try_init(generate).await.copied().map_err(|failure| failure.to_string())
    }

    fn redirect_uri(&self) -> String {
        format!("{}{CALLBACK_PATH}", self.url)
    }

    /// Returns the name and the attributes of the cookie that binds an attempt to its browser. It grants nothing by itself.
    fn cookie_format(&self) -> (&'static str, &'static str) {
        if self.url.as_str().starts_with("https:") {
            ("__Host-muster-login", "Path=/; HttpOnly; SameSite=Lax; Secure")
        } else {
            ("muster-login", "Path=/login/oidc; HttpOnly; SameSite=Lax")
        }
    }

    fn redirect_with_cookie(&self, location: String, value: &str, lifetime: Duration) -> Response {
        let (name, attributes) = self.cookie_format();
        let cookie = format!("{name}={value}; Max-Age={}; {attributes}", lifetime.as_secs());
        (StatusCode::SEE_OTHER, [(header::LOCATION, location), (header::SET_COOKIE, cookie)]).into_response()
    }

    async fn begin(&self) -> Result<Response, String> {
        let provider = self.provider().await?;
        let random = random_secret().map_err(|failure| failure.to_string())?;
        let attempt = Attempt::begin(self.key().await?, &random, clock::wall_now());
        let extra_scopes = self.config.scopes.iter().map(String::as_str).filter(|scope| *scope != "openid");
        let scope = std::iter::once("openid").chain(extra_scopes).collect::<Vec<_>>().join(" ");
        let state = attempt.state();
        let nonce = attempt.nonce();
        let challenge = attempt.code_challenge();
        let redirect_uri = self.redirect_uri();
        let acr = self.config.acr.join(" ");
        let mut parameters = vec![
            ("response_type", "code"),
            ("client_id", self.config.client_id.as_str()),
            ("redirect_uri", redirect_uri.as_str()),
            ("scope", scope.as_str()),
            ("state", state.as_str()),
            ("nonce", nonce.as_str()),
            ("code_challenge", challenge.as_str()),
            ("code_challenge_method", "S256"),
        ];
        parameters.extend((!acr.is_empty()).then_some(("acr_values", acr.as_str())));
        Ok(self.redirect_with_cookie(
            provider.authorization_url(&parameters),
            &attempt.cookie,
            ATTEMPT_TIMEOUT,
        ))
    }

    /// Returns the attempt that this browser started with `state`.
    async fn resume(&self, headers: &HeaderMap, state: &str) -> Option<Attempt> {
        let key = self.key().await.ok()?;
        let (name, _) = self.cookie_format();
        let lines = headers
            .get_all(header::COOKIE)
            .iter()
            .filter_map(|line| std::str::from_utf8(line.as_bytes()).ok());
        lines
            .flat_map(|line| line.split(';'))
            .filter_map(|cookie| cookie.trim().strip_prefix(name)?.strip_prefix('='))
            .find_map(|cookie| Attempt::resume(key, cookie, state, clock::wall_now()))
    }

    /// Completes an attempt, and returns a login code.
    async fn complete(
        &self,
        attempt: &Attempt,
        query: &HashMap<String, String>,
        from: IpAddr,
    ) -> Result<String, String> {
        if query.get("iss").is_some_and(|issuer| *issuer != self.config.issuer) {
            return Err("the response comes from another identity provider".to_owned());
        }
        let Some(code) = query.get("code") else {
            let error = provider::error_code(query.get("error").map_or("", String::as_str));
            return Err(format!("the identity provider refused the login: {error}"));
        };
        let _permit = self.pending.try_acquire().map_err(|_| "too many logins are in progress; try again")?;
        let claims = self.fetch_claims(attempt, code).await?;
        let name = claims::name(&claims, &self.config).ok_or("the ID token contains no usable name")?;
        let Some(role) = claims::role(&claims, &self.config) else {
            let groups = claims::groups(&claims, &self.config);
            tracing::warn!(
                user = name,
                ?groups,
                "a login was refused: ui.oidc.roles lists none of the user's groups"
            );
            return Err(format!(
                "{name} is not in a group that has access to this cluster; ask an administrator"
            ));
        };
        self.logins
            .create_code(name, role, from)
            .await
            .map_err(|error| format!("cannot store the login: {error}"))
    }

    async fn fetch_claims(&self, attempt: &Attempt, code: &str) -> Result<Value, String> {
        let provider = self.provider().await?;
        let redirect_uri = self.redirect_uri();
        let verifier = attempt.code_verifier();
        let nonce = attempt.nonce();
        let grant = [
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", redirect_uri.as_str()),
            ("code_verifier", verifier.as_str()),
        ];
        let tokens = provider.exchange(&self.config, &grant).await.map_err(|error| {
            let reason = error.to_string();
            if matches!(error, RequestError::Client) {
                self.report("client", Some(&reason));
            }
            reason
        })?;
        self.report("client", None);
        let verified = match claims::verify(&tokens.id_token, &provider.keys, &self.config, &nonce) {
            Err(TokenError::UnknownKey) => {
                claims::verify(&tokens.id_token, &self.discover().await?.keys, &self.config, &nonce)
            }
            verified => verified,
        };
        let mut claims = verified
            .map_err(|error| format!("the ID token was rejected: {error}"))
            .inspect_err(|reason| {
                tracing::warn!("a login was refused: {reason}");
            })?;
        if !claims::are_complete(&claims, &self.config)
            && let Some(user_info) = provider.user_info(&tokens).await.map_err(|error| error.to_string())?
            && !claims::merge(&mut claims, user_info)
        {
            return Err("the provider's user information describes another user than its ID token".to_owned());
        }
        Ok(claims)
    }
}

/// Returns the dashboard's location with a parameter in the fragment, which browsers do not send to servers.
fn page(name: &str, value: &str) -> String {
    // `+` for a space is understood only by form decoders.
    let value = form_urlencoded::byte_serialize(value.as_bytes()).collect::<String>().replace('+', "%20");
    format!("/#{name}={value}")
}

fn redirect(location: String) -> Response {
    (StatusCode::SEE_OTHER, [(header::LOCATION, location)]).into_response()
}

async fn start(State(oidc): State<Arc<Oidc>>, uri: Uri, headers: HeaderMap) -> Response {
    // The cookie must be set for the host of the callback. The query prevents a loop behind a proxy that changes `Host`.
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    if uri.query().is_none() && host != oidc.url.as_str().split_once("://").map(|(_, host)| host) {
        return redirect(format!("{}{START_PATH}?redirected", oidc.url));
    }
    oidc.begin().await.unwrap_or_else(|reason| redirect(page("error", &reason)))
}

async fn callback(
    State(oidc): State<Arc<Oidc>>,
    Extension(remote): Extension<SocketAddr>,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    let query: HashMap<String, String> =
        form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()).into_owned().collect();
    let Some(attempt) = oidc.resume(&headers, query.get("state").map_or("", String::as_str)).await else {
        return redirect(page(
            "error",
            "the login attempt has expired or was started in another browser; try again",
        ));
    };
    let location = match oidc.complete(&attempt, &query, remote.ip()).await {
        Ok(code) => page("code", &code),
        Err(reason) => {
            // Anybody can cause this, so it is not a warning.
            tracing::debug!(%remote, reason, "a login through the identity provider failed");
            page("error", &reason)
        }
    };
    oidc.redirect_with_cookie(location, "", Duration::ZERO)
}

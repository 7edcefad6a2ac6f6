//! The requests to an OpenID Connect provider: discovery, keys, the token endpoint and UserInfo.

use std::time::Duration;

use axum::http::{Request, StatusCode, header, request};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use jsonwebtoken::jwk::Jwk;
use muster_config::ui::{OidcSection, WebOrigin};
use muster_outbound::Client;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::web::ui::read_file;

/// The time for one request to the provider.
const PROVIDER_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest error code of the provider that is repeated in messages.
const MAX_ERROR_CODE_BYTES: usize = 64;

#[derive(Deserialize)]
struct Metadata {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    jwks_uri: String,
    userinfo_endpoint: Option<String>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct KeySet {
    keys: Vec<Value>,
}

/// The token endpoint's response.
#[derive(Deserialize)]
pub(super) struct Tokens {
    pub(super) id_token: String,
    pub(super) access_token: Option<String>,
}

/// A failed request.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    /// The provider does not accept this client, so every login will fail.
    #[error("the provider rejects the client; check ui.oidc.client_id and ui.oidc.client_secret_file")]
    Client,
    #[error("{0}")]
    Other(String),
}

/// A provider's endpoints and keys at one time.
pub(super) struct Provider {
    client: Client,
    metadata: Metadata,
    pub(super) keys: Vec<Jwk>,
}

/// Returns an OAuth error code if it is safe to show.
pub(super) fn error_code(text: &str) -> &str {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if is_plain && (1..=MAX_ERROR_CODE_BYTES).contains(&text.len()) { text } else { "unknown error" }
}

/// Reads the client secret, if one is configured.
pub(super) async fn client_secret(config: &OidcSection) -> Result<Option<String>, String> {
    let Some(path) = &config.client_secret_file else { return Ok(None) };
    match read_file("ui.oidc.client_secret_file", path).await?.trim() {
        "" => Err(format!("ui.oidc.client_secret_file {} is empty", path.display())),
        secret => Ok(Some(secret.to_owned())),
    }
}

/// Sends a request to the endpoint called `name`, and parses its response.
async fn send<T: DeserializeOwned>(
    client: &Client,
    name: &str,
    request: request::Builder,
    body: String,
) -> Result<T, RequestError> {
    let failed = |reason: String| {
        RequestError::Other(format!("the request for the provider's {name} failed: {reason}"))
    };
    let request = request.header(header::ACCEPT, "application/json").body(Bytes::from(body));
    let request = request.map_err(|error| failed(error.to_string()))?;
    let response = client.send(request, PROVIDER_TIMEOUT).await.map_err(|error| failed(error.to_string()))?;
    if response.status() != StatusCode::OK {
        let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        return Err(match body["error"].as_str() {
            Some("invalid_client" | "unauthorized_client") => RequestError::Client,
            Some(code) => failed(error_code(code).to_owned()),
            None => failed(format!("HTTP status {}", response.status())),
        });
    }
    // The parser's message may quote a token.
    serde_json::from_slice(response.body())
        .map_err(|_| failed("the response does not have the required fields".to_owned()))
}

async fn get<T: DeserializeOwned>(client: &Client, name: &str, url: &str) -> Result<T, String> {
    send(client, name, Request::get(url), String::new()).await.map_err(|error| error.to_string())
}

impl Provider {
    /// Reads the provider's configuration and keys.
    pub(super) async fn discover(config: &OidcSection) -> Result<Self, String> {
        let extra_cas = match &config.ca_file {
            Some(path) => Some(read_file("ui.oidc.ca_file", path).await?),
            None => None,
        };
        let client = muster_base::blocking::run(move || Client::new(extra_cas.as_deref())).await;
        let client = client
            .map_err(|panic| panic.to_string())?
            .map_err(|error| format!("ui.oidc.ca_file: {error}"))?;
        let url = format!("{}/.well-known/openid-configuration", config.issuer.trim_end_matches('/'));
        let metadata: Metadata = get(&client, "configuration", &url).await?;
        if metadata.issuer != config.issuer {
            return Err(format!(
                "the provider's issuer is {:?}, and ui.oidc.issuer must be the same",
                metadata.issuer
            ));
        }
        let required = [&metadata.authorization_endpoint, &metadata.token_endpoint, &metadata.jwks_uri];
        let is_local = config.issuer.starts_with("http:");
        let is_secure = |url: &str| WebOrigin::of_url(url).is_ok() && (is_local || url.starts_with("https:"));
        if let Some(url) = required.into_iter().chain(&metadata.userinfo_endpoint).find(|url| !is_secure(url))
        {
            return Err(format!("the provider's endpoint {url:?} is not an https URL"));
        }
        let set: KeySet = get(&client, "keys", &metadata.jwks_uri).await?;
        // A key of an unknown type must not make the others unusable.
        let keys: Vec<Jwk> =
            set.keys.into_iter().filter_map(|key| serde_json::from_value(key).ok()).collect();
        if keys.is_empty() {
            return Err(
                "the provider publishes no signing keys; configure it to use RS256 or ES256".to_owned()
            );
        }
        Ok(Self { client, metadata, keys })
    }

    /// Returns the URL to which the browser is sent.
    pub(super) fn authorization_url(&self, parameters: &[(&str, &str)]) -> String {
        let endpoint = &self.metadata.authorization_endpoint;
        format!("{endpoint}{}{}", if endpoint.contains('?') { '&' } else { '?' }, encode(parameters))
    }

    /// Exchanges an authorization code for tokens.
    pub(super) async fn exchange(
        &self,
        config: &OidcSection,
        grant: &[(&str, &str)],
    ) -> Result<Tokens, RequestError> {
        let secret = client_secret(config).await.map_err(RequestError::Other)?;
        let request = || {
            Request::post(&self.metadata.token_endpoint)
                .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
        };
        let methods = self.metadata.token_endpoint_auth_methods_supported.as_ref();
        let lists = |name: &str| methods.is_some_and(|methods| methods.iter().any(|method| method == name));
        let accepts_basic = methods.is_none() || lists("client_secret_basic");

        if accepts_basic && let Some(secret) = secret.as_deref() {
            // RFC 6749, section 2.3.1.
            let escape = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
            let credentials = STANDARD.encode(format!("{}:{}", escape(&config.client_id), escape(secret)));
            let basic = request().header(header::AUTHORIZATION, format!("Basic {credentials}"));
            match send(&self.client, "tokens", basic, encode(grant)).await {
                // The client may be registered for the other method, and some providers do not decode the header's secret.
                Err(RequestError::Client) if lists("client_secret_post") => {}
                result => return result,
            }
        }

        let mut form = grant.to_vec();
        form.push(("client_id", config.client_id.as_str()));
        form.extend(secret.as_deref().map(|secret| ("client_secret", secret)));
        send(&self.client, "tokens", request(), encode(&form)).await
    }

    /// Returns the claims of the UserInfo endpoint, if the provider has one.
    pub(super) async fn user_info(&self, tokens: &Tokens) -> Result<Option<Value>, RequestError> {
        let Some(url) = &self.metadata.userinfo_endpoint else { return Ok(None) };
        let Some(token) = &tokens.access_token else { return Ok(None) };

        let request = Request::get(url).header(header::AUTHORIZATION, format!("Bearer {token}"));
        send(&self.client, "user information", request, String::new()).await.map(Some)
    }
}

fn encode(parameters: &[(&str, &str)]) -> String {
    form_urlencoded::Serializer::new(String::new()).extend_pairs(parameters).finish()
}

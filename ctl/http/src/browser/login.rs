//! The messages of `/login`, which all dashboard servers share.

use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, header};
use muster_commands::failure::Failure;
use muster_commands::time_format;
use muster_core::command::UserRole;
use muster_core::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::error::ApiFailure;

/// The largest body of `POST /login`.
const MAX_LOGIN_BYTES: usize = 1024;
/// The time to send that body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// The response to `GET /login`.
#[derive(Clone, Debug, Serialize)]
pub struct LoginOptions {
    /// Whether `/login/oidc` starts a login at an identity provider.
    pub oidc: bool,
    /// Whether the `/demo` routes exist.
    pub demo: bool,
    /// The origins of other dashboards that accept this server's tokens.
    pub peers: Vec<String>,
}

/// The response to `POST /login`.
#[derive(Serialize)]
pub struct Login {
    token: String,
    user: String,
    role: &'static str,
    expires: Option<String>,
}

impl Login {
    /// Creates the response.
    #[must_use]
    pub fn new(token: String, user: &str, role: UserRole, expires: Option<Timestamp>) -> Self {
        let expires = expires.map(|time| time_format::iso(time.0));
        Self { token, user: user.to_owned(), role: role.as_str(), expires }
    }
}

/// Reads the code from the body of `POST /login`.
///
/// # Errors
/// If the body is late, too large or not `{"code": "..."}`.
pub async fn read_code(body: Body) -> Result<String, ApiFailure> {
    #[derive(Deserialize)]
    struct Request {
        code: String,
    }
    let bytes = tokio::time::timeout(BODY_TIMEOUT, axum::body::to_bytes(body, MAX_LOGIN_BYTES)).await;
    let request =
        bytes.ok().and_then(Result::ok).and_then(|bytes| serde_json::from_slice::<Request>(&bytes).ok());
    request.map(|request| request.code).ok_or_else(|| ApiFailure {
        hint: Some("send {\"code\": \"CODE\"} with the code of a dashboard link".to_owned()),
        ..Failure::Usage("the request does not contain a login code".to_owned()).into()
    })
}

/// Returns the error for a code that cannot be redeemed.
#[must_use]
pub fn invalid_code(hint: &str) -> ApiFailure {
    let refusal = muster_core::refusal::Refusal::InvalidLoginCode;
    ApiFailure {
        status: StatusCode::UNAUTHORIZED,
        code: refusal.code().to_owned(),
        message: refusal.to_string(),
        hint: Some(hint.to_owned()),
        outcome: None,
    }
}

/// Returns the bearer token of a request.
#[must_use]
pub fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Returns 256 random bits in hexadecimal.
///
/// # Errors
/// If the system's random number generator fails.
pub fn random_secret() -> Result<String, Failure> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|error| Failure::Io {
        doing: "generating a secret",
        source: std::io::Error::other(error.to_string()),
    })?;
    Ok(blake3::Hash::from(bytes).to_string())
}

//! The HTTP API on the agent's API port and Unix socket.
//!
//! ```text
//!   request ─▶ cross-site check ─▶ Sessions: authenticate ─▶ musterctl's routes ─▶ in-process gRPC ─▶ Authorizer
//! ```
//!
//! No header of a request reaches the in-process calls, so a client cannot name another caller.

mod body;
mod cross_site;
mod sessions;

use axum::Router;
use axum::http::header::{CACHE_CONTROL, RETRY_AFTER, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::{from_fn_with_state, map_response};
use axum::response::{IntoResponse, Response};
use muster_api::Api;
use muster_api::handles::Handles;
use muster_auth::api_error::ApiError;
use muster_auth::failed_attempts;
use muster_http::error::ApiFailure;
use muster_http::feed::Feed;
use tokio_util::sync::CancellationToken;
use tonic::Code;

pub use self::sessions::Sessions;

/// The parts that the agent's HTTP front ends share.
#[derive(Clone)]
pub struct HttpApi {
    /// Authenticates requests.
    pub sessions: Sessions,
    /// The status that all streams and dashboards of this agent share.
    pub feed: Feed,
}

impl HttpApi {
    /// Creates the HTTP API of an agent. All sessions end at `shutdown`.
    #[must_use]
    pub fn new(api: &Api, handles: &Handles, shutdown: &CancellationToken) -> Self {
        let sessions = Sessions::new(api.clone(), handles.authorizer.clone(), shutdown.clone());
        Self { feed: Feed::new(sessions.local_connection()), sessions }
    }

    /// Returns the service for [`Api::serve`].
    pub fn router(&self) -> Router {
        let routes = muster_http::api_router(self.feed.clone());
        self.sessions
            .protect_api_port(routes)
            .layer(from_fn_with_state(self.sessions.authorizer.clone(), cross_site::refuse))
            .layer(map_response(add_headers))
    }
}

async fn add_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Converts an error that occurs before a handler runs to a response with the API's error object.
#[must_use]
pub fn refusal(error: &ApiError) -> Response {
    let facts = error.facts();
    let status = match facts.grpc {
        _ if matches!(error, ApiError::NotAdmitted { .. }) => StatusCode::UNAUTHORIZED,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::InvalidArgument => StatusCode::BAD_REQUEST,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::FailedPrecondition => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    let hint = Some(facts.hint).filter(|hint| !hint.is_empty());
    let mut response =
        ApiFailure { status, code: facts.code, message: error.to_string(), hint, outcome: None }
            .into_response();
    if status == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"muster\""));
    }
    if *error == ApiError::TooManyFailedAttempts {
        response.headers_mut().insert(RETRY_AFTER, failed_attempts::PERIOD.as_secs().into());
    }
    response
}

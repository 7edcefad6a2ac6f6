//! Errors as HTTP responses, with the object that `musterctl -o json` prints.

use axum::http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use muster_commands::exit::Exit;
use muster_commands::failure::{Failure, WriteOutcome};
use muster_commands::output::error_json;
use muster_proto::error_reason::ErrorReason;

const USAGE_HINT: &str = "/v1/openapi.json describes every route and its parameters";
/// The remedy for a missing role.
pub(crate) const ROLE_HINT: &str = "use the credentials of a user with that role";

/// A failed request.
#[derive(Clone, Debug)]
pub struct ApiFailure {
    /// The HTTP status.
    pub status: StatusCode,
    /// The stable code, such as `MU1004`.
    pub code: String,
    /// The object and the cause.
    pub message: String,
    /// The remedy.
    pub hint: Option<String>,
    /// The effect of the request's writes, if it may have had one.
    pub outcome: Option<WriteOutcome>,
}

impl ApiFailure {
    fn new(status: StatusCode, code: &str, message: impl Into<String>) -> Self {
        Self { status, code: code.to_owned(), message: message.into(), hint: None, outcome: None }
    }

    /// A request whose path, method, headers or body is invalid.
    pub fn invalid(status: StatusCode, message: impl Into<String>) -> Self {
        Self::new(status, "MU9001", message).with_hint(USAGE_HINT)
    }

    /// Status 400.
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::invalid(StatusCode::BAD_REQUEST, message)
    }

    /// Status 401: the request has no session.
    #[must_use]
    pub fn unauthenticated() -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "MU2042", "the request has no valid token or client certificate")
            .with_hint("send a token in the header 'Authorization: Bearer TOKEN'")
    }

    /// Status 403.
    pub fn forbidden(message: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, "MU2030", message)
    }

    /// Status 429.
    pub fn too_many_requests(message: impl Into<String>) -> Self {
        Self::new(StatusCode::TOO_MANY_REQUESTS, "MU2037", message)
            .with_hint("retry when another request has finished")
    }

    /// Replaces the remedy.
    #[must_use]
    pub fn with_hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    /// The JSON body, on one line.
    #[must_use]
    pub fn body(&self) -> String {
        error_json(&self.message, &self.code, self.hint.as_deref(), self.outcome)
    }

    /// A JSON body that also has the field `result`, whose value is the JSON document `result`.
    #[must_use]
    pub fn body_with_result(&self, result: &[u8]) -> Vec<u8> {
        let error = self.body();
        let open = error.trim_end().strip_suffix('}').unwrap_or_default().as_bytes();
        [open, b",\"result\":".as_slice(), result.trim_ascii_end(), b"}\n".as_slice()].concat()
    }

    /// A response with the status and headers of this error, and a JSON body.
    #[must_use]
    pub fn respond(&self, body: Bytes) -> Response {
        let mut response = (self.status, [(CONTENT_TYPE, "application/json")], body).into_response();
        let header = match self.status {
            StatusCode::UNAUTHORIZED => Some((WWW_AUTHENTICATE, "Bearer")),
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => Some((RETRY_AFTER, "1")),
            _ => None,
        };
        response.headers_mut().extend(header.map(|(name, value)| (name, HeaderValue::from_static(value))));
        response
    }
}

/// Whether the output of the command exceeded its limit.
fn is_too_large(failure: &Failure) -> bool {
    matches!(failure, Failure::Io { source, .. } if source.kind() == std::io::ErrorKind::FileTooLarge)
}

fn status_of(failure: &Failure) -> StatusCode {
    match (failure.code(), failure.exit()) {
        _ if is_too_large(failure) => StatusCode::BAD_REQUEST,
        ("MU1021", _) => StatusCode::PRECONDITION_FAILED,
        ("MU2031" | "MU2042" | "MU9013" | "MU9014", _) => StatusCode::UNAUTHORIZED,
        ("MU2009" | "MU2017" | "MU2037", _) => StatusCode::TOO_MANY_REQUESTS,
        ("MU9008", _) | (_, Exit::Refused | Exit::Exists) => StatusCode::CONFLICT,
        (_, Exit::Usage | Exit::BadFile) => StatusCode::BAD_REQUEST,
        ("MU9015", _) => StatusCode::BAD_GATEWAY,
        (_, Exit::Denied) => StatusCode::FORBIDDEN,
        (_, Exit::NotFound) => StatusCode::NOT_FOUND,
        (_, Exit::NoAgent | Exit::NoQuorum | Exit::TryAgain) => StatusCode::SERVICE_UNAVAILABLE,
        (_, Exit::TimedOut) => StatusCode::GATEWAY_TIMEOUT,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// Replaces the hints of agents that assume a context or a flag of `musterctl`.
fn hint_for_http(failure: &Failure) -> Option<&'static str> {
    Some(match failure.code() {
        "MU1021" => "review the current state with dry_run=true, then retry with the new revision",
        "MU2002" | "MU9009" => {
            "nothing can fail over until you restore a majority of the voters; a read with stale=true returns this agent's local state"
        }
        "MU2009" => "close other streams or dashboards, or use another agent",
        "MU2010" => "retry with a longer 'wait'; the operation may still be in progress",
        "MU2030" if failure.reason() == Some(ErrorReason::NotAllowed) => ROLE_HINT,
        "MU2034" => "send the request to an agent that is not a worker",
        _ => return None,
    })
}

impl From<Failure> for ApiFailure {
    fn from(failure: Failure) -> Self {
        let cause =
            if let Failure::AfterWrite { failure, .. } = &failure { failure.as_ref() } else { &failure };
        let outcome = failure.outcome();
        // The command line's hints for these name its flags.
        let hint = match cause {
            Failure::Usage(_) => Some(USAGE_HINT.to_owned()),
            Failure::Unconfirmed { .. } => Some("add confirm=true to the query".to_owned()),
            Failure::TimedOut { goes_on: true, .. } => Some(
                "the operation continues in the cluster; follow it with GET /v1/status or GET /v1/wait"
                    .to_owned(),
            ),
            Failure::TimedOut { .. } => {
                Some("repeat the request, with a longer 'wait' if it has one".to_owned())
            }
            other if is_too_large(other) => Some("request fewer items, or use musterctl".to_owned()),
            other => hint_for_http(other).map(str::to_owned).or_else(|| other.hint()),
        };
        let hint = if outcome == Some(WriteOutcome::Unknown) {
            let before = hint.map(|hint| hint + "; ").unwrap_or_default();
            Some(format!(
                "{before}unless the request has an Idempotency-Key, look for the change in GET /v1/audit first"
            ))
        } else {
            hint
        };
        Self { hint, outcome, ..Self::new(status_of(cause), failure.code(), failure.to_string()) }
    }
}

impl IntoResponse for ApiFailure {
    fn into_response(self) -> Response {
        self.respond(self.body().into())
    }
}

//! Errors as HTTP responses, with the object that `musterctl -o json` prints.

use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};

use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::error_text;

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
}

impl ApiFailure {
    /// The JSON body, on one line.
    #[must_use]
    pub fn body(&self) -> String {
        error_text(&self.message, &self.code, self.hint.as_deref(), true)
    }
}

impl From<Failure> for ApiFailure {
    fn from(failure: Failure) -> Self {
        let status = match failure.exit() {
            _ if failure.code() == "MU1021" => StatusCode::PRECONDITION_FAILED,
            Exit::Usage | Exit::BadFile => StatusCode::BAD_REQUEST,
            Exit::Denied => StatusCode::FORBIDDEN,
            Exit::NotFound => StatusCode::NOT_FOUND,
            Exit::Refused | Exit::Exists => StatusCode::CONFLICT,
            Exit::NoAgent | Exit::NoQuorum | Exit::TryAgain => StatusCode::SERVICE_UNAVAILABLE,
            Exit::TimedOut => StatusCode::GATEWAY_TIMEOUT,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self { status, code: failure.code().to_owned(), message: failure.to_string(), hint: failure.hint() }
    }
}

impl IntoResponse for ApiFailure {
    fn into_response(self) -> Response {
        (self.status, [(CONTENT_TYPE, "application/json")], self.body()).into_response()
    }
}

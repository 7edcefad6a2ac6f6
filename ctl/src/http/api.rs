//! The routes of the HTTP API.

use axum::Router;

/// Returns the routes under `/v1`.
pub fn router() -> Router {
    Router::new()
}

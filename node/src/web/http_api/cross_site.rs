//! Refuses requests that a web page may have sent. A browser adds its client certificate to them by itself.

use axum::extract::{Request, State};
use axum::http::Method;
use axum::http::header::{CONTENT_TYPE, ORIGIN};
use axum::middleware::Next;
use axum::response::Response;
use muster_auth::api_error::ApiError;
use muster_auth::authorizer::Authorizer;

/// The content types that a page can `POST` to another origin without a preflight request.
const FORM_TYPES: [&str; 3] = ["application/x-www-form-urlencoded", "multipart/form-data", "text/plain"];

pub(super) async fn refuse(State(authorizer): State<Authorizer>, request: Request, next: Next) -> Response {
    let Some(sign) = sign_of_web_page(&request) else { return next.run(request).await };
    let error = ApiError::CrossSite(sign);
    authorizer.record_refusal(&authorizer.caller(&request), "cross_site", &error);
    super::refusal(&error)
}

fn sign_of_web_page(request: &Request) -> Option<&'static str> {
    let headers = request.headers();
    let is_form = headers.get_all(CONTENT_TYPE).iter().any(|value| {
        let value = String::from_utf8_lossy(value.as_bytes());
        let media_type = value.split(';').next().unwrap_or_default().trim();
        FORM_TYPES.iter().any(|form| media_type.eq_ignore_ascii_case(form))
    });
    if headers.contains_key(ORIGIN) {
        Some("it has an Origin header")
    } else if headers.get("sec-fetch-site").is_some_and(|site| site != "none") {
        Some("a browser has sent it for a web page")
    } else if is_form && request.method() == Method::POST {
        Some("its Content-Type is that of an HTML form")
    } else {
        None
    }
}

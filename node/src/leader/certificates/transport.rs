//! Sends the requests of `instant-acme`, and revocations, with the bounded client of `muster-outbound`.
//!
//! Error responses become a [`Failure`] here, because the library discards their status and `Retry-After`.

use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::BodyExt;
use instant_acme::{BodyWrapper, BytesResponse, HttpClient, Problem};
use muster_base::clock;
use muster_core::state::ingress::orders::MAX_RETRY_AFTER;
use muster_outbound::Client;
use muster_outbound::http::header::RETRY_AFTER;
use muster_outbound::http::{HeaderMap, Method, Request, Response, StatusCode};

use super::failure::{Failure, FailureKind};
use super::renewal_info::DEFAULT_INTERVAL;

/// The time limit of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// An HTTPS client for one CA.
#[derive(Clone)]
pub(super) struct Transport(Client);

impl Transport {
    /// Trusts the system's CAs and those of `acme.ca`.
    pub(super) async fn new(ca: Option<String>) -> Result<Self, Failure> {
        let client = muster_base::blocking::run(move || Client::with_proxy(ca.as_deref())).await;
        let client = client.map_err(Failure::other)?;
        client.map(Self).map_err(|error| Failure::other(error).during("cannot use acme.ca"))
    }

    /// Sends one request. Of the error responses, only a rejected nonce is returned as a response.
    pub(super) async fn exchange(&self, request: Request<Bytes>) -> Result<Response<Bytes>, Failure> {
        let origin = muster_outbound::origin(request.uri());
        if request.uri().scheme_str() != Some("https") {
            return Err(Failure::other(format!("the CA refers to {origin}, but ACME requires HTTPS")));
        }
        let response = self.0.send(request, REQUEST_TIMEOUT).await;
        let response = response.map_err(|error| Failure::new(FailureKind::Unavailable, error))?;
        failure_of(&response, &origin).map_or(Ok(response), Err)
    }

    async fn send(self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, Failure> {
        let (head, body) = request.into_parts();
        // The library rejects renewal information without this header.
        let default_interval = (head.method == Method::GET).then_some(DEFAULT_INTERVAL);
        let Ok(body) = body.collect().await;
        let (mut parts, body) = self.exchange(Request::from_parts(head, body.to_bytes())).await?.into_parts();
        // The library panics if the delay overflows a date.
        match retry_after(&parts.headers).or(default_interval) {
            Some(delay) => parts.headers.insert(RETRY_AFTER, delay.as_secs().into()),
            None => parts.headers.remove(RETRY_AFTER),
        };
        Ok(BytesResponse { parts, body: Box::new(body) })
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        let response = self.clone().send(request);
        Box::pin(
            async move { response.await.map_err(|failure| instant_acme::Error::Other(Box::new(failure))) },
        )
    }
}

/// A rejected nonce is not a failure: the caller repeats the request.
fn failure_of(response: &Response<Bytes>, origin: &str) -> Option<Failure> {
    let status = response.status();
    if status.is_success() {
        return None;
    }
    let problem = serde_json::from_slice::<Problem>(response.body()).ok().filter(|it| it.r#type.is_some());
    let name = problem.as_ref().and_then(|problem| problem.r#type.as_deref());
    if status == StatusCode::BAD_REQUEST && name == Some("urn:ietf:params:acme:error:badNonce") {
        return None;
    }
    let plain = || Failure::other(format!("{origin} responded with {status}"));
    let mut failure = problem.as_ref().map_or_else(plain, Failure::of_problem);
    failure.retry_after = retry_after(response.headers());
    if status == StatusCode::TOO_MANY_REQUESTS {
        failure.kind = FailureKind::RateLimited;
    } else if status.is_server_error() && failure.kind == FailureKind::Other {
        failure.kind = FailureKind::Unavailable;
    }
    Some(failure)
}

/// The header is a number of seconds or a date.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let delay = text.parse().map(Duration::from_secs).ok().or_else(|| {
        let date = httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok()?;
        Some(date.saturating_sub(Duration::from_millis(clock::wall_now().0)))
    });
    delay.map(|delay| delay.min(MAX_RETRY_AFTER))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(status: u16, retry_after: &str, body: &'static str) -> Option<Failure> {
        let response = Response::builder().status(status).header(RETRY_AFTER, retry_after);
        failure_of(&response.body(Bytes::from(body)).unwrap(), "https://ca")
    }

    #[test]
    fn an_error_response_keeps_the_message_of_the_ca() {
        let rejected = r#"{"type": "urn:ietf:params:acme:error:rejectedIdentifier", "detail": "no",
            "subproblems": [{"detail": "forbidden by policy"}]}"#;
        let expected = "the CA reported \"rejectedIdentifier\": no; forbidden by policy";
        assert_eq!(failure(400, "", rejected), Some(Failure::other(expected)));
        let expected = Failure::new(FailureKind::Unavailable, "https://ca responded with 502 Bad Gateway");
        assert_eq!(failure(502, "", "<html>"), Some(expected));
        assert_eq!(failure(301, "", "{}").unwrap().kind, FailureKind::Other);
        assert_eq!(failure(400, "", r#"{"type": "urn:ietf:params:acme:error:badNonce"}"#), None);
        assert_eq!(failure(201, "", "{}"), None);
    }

    #[test]
    fn retry_after_is_bounded() {
        for (header, expected) in [
            ("120", Some(Duration::from_secs(120))),
            ("18446744073709551615", Some(MAX_RETRY_AFTER)),
            ("Fri, 31 Dec 9999 23:59:59 GMT", Some(MAX_RETRY_AFTER)),
            ("Fri, 31 Dec 1999 23:59:59 GMT", Some(Duration::ZERO)),
            ("-1", None),
        ] {
            let failure = failure(429, header, "").unwrap();
            assert_eq!((failure.kind, failure.retry_after), (FailureKind::RateLimited, expected), "{header}");
        }
    }
}

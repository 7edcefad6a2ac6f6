//! An HTTP and HTTPS client for requests that leave the cluster: webhooks, OpenID Connect, ACME and traces.
//!
//! Every request has a time limit and every response a size limit. Redirects are not followed.
//!
//! **Architecture invariant:** no error contains the path or the query of a URL, because either may be a credential.

#![forbid(unsafe_code)]

mod proxy;
mod resolve;
mod trust;
mod url;

use std::time::Duration;

use bytes::Bytes;
pub use http;
use http::header::USER_AGENT;
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{self, connect::HttpConnector};
use hyper_util::rt::{TokioExecutor, TokioTimer};

use self::proxy::Connector;
pub use self::proxy::PROXY_VARIABLES;
use self::resolve::Resolver;
pub use self::trust::check_ca;
pub use self::url::{origin, parse_url};

/// The maximum size of the body of a response.
pub const MAX_RESPONSE_BYTES: usize = 1024 * 1024;
/// How long an unused connection stays open. Several servers close theirs after five seconds, and a request that is sent at
/// that moment fails.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
/// The maximum number of unused connections to one server.
const MAX_IDLE_CONNECTIONS: usize = 2;

/// The reason why a request has no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The URL cannot be used.
    #[error("the URL {0}")]
    Url(&'static str),
    /// The additional CA certificates cannot be used.
    #[error("the CA file {0}")]
    Ca(String),
    /// TLS cannot be configured.
    #[error("cannot configure TLS: {0}")]
    Tls(String),
    /// The name was not resolved, the connection was refused, or the TLS handshake failed.
    #[error("cannot connect to {origin}: {cause}")]
    Connect {
        /// The server.
        origin: String,
        /// The innermost error.
        cause: String,
    },
    /// The connection ended early, or the server does not speak HTTP.
    #[error("the request to {origin} failed: {cause}")]
    Exchange {
        /// The server.
        origin: String,
        /// The innermost error.
        cause: String,
    },
    /// The response was not complete in time.
    #[error("{origin} did not respond within {limit:?}")]
    Timeout {
        /// The server.
        origin: String,
        /// The time limit.
        limit: Duration,
    },
    /// The body of the response exceeds [`MAX_RESPONSE_BYTES`].
    #[error("the response of {origin} ({status}) is larger than {MAX_RESPONSE_BYTES} bytes")]
    TooLarge {
        /// The server.
        origin: String,
        /// The status of the response.
        status: StatusCode,
    },
}

/// A client. Clones share its connections.
#[derive(Clone, Debug)]
pub struct Client(legacy::Client<HttpsConnector<Connector>, Full<Bytes>>);

impl Client {
    /// Creates a client that trusts the system's CAs and those in `extra_ca_pem`. The first call in a process reads files.
    ///
    /// # Errors
    /// [`Error::Ca`] or [`Error::Tls`].
    pub fn new(extra_ca_pem: Option<&str>) -> Result<Self, Error> {
        Self::build(extra_ca_pem, Connector::direct)
    }

    /// Creates a client like [`Self::new`] that honours `HTTPS_PROXY` and `NO_PROXY`.
    ///
    /// # Errors
    /// [`Error::Ca`] or [`Error::Tls`].
    pub fn with_proxy(extra_ca_pem: Option<&str>) -> Result<Self, Error> {
        Self::build(extra_ca_pem, Connector::from_environment)
    }

    fn build(
        extra_ca_pem: Option<&str>,
        connector: fn(HttpConnector<Resolver>) -> Connector,
    ) -> Result<Self, Error> {
        let mut tcp = HttpConnector::new_with_resolver(Resolver);
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        let tls = HttpsConnectorBuilder::new().with_tls_config(trust::config(extra_ca_pem)?);
        let mut builder = legacy::Client::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new());
        builder.pool_idle_timeout(IDLE_TIMEOUT).pool_max_idle_per_host(MAX_IDLE_CONNECTIONS);
        Ok(Self(builder.build(tls.https_or_http().enable_http1().wrap_connector(connector(tcp)))))
    }

    /// Sends a request, and returns the response whatever its status. `timeout` covers everything from the name lookup to
    /// the end of the body.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn send(
        &self,
        mut request: Request<Bytes>,
        timeout: Duration,
    ) -> Result<Response<Bytes>, Error> {
        url::check(request.uri())?;
        let origin = origin(request.uri());
        let agent = HeaderValue::from_static(concat!("muster/", env!("CARGO_PKG_VERSION")));
        request.headers_mut().entry(USER_AGENT).or_insert(agent);
        let exchanged = tokio::time::timeout(timeout, self.exchange(request, &origin)).await;
        exchanged.unwrap_or(Err(Error::Timeout { origin, limit: timeout }))
    }

    async fn exchange(&self, request: Request<Bytes>, origin: &str) -> Result<Response<Bytes>, Error> {
        let response = self.0.request(request.map(Full::new)).await.map_err(|error| {
            let origin = origin.to_owned();
            let cause = innermost(&error);
            if error.is_connect() {
                Error::Connect { origin, cause }
            } else {
                Error::Exchange { origin, cause }
            }
        })?;
        let (head, body) = response.into_parts();
        match Limited::new(body, MAX_RESPONSE_BYTES).collect().await {
            Ok(body) => Ok(Response::from_parts(head, body.to_bytes())),
            Err(error) if error.is::<LengthLimitError>() => {
                Err(Error::TooLarge { origin: origin.to_owned(), status: head.status })
            }
            Err(error) => Err(Error::Exchange { origin: origin.to_owned(), cause: innermost(&*error) }),
        }
    }
}

/// Describes the last source of an error. The outer ones only name the layers of the client.
fn innermost(mut error: &dyn std::error::Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    /// Sends one request to a server that writes `response` and keeps the connection open.
    async fn exchange(response: String, limit: Duration) -> Result<Response<Bytes>, Error> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/credential", listener.local_addr().unwrap());
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
            // The client closes the connection when a response is too large.
            let _written = stream.write_all(response.as_bytes()).await;
            std::future::pending::<()>().await;
        });
        let result =
            Client::new(None).unwrap().send(Request::get(url).body(Bytes::new()).unwrap(), limit).await;
        server.abort();
        result
    }

    fn with_body(bytes: usize) -> String {
        format!("HTTP/1.1 200 OK\r\ncontent-length: {bytes}\r\n\r\n{}", "x".repeat(bytes))
    }

    #[tokio::test]
    async fn a_redirect_is_returned() {
        let redirect = "HTTP/1.1 307 Temporary Redirect\r\nlocation: /next\r\ncontent-length: 0\r\n\r\n";
        assert_eq!(exchange(redirect.to_owned(), LONG).await.unwrap().status(), 307);
    }

    #[tokio::test]
    async fn the_size_of_a_response_is_limited() {
        let largest = exchange(with_body(MAX_RESPONSE_BYTES), LONG).await.unwrap();
        assert_eq!(largest.body().len(), MAX_RESPONSE_BYTES);
        let error = exchange(with_body(MAX_RESPONSE_BYTES + 1), LONG).await.unwrap_err();
        assert!(matches!(error, Error::TooLarge { status: StatusCode::OK, .. }), "{error}");
    }

    #[tokio::test]
    async fn the_timeout_covers_the_body_and_its_error_hides_the_path() {
        let unfinished = "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nx".to_owned();
        let error = exchange(unfinished, Duration::from_millis(100)).await.unwrap_err();
        assert!(
            matches!(error, Error::Timeout { .. }) && !error.to_string().contains("credential"),
            "{error}"
        );
    }
}

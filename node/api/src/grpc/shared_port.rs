//! Serves HTTP on the listeners of gRPC.
//!
//! ```text
//!   connection ─ first bytes ─┬─ HTTP/1.1 ───────────────────────────────▶ HTTP service
//!                             └─ HTTP/2 ─ content type ─┬─ any other ────▶ HTTP service
//!                                                       └─ application/grpc ─▶ Authorizer ─▶ gRPC
//! ```

use std::convert::Infallible;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use futures::StreamExt;
use futures::future::BoxFuture;
use hyper::header::CONTENT_TYPE;
use hyper::server::conn::http1;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use muster_auth::connection::{Connection, Incoming};
use muster_base::raft_thread::general;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::body::Body;
use tower::{Service, ServiceExt};

/// How long a client may take to send its first bytes or an HTTP/1.1 request header, and to start its next request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(20);
/// The largest HTTP/1.1 request header, in bytes.
const MAX_HEADER_BYTES: usize = 16 << 10;
/// The start of the HTTP/2 connection preface. No HTTP/1.1 method that the API serves begins like this.
const HTTP2_PREFACE: [u8; 3] = *b"PRI";

/// The HTTP service, if there is one, and its HTTP/1.1 connections.
#[derive(Clone)]
pub(super) struct SharedPort {
    pub http: Option<Router>,
    pub connections: TaskTracker,
    pub shutdown: CancellationToken,
}

impl SharedPort {
    /// Serves the HTTP/1.1 connections of `incoming` and yields the others. Without an HTTP service, yields all.
    pub fn http2_of(&self, incoming: Incoming) -> Incoming {
        let port = self.clone();
        // The listeners limit the number of connections; a silent one must not hold up the others.
        let sorted =
            incoming.map(move |connection| port.clone().sort(connection)).buffer_unordered(usize::MAX);
        sorted.filter_map(std::future::ready).boxed()
    }

    async fn sort(self, connection: io::Result<Connection>) -> Option<io::Result<Connection>> {
        let (mut inner, http) = match (connection, self.http) {
            (Ok(inner), Some(http)) => (inner, http),
            (connection, _) => return Some(connection),
        };
        let mut first = [0; HTTP2_PREFACE.len()];
        tokio::time::timeout(HEADER_TIMEOUT, inner.read_exact(&mut first)).await.ok()?.ok()?;
        let caller = inner.caller().clone();
        let connection = Connection::new(Peeked { peeked: first.to_vec(), inner }, caller);
        if first == HTTP2_PREFACE {
            return Some(Ok(connection));
        }
        self.connections.spawn_on(serve_http1(connection, http, self.shutdown), &general());
        None
    }

    /// Combines the HTTP service with a gRPC service.
    pub fn beside<S>(&self, grpc: S) -> ByContentType<S> {
        ByContentType { grpc, http: self.http.clone() }
    }
}

async fn serve_http1(connection: Connection, http: Router, shutdown: CancellationToken) {
    let peer = connection.caller().clone();
    let service = hyper::service::service_fn(move |mut request: Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(peer.clone());
        http.clone().oneshot(request)
    });
    let serving = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(MAX_HEADER_BYTES)
        .serve_connection(TokioIo::new(muster_tls::WriteTimeout::new(connection)), service);
    let mut serving = pin!(serving);
    let ended = match shutdown.run_until_cancelled(serving.as_mut()).await {
        Some(ended) => ended,
        None => {
            serving.as_mut().graceful_shutdown();
            tokio::time::timeout(super::DRAIN_TIMEOUT, serving).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "an HTTP connection closed with an error");
    }
}

/// Passes gRPC requests to one service and all others to the HTTP service.
///
/// A web page cannot send gRPC's content type to another origin without a preflight request, which the HTTP service
/// refuses. A browser that holds a client certificate therefore cannot be made to call a gRPC method.
#[derive(Clone)]
pub(super) struct ByContentType<S> {
    grpc: S,
    http: Option<Router>,
}

impl<S> Service<Request<Body>> for ByContentType<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future = Answer>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Answer;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.grpc.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Answer {
        let content_type = request.headers().get(CONTENT_TYPE);
        let is_grpc = content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"));
        if !is_grpc && let Some(http) = self.http.clone() {
            Box::pin(async move { Ok(http.oneshot(request).await?.map(Body::new)) })
        } else {
            self.grpc.call(request)
        }
    }
}

type Answer = BoxFuture<'static, Result<Response<Body>, Infallible>>;

/// A connection whose first bytes have been read and are read again.
struct Peeked {
    peeked: Vec<u8>,
    inner: Connection,
}

impl AsyncRead for Peeked {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.peeked.is_empty() {
            return Pin::new(&mut self.inner).poll_read(context, buffer);
        }
        let count = self.peeked.len().min(buffer.remaining());
        buffer.put_slice(self.peeked.drain(..count).as_slice());
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Peeked {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}

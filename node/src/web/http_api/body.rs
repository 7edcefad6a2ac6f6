//! Limits on the bodies of requests and responses.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use futures::StreamExt;
use hyper::body::{Frame, SizeHint};
use muster_auth::api_error::ApiError;
use tokio_util::task::AbortOnDropHandle;

/// The largest request body, in bytes. It equals the limit of a user's gRPC message.
const MAX_BODY_BYTES: usize = 4 << 20;
/// How long a client may take to send a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// Reads the whole body of a request, so that no handler waits for a client. On failure, returns the status and the cause.
pub(super) async fn receive(request: Request) -> Result<Request, (StatusCode, ApiError)> {
    let invalid = |status, why| (status, ApiError::Invalid(why));
    let (parts, body) = request.into_parts();
    let reading = async {
        let mut chunks = body.into_data_stream();
        let mut bytes = Vec::new();
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|error| {
                invalid(StatusCode::BAD_REQUEST, format!("cannot read the request body: {error}"))
            })?;
            if bytes.len() + chunk.len() > MAX_BODY_BYTES {
                let why = format!("the request body is larger than {} MiB", MAX_BODY_BYTES >> 20);
                return Err(invalid(StatusCode::PAYLOAD_TOO_LARGE, why));
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes)
    };
    let bytes = tokio::time::timeout(BODY_TIMEOUT, reading).await.map_err(|_| {
        let why = format!("the request body did not arrive within {} s", BODY_TIMEOUT.as_secs());
        invalid(StatusCode::REQUEST_TIMEOUT, why)
    })??;
    Ok(Request::from_parts(parts, Body::from(bytes)))
}

/// Makes the body of a response fail when `watcher` finishes. Dropping the body aborts the watcher.
pub(super) fn until<T: Send + 'static>(response: Response, watcher: AbortOnDropHandle<T>) -> Response {
    response.map(|inner| Body::new(Watched { inner, watcher: Some(watcher) }))
}

struct Watched<T> {
    inner: Body,
    watcher: Option<AbortOnDropHandle<T>>,
}

impl<T> HttpBody for Watched<T> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.watcher.as_mut().is_none_or(|watcher| Pin::new(watcher).poll(context).is_ready()) {
            self.watcher = None;
            return Poll::Ready(Some(Err(axum::Error::new("the session has ended"))));
        }
        Pin::new(&mut self.inner).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

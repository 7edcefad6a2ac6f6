//! Encodes response bodies on the general runtime, so that a large response does not delay Raft's thread.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tonic::body::Body;

use muster_base::raft_thread::elsewhere;

/// The number of response frames that are buffered for the connection: one message and the status after it.
const FRAMES_AHEAD: usize = 2;

/// Returns the same body, encoded off Raft's thread. tonic encodes only when the connection polls for the next frame.
pub(super) fn encode_offloaded(mut body: Body) -> Body {
    let Some(general) = elsewhere() else { return body };
    if body.is_end_stream() {
        return body;
    }

    let (queue, frames) = mpsc::channel(FRAMES_AHEAD);
    let encoder = general.spawn(async move {
        while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
            let is_last = !frame.as_ref().is_ok_and(Frame::is_data);
            if queue.send(frame).await.is_err() || is_last {
                return;
            }
        }
    });
    Body::new(Encoded { frames, _encoder: AbortOnDropHandle::new(encoder) })
}

struct Encoded {
    frames: mpsc::Receiver<Result<Frame<Bytes>, Status>>,
    _encoder: AbortOnDropHandle<()>,
}

impl HttpBody for Encoded {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        self.frames.poll_recv(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use muster_base::raft_thread::{RaftThread, on};

    fn is_on_raft_thread() -> bool {
        std::thread::current().name() == Some("raft")
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn response_is_encoded_on_another_thread_and_arrives_intact() {
        let thread = RaftThread::start().await.unwrap();
        let frames =
            futures::stream::iter((0..5).map(|_| Ok::<_, Status>(vec![u8::from(is_on_raft_thread())])));
        let body = Body::new(axum::body::Body::from_stream(frames));
        let body = on(&thread.runtime, async { axum::body::Body::new(encode_offloaded(body)) }).await;
        assert_eq!(on(&thread.runtime, axum::body::to_bytes(body, 99)).await.unwrap(), vec![0; 5]);
    }
}

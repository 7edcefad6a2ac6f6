//! The thread that carries a write from its connection through Raft and back, and does nothing else (decision 37).
//!
//! A write passes a dozen tasks. On one thread none of them has to wake another processor, and whatever else keeps the agent busy
//! does not hold up Raft's heartbeats. So nothing that takes long may run here: it goes [`aside`], or to `blocking::run`.

use std::cell::OnceCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::thread::JoinHandle;

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame};
use tokio::runtime::{Builder, Handle};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tonic::body::Body;

/// So many frames of an answer wait for its connection: a message and the status behind it.
const FRAMES_AHEAD: usize = 2;

thread_local! {
    /// On Raft's thread: the runtime that started it.
    static GENERAL: OnceCell<Handle> = const { OnceCell::new() };
}

/// Ends, with all its tasks, when it is dropped.
pub(crate) struct RaftThread {
    pub(crate) runtime: Handle,
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl RaftThread {
    /// Starts it beside the current runtime.
    pub(crate) async fn start() -> std::io::Result<Self> {
        let (general, stop) = (Handle::current(), CancellationToken::new());
        let (started, runtime) = tokio::sync::oneshot::channel();
        let stopped = stop.clone().cancelled_owned();
        let thread = std::thread::Builder::new().name("raft".into()).spawn(move || {
            GENERAL.with(|known| drop(known.set(general)));
            match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    if started.send(Ok(runtime.handle().clone())).is_ok() {
                        runtime.block_on(stopped);
                    }
                }
                Err(error) => drop(started.send(Err(error))),
            }
        })?;
        Ok(Self { runtime: runtime.await.map_err(std::io::Error::other)??, stop, thread: Some(thread) })
    }
}

impl Drop for RaftThread {
    fn drop(&mut self) {
        self.stop.cancel();
        // A panic was reported where it happened.
        drop(self.thread.take().map(JoinHandle::join));
    }
}

/// Where work goes that must leave this thread; `None` unless it is Raft's.
fn elsewhere() -> Option<Handle> {
    GENERAL.with(|known| known.get().cloned())
}

/// The runtime for all other work.
pub(crate) fn general() -> Handle {
    elsewhere().unwrap_or_else(Handle::current)
}

/// Does something off Raft's thread; anywhere else it is done in place.
pub(crate) async fn aside<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
    match elsewhere() {
        Some(general) => on(&general, work).await,
        None => work.await,
    }
}

/// Does something on that runtime, and gives it up when nobody waits for it any more.
pub(crate) async fn on<T: Send + 'static>(
    runtime: &Handle,
    work: impl Future<Output = T> + Send + 'static,
) -> T {
    match AbortOnDropHandle::new(runtime.spawn(work)).await.map_err(|error| error.try_into_panic()) {
        Ok(outcome) => outcome,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The agent ends, and the caller with it.
        Err(Err(_)) => std::future::pending().await,
    }
}

/// The same answer, encoded off Raft's thread: tonic does that only when the connection asks for the next frame.
pub(crate) fn encoded_aside(mut body: Body) -> Body {
    let Some(general) = elsewhere().filter(|_| !body.is_end_stream()) else {
        return body;
    };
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
    use std::time::Duration;

    use tokio::sync::oneshot;
    use tokio::time::timeout;

    use super::*;

    fn is_rafts() -> bool {
        std::thread::current().name() == Some("raft")
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn what_goes_aside_leaves_the_thread_and_ends_with_who_waits_for_it() {
        let thread = RaftThread::start().await.unwrap();
        let places = on(&thread.runtime, async { (aside(async { is_rafts() }).await, is_rafts()) });
        assert_eq!(places.await, (false, true));

        let ((begun, has_begun), (mut held, holding)) = (oneshot::channel(), oneshot::channel::<()>());
        thread.runtime.spawn(aside(async {
            begun.send(()).unwrap();
            holding.await
        }));
        has_begun.await.unwrap();
        drop(thread);
        timeout(Duration::from_secs(10), held.closed()).await.expect("it is given up");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_answer_is_made_elsewhere_and_arrives_whole() {
        let thread = RaftThread::start().await.unwrap();
        let frames = futures::stream::iter((0..5).map(|_| Ok::<_, Status>(vec![u8::from(is_rafts())])));
        let body = Body::new(axum::body::Body::from_stream(frames));
        let body = on(&thread.runtime, async { axum::body::Body::new(encoded_aside(body)) }).await;
        assert_eq!(on(&thread.runtime, axum::body::to_bytes(body, 99)).await.unwrap(), vec![0; 5]);
    }
}

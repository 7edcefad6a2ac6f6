//! The dedicated thread that carries a write from its connection through Raft and back (decision 37).
//!
//! A write passes through a dozen tasks. On a single thread, none of them has to wake another CPU, and other load on
//! the agent does not delay Raft's heartbeats. Slow work must therefore not run here: use [`offload`] or
//! `blocking::run`.

use std::cell::OnceCell;
use std::thread::JoinHandle;

use tokio::runtime::{Builder, Handle};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

thread_local! {
    /// On Raft's thread: the runtime that started it.
    static GENERAL: OnceCell<Handle> = const { OnceCell::new() };
}

/// Dropping it stops the thread and all its tasks.
pub struct RaftThread {
    /// The runtime that runs on the thread.
    pub runtime: Handle,
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl RaftThread {
    /// Starts the thread alongside the current runtime.
    pub async fn start() -> std::io::Result<Self> {
        let general = Handle::current();
        let stop = CancellationToken::new();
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

/// The runtime for work that must leave this thread; `None` unless this is Raft's thread.
#[must_use]
pub fn elsewhere() -> Option<Handle> {
    GENERAL.with(|known| known.get().cloned())
}

/// The runtime for all other work.
pub fn general() -> Handle {
    elsewhere().unwrap_or_else(Handle::current)
}

/// Runs a future off Raft's thread. On any other thread, it runs inline.
pub async fn offload<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
    match elsewhere() {
        Some(general) => on(&general, work).await,
        None => work.await,
    }
}

/// Runs a future on that runtime, and aborts it if the caller is dropped.
pub async fn on<T: Send + 'static>(runtime: &Handle, work: impl Future<Output = T> + Send + 'static) -> T {
    match AbortOnDropHandle::new(runtime.spawn(work)).await.map_err(|error| error.try_into_panic()) {
        Ok(outcome) => outcome,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The agent is stopping, and the caller will be dropped with it.
        Err(Err(_)) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::oneshot;
    use tokio::time::timeout;

    use super::*;

    fn is_raft_thread() -> bool {
        std::thread::current().name() == Some("raft")
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn offloaded_work_leaves_the_thread_and_is_cancelled_with_its_caller() {
        let thread = RaftThread::start().await.unwrap();
        let places =
            on(&thread.runtime, async { (offload(async { is_raft_thread() }).await, is_raft_thread()) });
        assert_eq!(places.await, (false, true));

        let ((begun, has_begun), (mut held, holding)) = (oneshot::channel(), oneshot::channel::<()>());
        thread.runtime.spawn(offload(async {
            begun.send(()).unwrap();
            holding.await
        }));
        has_begun.await.unwrap();
        drop(thread);
        timeout(Duration::from_secs(10), held.closed()).await.expect("it is given up");
    }
}

//! Runs work that may block: file I/O and long computations.

use tokio::runtime::RuntimeFlavor;
use tokio::task::JoinError;

use crate::{raft_thread, request_panic};

/// Runs `work` away from the threads that serve the network, and waits for its outcome.
///
/// A single-threaded runtime has no spare threads, and is chosen for sequential execution, as in a simulation whose runs must be
/// deterministic. There the work runs inline.
///
/// # Errors
/// If the work panicked, or the runtime is shutting down.
pub async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
    let general = raft_thread::general();
    if general.runtime_flavor() == RuntimeFlavor::CurrentThread {
        return Ok(work());
    }
    let is_request = request_panic::is_in_request();
    let work = move || {
        request_panic::within(is_request, work).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    };
    general.spawn_blocking(work).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn nothing_blocks_on_the_thread_of_raft() {
        let thread = raft_thread::RaftThread::start().await.unwrap();
        let worker = raft_thread::on(&thread.runtime, run(std::thread::current)).await.unwrap();
        assert_ne!(worker.name(), Some("raft"));
    }
}

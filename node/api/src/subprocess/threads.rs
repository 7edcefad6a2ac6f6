//! Runs calls that may never return, such as those on a dead network mount, on threads of their own. The runtime's blocking
//! pool is not used, because the agent waits for that pool when it stops.

use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use muster_core::scheduler::span;
use tokio::sync::oneshot;

/// The maximum number of blocked threads. There is at most one for each destination.
const MAX_BLOCKED: usize = 4;

/// The threads that may still run, by destination.
#[derive(Default)]
pub struct Threads(Vec<(String, JoinHandle<()>)>);

impl Threads {
    /// Runs `work`, which accesses `destination`, and abandons it after `limit`.
    ///
    /// # Errors
    /// The cause and the remedy.
    pub async fn run<T: Send + 'static>(
        &mut self,
        destination: &str,
        limit: Duration,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, String> {
        self.0.retain(|(_, thread)| !thread.is_finished());
        if self.0.iter().any(|(blocked, _)| blocked == destination) {
            return Err(format!(
                "an earlier access to {destination} has still not returned; check its disk or mount"
            ));
        }
        if self.0.len() >= MAX_BLOCKED {
            return Err(format!(
                "accesses to {MAX_BLOCKED} earlier destinations have still not returned; repair their mounts or \
                 restart the agent"
            ));
        }
        let (done, result) = oneshot::channel();
        let thread = Builder::new().name("external".to_owned()).spawn(move || drop(done.send(work())));
        self.0.push((
            destination.to_owned(),
            thread.map_err(|error| format!("cannot start a thread: {error}"))?,
        ));
        let Ok(result) = tokio::time::timeout(limit, result).await else {
            return Err(format!(
                "{destination} did not respond within {}; check its disk or mount",
                span(limit)
            ));
        };
        self.0.pop();
        result.map_err(|_| format!("the access to {destination} panicked; see the agent's log"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_hung_destination_holds_one_thread_and_does_not_affect_others() {
        let (mut threads, long) = (Threads::default(), Duration::from_secs(60));
        let (release, released) = std::sync::mpsc::sync_channel::<()>(1);
        let hung = threads.run("/nfs", Duration::from_millis(10), move || released.recv().is_ok()).await;
        assert!(hung.unwrap_err().contains("/nfs did not respond"));
        assert!(threads.run("/nfs", long, || 1).await.unwrap_err().contains("still not returned"));
        assert_eq!(threads.run("/local", long, || 2).await, Ok(2));
        drop(release);
        while !threads.0[0].1.is_finished() {
            std::thread::yield_now();
        }
        assert_eq!(threads.run("/nfs", long, || 3).await, Ok(3));
    }
}

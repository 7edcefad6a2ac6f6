//! Records calls that write no command to the log, mainly refused ones, in the audit trail.
//!
//! ```text
//!   Authorizer ──call──▶ Recorder: aggregates calls ──RecordCalls, a few a minute──▶ log ──▶ audit trail
//! ```
//!
//! The constants below bound the memory and the log entries that a flood of calls can use, regardless of its sender and of how
//! the calls vary. Calls that are not recorded individually are recorded as a count.

mod buffer;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use muster_core::audit::{Actor, MAX_CALLS, RecordedCalls};
use muster_core::command::Command;
use muster_core::id::{NodeId, Revision};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use buffer::AuditBuffer;
use muster_base::clock;
use muster_base::submit::{Submit, SubmitError};

/// How long calls are collected before they are submitted, so that a burst becomes one entry.
const COLLECT: Duration = Duration::from_millis(500);
/// The minimum interval between two entries from one agent.
const PAUSE: Duration = Duration::from_secs(5);

/// A completed call that wrote no command of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AnsweredCall {
    /// The caller.
    pub actor: Actor,
    /// The operation, as the operator would name it.
    pub verb: String,
    /// The object of the operation; empty if the call was refused before it was read.
    pub target: String,
    /// The code and the message of a refusal.
    pub refused: Option<(String, String)>,
    /// The revision of this agent's state at the time.
    pub before: Revision,
}

/// Collects calls from any task, and submits them from a single one. Cheap to clone.
#[derive(Clone, Default)]
pub struct Recorder {
    buffer: Arc<Mutex<AuditBuffer>>,
    came: Arc<Notify>,
}

impl Recorder {
    /// Adds a call. Never blocks.
    pub fn take(&self, call: AnsweredCall) {
        self.lock().take(clock::wall_now(), call);
        self.came.notify_one();
    }

    /// The number of calls since the start that were recorded only as a count.
    #[must_use]
    pub fn summed(&self) -> u64 {
        self.lock().summed()
    }

    /// Submits all collected calls at once, regardless of the rate limits. An agent calls this before it stops.
    pub async fn flush(&self, me: NodeId, proposer: &dyn Submit) {
        let waiting = self.lock().drain();
        for lines in waiting.chunks(MAX_CALLS) {
            let calls = lines.iter().map(buffer::Due::call).collect();
            if let Err(error) = proposer.submit(Command::RecordCalls(RecordedCalls { node: me, calls })).await
            {
                tracing::warn!(%error, calls = lines.len(), "cannot write the last calls to the audit trail");
            }
        }
    }

    /// Submits the collected calls until `stop`.
    pub async fn run(self, me: NodeId, proposer: Arc<dyn Submit>, stop: CancellationToken) {
        tokio::select! {
            () = stop.cancelled() => {}
            () = self.submit_due(me, proposer.as_ref()) => {}
        }
    }

    async fn submit_due(&self, me: NodeId, proposer: &dyn Submit) {
        loop {
            if self.lock().is_empty() {
                self.came.notified().await;
            }
            tokio::time::sleep(COLLECT).await;
            let due = self.lock().due(clock::monotonic());
            if !due.is_empty() {
                let calls = due.iter().map(buffer::Due::call).collect();
                let command = Command::RecordCalls(RecordedCalls { node: me, calls });
                match proposer.submit(command).await {
                    Ok(_) => {}
                    Err(SubmitError::Unavailable(why)) => {
                        tracing::debug!(why, "cannot write to the audit trail yet");
                        self.lock().put_back(due);
                    }
                    Err(SubmitError::Refused(refusal)) => {
                        tracing::warn!(%refusal, calls = due.len(), "audit records were rejected");
                    }
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, AuditBuffer> {
        self.buffer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;
    use muster_core::state::apply::Reply;
    use tokio::time::Instant;

    use super::*;

    /// Records the time of each submission, and is unavailable the first time.
    #[derive(Clone, Default)]
    struct Cluster(Arc<Mutex<Vec<Instant>>>);

    impl Submit for Cluster {
        fn submit(&self, _: Command) -> BoxFuture<'_, Result<Reply, SubmitError>> {
            let mut submissions = self.0.lock().unwrap();
            submissions.push(clock::monotonic());
            let is_there = submissions.len() > 1;
            let answer = is_there.then(Reply::default).ok_or(SubmitError::Unavailable("no".to_owned()));
            Box::pin(std::future::ready(answer))
        }
    }

    fn call(verb: &str) -> AnsweredCall {
        let (actor, verb) = (Actor::from("user alice"), verb.to_owned());
        AnsweredCall { actor, verb, target: String::new(), refused: None, before: Revision(1) }
    }

    #[tokio::test(start_paused = true)]
    async fn call_is_submitted_promptly_and_retried_until_recorded() {
        let (recorder, cluster, stop) = (Recorder::default(), Cluster::default(), CancellationToken::new());
        let handing_in = recorder.clone().run(NodeId(1), Arc::new(cluster.clone()), stop.clone());
        let handing_in = tokio::spawn(handing_in);
        tokio::time::sleep(Duration::from_secs(3600)).await;
        let began = clock::monotonic();
        recorder.take(call("service signal"));
        tokio::time::sleep(Duration::from_secs(60)).await;
        let first = began + COLLECT;
        assert_eq!(*cluster.0.lock().unwrap(), [first, first + PAUSE + COLLECT]);
        stop.cancel();
        handing_in.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_flush_submits_calls_that_wait_for_a_rate_limit() {
        let (recorder, cluster) = (Recorder::default(), Cluster::default());
        recorder.take(call("service exec"));
        assert_eq!(recorder.lock().due(clock::monotonic()).len(), 1);
        recorder.take(call("service exec"));
        assert!(recorder.lock().due(clock::monotonic()).is_empty());
        for _ in 0..2 {
            recorder.flush(NodeId(1), &cluster).await;
            assert_eq!(cluster.0.lock().unwrap().len(), 1);
        }
    }

    #[test]
    fn aggregated_calls_are_counted() {
        let recorder = Recorder::default();
        (0..20).for_each(|number| recorder.take(call(&number.to_string())));
        assert_eq!(recorder.summed(), 12, "eight of one caller have a line each");
    }
}

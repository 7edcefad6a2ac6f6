//! Tells the cluster that this host's tasks have resumed after a suspension (LEASES.md R29). The report is only informative.

use std::sync::Arc;
use std::time::Duration;

use muster_base::submit::{Submit, SubmitError};
use muster_core::command::Command;
use muster_core::id::{BootId, NodeId, SessionId};
use muster_core::state::State;
use muster_core::state::pause::LeaseCommand;
use muster_core::time::Timestamp;
use muster_guard::protocol::{Reply, Request};
use tokio::sync::watch;

use super::session::SessionKeeper;
use super::view::GuardView;
use crate::driver::calls::ORDER_TIME;
use crate::guard_link::GuardLink;

/// How long a report is retried. The voters usually elect a leader shortly after the resume.
const REPORT_TIME: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Reports the resumes of one node.
pub(super) struct ResumeReporter {
    node: NodeId,
    guard: GuardLink,
    state: watch::Receiver<Arc<State>>,
    view: watch::Receiver<GuardView>,
    submit: Arc<dyn Submit>,
}

impl ResumeReporter {
    /// Uses the same handles as `sessions`.
    pub(super) fn new(sessions: &SessionKeeper) -> Self {
        Self {
            node: sessions.node,
            guard: sessions.guard.clone(),
            state: sessions.state.clone(),
            view: sessions.view.clone(),
            submit: Arc::clone(&sessions.submit),
        }
    }

    /// Runs until the sender of the view is dropped. It compares the guard's count of resumes, because the view may change twice
    /// before it is read. Resumes from before the agent's start are not reported, because the previous agent may have done that.
    pub(super) async fn run(mut self) {
        let mut known: Option<(BootId, u64)> = None;
        loop {
            let boot = self.view.borrow_and_update().boot;
            if let Some(boot) = boot {
                let Ok(Reply::Lease(lease)) = self.guard.call(Request::LeaseStatus, ORDER_TIME).await else {
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                };

                let resumed = lease.suspensions.resumed;
                let has_resumed = known
                    .is_some_and(|(known_boot, known_count)| known_boot == boot && known_count < resumed);
                known = Some((boot, resumed));

                if has_resumed && let Some(session) = lease.session {
                    let report = self.report(session, lease.suspensions.last_ms);
                    if tokio::time::timeout(REPORT_TIME, report).await.is_err() {
                        tracing::warn!(%session, "the suspension was not recorded: the cluster has no leader");
                    }
                }
            }

            if self.view.changed().await.is_err() {
                return;
            }
        }
    }

    /// Submits the report until it is applied or refused.
    async fn report(&self, session: SessionId, duration_ms: u64) {
        let before = self.last_recorded();
        // A submission without a response may have been applied.
        while self.last_recorded() == before {
            let note = LeaseCommand::NoteSuspension { node: self.node, session, duration_ms };
            match self.submit.submit(Command::Lease(note)).await {
                Ok(_) | Err(SubmitError::Refused(_)) => return,
                Err(SubmitError::Unavailable(_)) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// The end of the last suspension that the state has for this node's session.
    fn last_recorded(&self) -> Option<Timestamp> {
        let state = self.state.borrow();
        state.session_of(self.node)?.last_suspension.as_ref().map(|suspension| suspension.ended)
    }
}

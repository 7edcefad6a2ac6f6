//! The output of one run of a job: its attempts in order, each from the node where it ran.

use std::sync::Arc;

use muster_auth::api_error::ApiError;
use muster_core::id::{Revision, ServiceName};
use muster_core::refusal::Refusal;
use muster_core::state::State;
use muster_core::state::job::{Attempt, KEPT_HISTORY, Run};
use muster_proto::v1;
use tokio::sync::watch;

use super::{AGAIN_AFTER, Reader};

fn find<'a>(state: &'a State, job: &ServiceName, id: u64) -> Option<&'a Run> {
    state.job(job)?.runs().rfind(|run| run.id == Revision(id))
}

/// Refuses a run that is not in the job's history or queue.
pub(super) fn check(state: &State, job: &ServiceName, id: u64) -> Result<(), Refusal> {
    let why = match state.job(job) {
        Some(_) if find(state, job, id).is_some() => return Ok(()),
        Some(_) => {
            format!(
                "it has no run {id}; 'musterctl job history {job}' lists the latest {KEPT_HISTORY} entries"
            )
        }
        None => "it is not a job; only a service with mode = \"job\" has runs".to_owned(),
    };
    Err(Refusal::Job { service: job.clone(), why })
}

impl Reader {
    /// Sends the output of the requested run. When following, returns once the run has ended.
    pub(super) async fn read_run(self, mut states: watch::Receiver<Arc<State>>) {
        let mut failed = None;
        for index in 0.. {
            let is_known = |run: &Run| index < run.attempts.len() || run.end.is_some();
            if !self.wait_for_run(&mut states, is_known).await {
                return self.send_shutdown_notice().await;
            }
            let state = Arc::clone(&states.borrow());
            let run = find(&state, &self.service, self.request.run);
            let Some(attempt) = run.and_then(|run| run.attempts.get(index)) else { break };
            if self.request.follow && attempt.end.is_none() {
                let has_ended = |run: &Run| run.attempts.get(index).is_none_or(|a| a.end.is_some());
                tokio::select! {
                    is_up = self.wait_for_run(&mut states, has_ended) => if !is_up {
                        return self.send_shutdown_notice().await;
                    },
                    () = self.follow_attempt(attempt) => {}
                }
            }
            // An attempt that has ended has written all of its output.
            let Err(error) = self.read_attempt(attempt, false).await else { continue };
            let text = format!("the output of attempt {} is incomplete: {error}", index + 1);
            if self.request.follow {
                self.send_notice(attempt.node.as_str(), &text).await;
            } else {
                failed.get_or_insert(error);
            }
        }
        if let Some(error) = failed {
            let _gone = self.out.send(Err(error.into())).await;
        }
    }

    /// When following, waits until the run meets a condition or is gone. Returns false if the agent stops first.
    async fn wait_for_run(
        &self,
        states: &mut watch::Receiver<Arc<State>>,
        condition: impl Fn(&Run) -> bool,
    ) -> bool {
        let is_met = |state: &Arc<State>| find(state, &self.service, self.request.run).is_none_or(&condition);
        !self.request.follow || states.wait_for(is_met).await.is_ok()
    }

    /// Follows an attempt across restarts of its node's agent. It never returns.
    async fn follow_attempt(&self, attempt: &Attempt) {
        let mut has_complained = false;
        loop {
            if let Err(error) = self.read_attempt(attempt, true).await
                && !std::mem::replace(&mut has_complained, true)
            {
                self.send_notice(attempt.node.as_str(), &format!("{error}; retrying")).await;
            }
            tokio::time::sleep(AGAIN_AFTER).await;
        }
    }

    /// Reads the lines of an attempt that have not been sent yet.
    async fn read_attempt(&self, attempt: &Attempt, follow: bool) -> Result<(), ApiError> {
        let name = attempt.node.to_string();
        let Some(node) = self.handles.published.state.borrow().node_named(&name).map(|node| node.id) else {
            return Err(ApiError::Unreachable { node: name, why: "it has left the cluster".to_owned() });
        };
        let generation = attempt.generation.0;
        let after = self.positions_of(&name);
        let request = v1::LogsRequest { run: 0, generation, follow, after, ..self.request.clone() };
        let reader = Self { request, ..self.clone() };
        if node == self.handles.me { reader.read_local().await } else { reader.read_remote(node, name).await }
    }

    /// Sends a line of Muster's own. It belongs to no task.
    pub(super) async fn send_notice(&self, node: &str, text: &str) {
        let node = node.to_owned();
        let instance = format!("{}/0", self.service);
        let line = format!("[muster: {text}]").into_bytes().into();
        let _gone = self.out.send(Ok(v1::LogLine { node, instance, line, ..v1::LogLine::default() })).await;
    }
}

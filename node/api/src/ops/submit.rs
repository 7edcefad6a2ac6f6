//! Submits commands through the proposer, and waits for the local state to catch up.

use std::sync::Arc;

use muster_core::command::Command;
use muster_core::id::{RequestId, Revision};
use muster_core::refusal::Refusal;
use muster_core::state::State;
use muster_core::state::apply::Reply;
use muster_proto::v1;

use super::forward::LEADER_WAIT;
use super::{CallContext, Operations};
use muster_auth::api_error::ApiError;
use muster_base::catch_up::{self, Behind, state_when};
use muster_base::submit::SubmitError;

impl Operations {
    /// Submits a command of a caller and waits until it is applied or refused.
    pub(super) async fn submit(
        &self,
        context: &CallContext,
        request: RequestId,
        command: Command,
    ) -> Result<Reply, ApiError> {
        if context.conditions.dry_run {
            return Err(ApiError::Invalid("this operation has no dry run".to_owned()));
        }
        let command = super::conditions::conditional(context, command);
        self.wait_for_bootstrap(context).await?;

        let had_proposed = context.note.set_may_be_applied(true);
        let submitted = self.handles.proposer.submit_for(&context.actor, request, command, context.timeout);
        let outcome = tokio::select! {
            outcome = submitted => outcome,
            // The request id ensures that it is applied once, however often it is retried, on this agent or another.
            lost = self.quorum_is_lost() => return Err(lost),
        };
        match outcome {
            Ok(reply) => Ok(reply),
            Err(SubmitError::Refused(refusal)) => {
                context.note.set_may_be_applied(had_proposed);
                Err(ApiError::Judged(refusal))
            }
            Err(SubmitError::Unavailable(why)) => {
                tracing::debug!(why, "a write was not accepted in time");
                // Boxed: it is large and rare, and every write would carry it around.
                Err(Box::pin(self.no_leader_error()).await)
            }
        }
    }

    /// Waits for the entry that creates the cluster. An earlier write would be refused, and so would its retries under the same
    /// request id.
    async fn wait_for_bootstrap(&self, context: &CallContext) -> Result<(), ApiError> {
        let mut states = self.handles.published.state.clone();
        let made = state_when(&mut states, LEADER_WAIT.min(context.timeout), |state| state.cluster.is_some());
        made.await.map(drop).map_err(|_| Refusal::NoCluster.into())
    }

    /// Returns once this agent has had no leader for a while and cannot reach a majority. A leader that was cut off would hold a
    /// write until its caller times out, while another agent could accept it immediately.
    async fn quorum_is_lost(&self) -> ApiError {
        loop {
            tokio::time::sleep(LEADER_WAIT).await;
            if self.handles.raft.status().leader.is_some() {
                continue;
            }
            let why = Box::pin(self.no_leader_error()).await;
            if matches!(why, ApiError::NoQuorum { .. }) {
                return why;
            }
        }
    }

    /// Waits for the state that includes the entry of a write. The response may arrive before this node has published that state.
    pub(super) async fn state_at(
        &self,
        context: &CallContext,
        revision: Revision,
    ) -> Result<Arc<State>, ApiError> {
        self.state_when(context, "this agent to catch up", |state| state.revision >= revision).await
    }

    /// Like [`Self::state_at`], for callers that can use another agent: an agent that lags fails early, so that another one is
    /// tried.
    pub(super) async fn state_at_or_lagging(
        &self,
        context: &CallContext,
        revision: Revision,
    ) -> Result<Arc<State>, ApiError> {
        let mut states = self.handles.published.state.clone();
        let patience = LEADER_WAIT.min(context.timeout / 2);
        let lags_behind = |_| ApiError::LagsBehind(self.handles.name.to_string());
        catch_up::state_at(&mut states, patience, revision).await.map_err(lags_behind)
    }

    /// Waits until the state meets a condition. `awaited` describes the condition in an error.
    pub(super) async fn state_when(
        &self,
        context: &CallContext,
        awaited: &str,
        so: impl Fn(&State) -> bool,
    ) -> Result<Arc<State>, ApiError> {
        let mut states = self.handles.published.state.clone();
        state_when(&mut states, context.timeout, so).await.map_err(|behind| match behind {
            Behind::Late => ApiError::TimedOut(awaited.to_owned()),
            Behind::Stopping => ApiError::Internal("the agent is shutting down".to_owned()),
        })
    }

    /// [`Self::submit`] for writes that report only whether something changed.
    pub(super) async fn act(
        &self,
        context: &CallContext,
        request: Option<v1::RequestId>,
        command: Command,
        done: impl Into<String>,
        nothing: impl Into<String>,
    ) -> Result<v1::ActReply, ApiError> {
        if context.conditions.dry_run {
            return Box::pin(self.preview(context, command, nothing.into())).await;
        }
        let reply = self.submit(context, super::convert::request_id(request), command).await?;
        Ok(act_reply(&reply, if reply.changed { done.into() } else { nothing.into() }))
    }
}

/// Builds the response to an operation.
pub(super) fn act_reply(reply: &Reply, message: String) -> v1::ActReply {
    v1::ActReply { revision: reply.revision.0, changed: reply.changed, message, ..Default::default() }
}

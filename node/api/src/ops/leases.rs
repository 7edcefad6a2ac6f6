//! Operations that pause and resume the cluster (LEASES.md R16).

use muster_core::command::Command;
use muster_core::refusal::Refusal;
use muster_core::state::State;
use muster_core::state::pause::LeaseCommand;
use muster_proto::v1;

use super::forward::CallKind;
use super::{CallContext, OpResult, Operations};

/// The maximum number of nodes that a refusal names.
const NODES_NAMED: usize = 10;

impl Operations {
    /// Pauses the cluster, or replaces the pause in effect.
    pub(crate) async fn pause(
        &self,
        context: &CallContext,
        request: v1::PauseRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        self.on_leader(context, CallKind::Write, request, |state, request| async move {
            self.check_pausable(&state)?;
            let length_ms = u32::try_from(request.length_ms).unwrap_or(u32::MAX);
            let command = Command::Lease(LeaseCommand::Pause { length_ms, reason: request.reason });
            self.act(context, request.request, command, "the cluster is paused", "the cluster is paused")
                .await
        })
        .await
    }

    /// Ends the pause.
    pub(crate) async fn resume(
        &self,
        context: &CallContext,
        request: v1::ResumeRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        self.on_leader(context, CallKind::Write, request, |_, request| async move {
            let command = Command::Lease(LeaseCommand::Resume { expired: None });
            self.act(context, request.request, command, "the pause is ended", "the cluster is not paused")
                .await
        })
        .await
    }

    /// A pause that does not cover every host would let an operator cut a network under running services.
    fn check_pausable(&self, state: &State) -> Result<(), Refusal> {
        let healths = self.handles.healths.borrow().clone();
        let old = healths.values().filter(|health| health.guard.is_some_and(|guard| guard.lease.is_none()));
        let names: Vec<String> = old.take(NODES_NAMED).map(|health| state.name_of(health.node)).collect();
        if names.is_empty() {
            return Ok(());
        }
        let names = names.join(", ");
        Err(Refusal::Pause(format!(
            "the guard of {names} is too old to extend its lease; run 'muster guard --upgrade' there"
        )))
    }
}

//! Operations on nodes, and leadership transfer.

use std::sync::Arc;
use std::time::Duration;

use muster_core::command::{Command, DrainOptions, NodeChange};
use muster_core::control_plane;
use muster_core::id::NodeId;
use muster_core::scheduler::Budget;
use muster_core::state::State;
use muster_core::state::reboot::RebootStage;
use muster_proto::v1;
use muster_proto::v1::act_on_node_request::Act;

use super::forward::CallKind;
use super::submit::act_reply;
use super::{CallContext, OpResult, Operations, convert, plans, retry};
use muster_auth::api_error::ApiError;
use muster_base::clock;
use muster_cluster::raft::TransferError;

/// How long a transfer of the leadership may take before it counts as failed.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

impl Operations {
    /// Cordons, labels, undrains or removes a node, or sets its maintenance mode.
    pub(crate) async fn act_on_node(
        &self,
        context: &CallContext,
        request: v1::ActOnNodeRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        let context = &self.with_conditions(context, request.conditions).await?;
        if matches!(request.act, Some(Act::Remove(_))) && context.conditions != v1::Conditions::default() {
            let why = "the removal of a node has several steps, so it takes no dry run or revision";
            return Err(ApiError::Invalid(why.to_owned()).into());
        }
        self.on_leader(context, CallKind::Write, request, |state, request| async move {
            self.act_on_node_on_leader(context, &state, request).await
        })
        .await
    }

    async fn act_on_node_on_leader(
        &self,
        context: &CallContext,
        state: &State,
        request: v1::ActOnNodeRequest,
    ) -> Result<v1::ActReply, ApiError> {
        // The name may now belong to a node that has joined since, which must not be taken out of the control plane.
        if request.act == Some(Act::Remove(true))
            && let Some(reply) = retry::recorded(state, request.request)?
        {
            return Ok(act_reply(&reply, format!("node {} was removed", request.node)));
        }
        let node = convert::node(state, &request.node)?;
        context.check_may_touch(state, node.id)?;
        let name = node.name.clone();
        let (change, done) = match convert::required(request.act, "act")? {
            Act::Remove(false) => return self.may_be_removed(node.id),
            Act::Remove(true) => {
                let off = request.host_is_off;
                return self.remove_node(context, request.request, node.id, off).await;
            }
            Act::Cordon(on) => {
                let word = if on {
                    "is cordoned: no new instances are placed on it"
                } else {
                    "accepts new instances again"
                };
                (NodeChange::Cordon(on), word.to_owned())
            }
            Act::Maintenance(on) => {
                let word = if on {
                    "is in maintenance: its instances are left untouched"
                } else {
                    "is out of maintenance"
                };
                (NodeChange::Maintenance(on), word.to_owned())
            }
            Act::Label(label) => {
                if label.key.is_empty() {
                    return Err(ApiError::Invalid("the label name is empty".to_owned()));
                }
                context.check_is_no_worker(state)?;
                let value = label.value.as_deref().unwrap_or("(none)");
                let done = format!("has the label {} = {value}", label.key);
                (NodeChange::Label { key: label.key, value: label.value }, done)
            }
            Act::Undrain(_) => (NodeChange::Undrain, "is no longer drained".to_owned()),
        };
        let command = Command::ChangeNode { node: node.id, change };
        self.act(context, request.request, command, format!("node {name} {done}"), "nothing to change").await
    }

    /// Drains a node, or returns the plan for a dry run.
    pub(crate) async fn drain(
        &self,
        context: &CallContext,
        request: v1::DrainRequest,
    ) -> OpResult<v1::PlanReply> {
        context.summarize(&request);
        if request.dry_run {
            return self
                .dry_run(context, false, move |state, now, budget| {
                    plans::drain(state, now, &request.node, request.force, budget)
                })
                .await;
        }
        let conditions = v1::Conditions { dry_run: false, if_revision: request.if_revision };
        let context = &self.with_conditions(context, Some(conditions)).await?;
        self.on_leader(context, CallKind::Write, request, |state, request| {
            self.drain_on_leader(context, state, request)
        })
        .await
    }

    /// Starts a drain, and returns the moves that it will make and any obstacles.
    async fn drain_on_leader(
        &self,
        context: &CallContext,
        state: Arc<State>,
        request: v1::DrainRequest,
    ) -> Result<v1::PlanReply, ApiError> {
        let node = convert::node(&state, &request.node)?.id;
        context.check_may_touch(&state, node)?;
        let begun = clock::monotonic();
        let options = DrainOptions {
            deadline: request.deadline_ms.map(Duration::from_millis),
            max_parallel: request.max_parallel,
            force: request.force,
        };
        let takes_turn = request.reboot;
        let change =
            if takes_turn { NodeChange::DrainForReboot(options) } else { NodeChange::Drain(options) };
        let command = Command::ChangeNode { node, change };
        let reply = self.submit(context, convert::request_id(request.request), command).await?;
        if takes_turn && is_waiting_to_reboot(&self.state(), node) {
            let summary = format!("{} waits for its turn to reboot", request.node);
            let revision = reply.revision.0;
            let changes = reply.changed;
            return Ok(v1::PlanReply { revision, changes, summary, ..Default::default() });
        }
        // The drain does not depend on the forecast, which is computed from the previous state while instances are already
        // moving.
        let name = request.node.clone();
        let plan = move |state: &State, now, budget: &Budget<'_>| {
            plans::drain(state, now, &name, options.force, budget)
        };
        let left = context.timeout.saturating_sub(begun.elapsed());
        let preview = self.dry_run_on(context, state, left, plan).await;
        let preview = preview.unwrap_or_else(|error| without_forecast(&request.node, &error));
        Ok(v1::PlanReply { revision: reply.revision.0, changes: reply.changed, ..preview })
    }

    /// Transfers the leadership to another voter.
    pub(crate) async fn transfer_leader(
        &self,
        context: &CallContext,
        request: v1::HandOverRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        self.on_leader(context, CallKind::Write, request, |state, request| async move {
            self.transfer_leader_on_leader(context, &state, &request).await
        })
        .await
    }

    /// Transfers the leadership, and waits until another node has it.
    async fn transfer_leader_on_leader(
        &self,
        context: &CallContext,
        state: &State,
        request: &v1::HandOverRequest,
    ) -> Result<v1::ActReply, ApiError> {
        let wanted = convert::optional_node(state, &request.to)?.map(|node| node.id);
        let me = self.handles.me;
        let revision = state.revision.0;
        if wanted == Some(me) {
            let message = format!("{} is already the leader", self.handles.name);
            return Ok(v1::ActReply { revision, message, ..Default::default() });
        }
        let to = successor(state, &self.handles.raft.successors(), wanted)?;
        let mut leadership = self.handles.raft.leadership();
        match self.handles.raft.transfer_leader(to.0).await {
            Ok(()) => {}
            Err(TransferError::NotLeader { leader }) => {
                return Err(ApiError::NotLeader { me: self.handles.name.to_string(), leader });
            }
            Err(error) => return Err(ApiError::Internal(error.to_string())),
        }
        context.note.set_may_be_applied(true);
        let handed_over = async {
            let mut now = leadership.now();
            while now.leader.is_none_or(|leader| leader == me.0) {
                now = leadership.changed().await?;
            }
            now.leader.map(NodeId)
        };
        match tokio::time::timeout(TRANSFER_TIMEOUT, handed_over).await {
            Ok(Some(leader)) => {
                let message = format!("{} is now the leader", state.name_of(leader));
                let mut reply = v1::ActReply { revision, changed: true, message, ..Default::default() };
                if leader != to {
                    reply.warnings.push(format!(
                        "{} was the transfer target, but did not win the election",
                        state.name_of(to)
                    ));
                }
                Ok(reply)
            }
            Ok(None) => Err(ApiError::Internal("Raft has stopped".to_owned())),
            Err(_) => Err(ApiError::TimedOut(format!("{} to become the leader", state.name_of(to)))),
        }
    }
}

/// Chooses the successor: the requested node if it is eligible, or else the first eligible node that is not being drained.
fn successor(state: &State, ready: &[u64], wanted: Option<NodeId>) -> Result<NodeId, ApiError> {
    if let Some(wanted) = wanted {
        let name = state.name_of(wanted);
        if !state.membership.contains(wanted) {
            return Err(ApiError::NoSuccessor(format!("{name} is not a voter")));
        }
        if !ready.contains(&wanted.0) {
            return Err(ApiError::NoSuccessor(format!("{name} is not responding")));
        }
        return Ok(wanted);
    }
    let best = control_plane::successor(state, ready);
    best.ok_or_else(|| ApiError::NoSuccessor("no other voter is up and not being drained".to_owned()))
}

fn is_waiting_to_reboot(state: &State, node: NodeId) -> bool {
    state.nodes.get(&node).and_then(|node| state.reboot_stage(node, state.now)) == Some(RebootStage::Waiting)
}

fn without_forecast(node: &str, why: &ApiError) -> v1::PlanReply {
    let summary = format!("draining {node}: the plan is not available yet");
    v1::PlanReply { summary, incomplete: why.to_string(), ..Default::default() }
}

#[cfg(test)]
mod tests {
    use muster_core::command::{Command, NodeDescription};
    use muster_core::id::Revision;
    use muster_core::time::Timestamp;

    use super::*;

    #[test]
    fn leadership_goes_to_a_responsive_voter_that_is_not_leaving() {
        let mut state = muster_fixtures::founded(Timestamp(0), NodeDescription::default());
        state.apply_membership(Revision(2), vec![[1, 2, 3].map(NodeId).into()], [].into());
        let next = |state: &State, ready: &[u64], wanted: Option<u64>| {
            successor(state, ready, wanted.map(NodeId)).map(|node| node.0).map_err(|error| error.to_string())
        };
        assert_eq!(next(&state, &[1, 2], None), Ok(1));
        assert_eq!(next(&state, &[1, 2], Some(2)), Ok(2));
        assert!(next(&state, &[1, 2], Some(3)).unwrap_err().contains("is not responding"));
        assert!(next(&state, &[1, 2, 4], Some(4)).unwrap_err().contains("is not a voter"));
        let drain = NodeChange::Drain(DrainOptions { deadline: None, max_parallel: 0, force: false });
        muster_fixtures::write(
            &mut state,
            Timestamp(0),
            Command::ChangeNode { node: NodeId(1), change: drain },
        );
        assert_eq!(next(&state, &[1, 2], None), Ok(2));
        assert!(next(&state, &[1], None).is_err());
    }

    #[test]
    fn a_drain_without_a_forecast_does_not_look_like_one_that_moves_nothing() {
        let reply = without_forecast("n1", &ApiError::Busy);
        assert!(reply.summary.contains("not available yet") && !reply.incomplete.is_empty(), "{reply:?}");
    }
}

//! `/readyz`: reports whether this agent follows a leader or leads a quorum, has caught up with the log, and has no
//! suspended tasks.

use axum::extract::State;
use axum::http::StatusCode;
use muster_core::id::NodeId;
use muster_core::state::State as ClusterState;
use muster_guard::protocol::LeasePhase;

use crate::handles::Handles;
use muster_cluster::lease_voter::Standing;
use muster_cluster::raft::{RaftStatus, Role};

pub(super) async fn ready(State(handles): State<Handles>) -> (StatusCode, String) {
    let is_suspended = handles.agent.guard_view().phase == LeasePhase::Suspended;
    let suspended = is_suspended.then(|| "the exclusive tasks of this node are suspended".to_owned());
    match why_not_ready(&handles).or(suspended) {
        None => (StatusCode::OK, "ready\n".to_owned()),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {why}\n")),
    }
}

/// Returns why this agent's copy of the state may be out of date.
pub(super) fn why_not_ready(handles: &Handles) -> Option<String> {
    let state = handles.published.state.borrow().clone();
    let is_in_touch = *handles.is_in_touch.borrow();
    let voter = *handles.lease_voter.standing().borrow();
    not_ready_reason(&state, &handles.raft.status(), is_in_touch, handles.me, voter)
}

fn not_ready_reason(
    state: &ClusterState,
    raft: &RaftStatus,
    is_in_touch: bool,
    me: NodeId,
    voter: Standing,
) -> Option<String> {
    let Some(node) = state.nodes.get(&me) else {
        return Some("the local state does not contain this node yet".to_owned());
    };
    let in_raft = state.membership.contains(me) || state.standbys.contains(&me);
    if !in_raft {
        // A worker follows by a stream, so its state is only as current as its source.
        return (!is_in_touch)
            .then(|| "this node cannot follow any agent that is in contact with a leader".to_owned());
    }
    if raft.leader.is_none() {
        let why = match raft.role {
            Role::Leader => "this node is the leader, but no quorum has responded recently",
            _ => "there is no leader, or no recent contact with it",
        };
        return Some(why.to_owned());
    }
    if node.boot != Some(voter.boot) {
        // LEASES.md R8: until its VoterUp is applied it acknowledges no heartbeat.
        return Some("the start of this voter is not committed yet, so it grants no leases".to_owned());
    }
    if voter.is_inherited {
        return Some("this agent has not caught up with the leader since its start".to_owned());
    }
    raft.apply_backlog().map(|behind| format!("{behind} log entries are not applied yet"))
}

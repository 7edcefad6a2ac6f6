//! Builds the status of Raft.

use std::collections::BTreeSet;

use muster_core::id::NodeId;
use muster_core::state::{State, features};
use muster_proto::v1;
use muster_view::state::RaftState;

use muster_cluster::raft::{RaftStatus, Role};

/// This node's view of Raft.
pub(crate) fn raft_view(state: &State, status: &RaftStatus, me: NodeId) -> v1::RaftView {
    let index = |at: Option<muster_cluster::raft::Position>| at.map_or(0, |at| at.index);
    let voters: BTreeSet<u64> = status.voters.iter().flatten().copied().collect();
    let members = status.peers.iter().map(|(id, peer)| v1::RaftMemberView {
        name: peer.name.clone(),
        id: *id,
        voter: voters.contains(id),
        addresses: peer.addresses.clone(),
        matched_index: matched(status, *id),
    });
    let outside = status.role == Role::Learner && !status.peers.contains_key(&me.0);
    v1::RaftView {
        node: state.name_of(me),
        leader: status.leader.map(|id| state.name_of(NodeId(id))).unwrap_or_default(),
        term: status.term,
        last_log_index: status.last_log_index.unwrap_or_default(),
        committed_index: index(status.committed),
        applied_index: state.revision.0,
        snapshot_index: index(status.snapshot),
        members: members.collect(),
        state: if outside { RaftState::Worker } else { state_of(status.role) }.to_string(),
        membership_id: state.membership.id.0,
        joint: status.voters.len() > 1,
        feature_level: features::HIGHEST,
        clock_ms: 0,
        last_log_term: 0,
        cluster_id: state.cluster.as_ref().map(|cluster| cluster.id.to_string()).unwrap_or_default(),
    }
}

fn matched(status: &RaftStatus, id: u64) -> Option<u64> {
    if status.role != Role::Leader {
        return None;
    }
    if id == status.id { status.last_log_index } else { status.matched.get(&id).copied().flatten() }
}

fn state_of(role: Role) -> RaftState {
    match role {
        Role::Learner => RaftState::Learner,
        Role::Follower => RaftState::Follower,
        Role::Candidate => RaftState::Candidate,
        Role::Leader => RaftState::Leader,
        Role::Stopped => RaftState::Stopped,
    }
}

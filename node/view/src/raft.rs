//! Raft status.

use muster_proto::v1 as pb;
use schemars::JsonSchema;
use serde::Serialize;

use crate::some;
use crate::state::{HasState, RaftState};

/// `raft status`: the view of one agent.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Raft {
    /// The responding agent.
    pub node: String,
    /// Its state in Raft.
    pub state: RaftState,
    /// The leader, as known to this agent.
    pub leader: Option<String>,
    /// Raft term.
    pub term: u64,
    /// Index of the agent's last log entry.
    pub last_log_index: u64,
    /// Index of the last entry that the agent knows to be committed.
    pub committed_index: u64,
    /// Index of the last applied entry.
    pub applied_index: u64,
    /// Index of the last entry in the newest snapshot.
    pub snapshot_index: u64,
    /// Index of the entry that created the current membership.
    pub membership_id: u64,
    /// Whether a membership change is in progress (joint consensus).
    pub joint: bool,
    /// Voters and standbys.
    pub members: Vec<Member>,
}

/// A Raft member.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Member {
    /// Node name.
    pub name: String,
    /// Node ID.
    pub id: u64,
    /// True for a voter, false for a standby.
    pub voter: bool,
    /// The addresses at which other members reach it.
    pub addresses: Vec<String>,
    /// Index of its last replicated entry; known only to the leader.
    pub matched_index: Option<u64>,
}

impl From<pb::RaftView> for Raft {
    fn from(wire: pb::RaftView) -> Self {
        let member = |m: pb::RaftMemberView| Member {
            name: m.name,
            id: m.id,
            voter: m.voter,
            addresses: m.addresses,
            matched_index: m.matched_index,
        };
        Self {
            state: wire.state(),
            node: wire.node,
            leader: some(&wire.leader),
            term: wire.term,
            last_log_index: wire.last_log_index,
            committed_index: wire.committed_index,
            applied_index: wire.applied_index,
            snapshot_index: wire.snapshot_index,
            membership_id: wire.membership_id,
            joint: wire.joint,
            members: wire.members.into_iter().map(member).collect(),
        }
    }
}

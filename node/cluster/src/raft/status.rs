//! The status of Raft on this node, in types that are independent of openraft.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_core::id::NodeId;
use openraft::{Instant, RaftMetrics, ServerState};

use super::types::{Peer, TypeConfig, position};
use muster_storage::Position;

/// A member that has responded to the leader within this time is up.
const UP_WITHIN: Duration = Duration::from_secs(1);
/// A member that is at most this many entries behind the leader may become a voter.
const CAUGHT_UP_ENTRIES: u64 = 64;
/// This many entries may be committed but not applied on a node whose state counts as current.
const MAX_UNAPPLIED: u64 = 64;

/// This node's current role in the Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Receives the log, but does not vote.
    Learner,
    Follower,
    Candidate,
    Leader,
    /// Raft has stopped.
    Stopped,
}

impl Role {
    pub(super) fn of(state: ServerState) -> Self {
        match state {
            ServerState::Learner => Self::Learner,
            ServerState::Follower => Self::Follower,
            ServerState::Candidate => Self::Candidate,
            ServerState::Leader => Self::Leader,
            ServerState::Shutdown => Self::Stopped,
        }
    }
}

/// The leadership, as known to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    pub term: u64,
    /// The leader, when one is known.
    pub leader: Option<u64>,
    /// This node's role.
    pub role: Role,
}

/// A snapshot of Raft's state on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftStatus {
    /// This node.
    pub id: u64,
    pub term: u64,
    /// This node's role.
    pub role: Role,
    /// The leader, if it is known and has been heard from recently. The leader itself reports this only while a quorum responds.
    pub leader: Option<u64>,
    /// The last entry of this node's log.
    pub last_log_index: Option<u64>,
    /// The last entry that this node knows to be committed.
    pub committed: Option<Position>,
    /// The last entry that this node has applied.
    pub applied: Option<Position>,
    /// The newest snapshot.
    pub snapshot: Option<Position>,
    /// The last entry that was purged from the log.
    pub purged: Option<Position>,
    /// The membership entry that is in force; it may not be committed yet.
    pub membership_at: Option<Position>,
    /// Whether that entry is known to be committed.
    pub membership_committed: bool,
    /// The voters: one set, or two during a joint change.
    pub voters: Vec<BTreeSet<u64>>,
    /// The members without a vote.
    pub learners: BTreeSet<u64>,
    /// All members with their addresses.
    pub peers: BTreeMap<u64, Peer>,
    /// On the leader: how long ago a quorum last responded.
    pub since_quorum_ack: Option<Duration>,
    /// On the leader: the last entry known to be on each follower's disk.
    pub matched: BTreeMap<u64, Option<u64>>,
    /// On the leader: how long ago each follower last responded; `None` if it never has.
    pub since_ack: BTreeMap<u64, Option<Duration>>,
    /// Bytes that were cut off the log's end at start, because a crash had left them half-written.
    pub torn_tail_bytes: u64,
    /// The size of the log on the disk.
    pub log_bytes: u64,
    /// Why Raft has stopped, if it has.
    pub stopped: Option<String>,
}

impl RaftStatus {
    /// The number of committed entries that are not applied yet, if there are too many for the state to count as current.
    #[must_use]
    pub fn apply_backlog(&self) -> Option<u64> {
        let [committed, applied] = [self.committed, self.applied].map(|at| at.map_or(0, |at| at.index));
        Some(committed.saturating_sub(applied)).filter(|count| *count > MAX_UNAPPLIED)
    }

    /// On the leader: the members that are up, including itself.
    #[must_use]
    pub fn up(&self) -> BTreeSet<NodeId> {
        let is_up = |id: &u64| *id == self.id || self.has_answered(*id, UP_WITHIN);
        self.peers.keys().copied().filter(is_up).map(NodeId).collect()
    }

    /// On the leader: the members that are up and whose logs are nearly as long as its own.
    #[must_use]
    pub fn caught_up(&self) -> BTreeSet<NodeId> {
        let last = self.last_log_index.unwrap_or_default();
        let matched = |id: &NodeId| self.matched.get(&id.0).copied().flatten();
        self.up()
            .into_iter()
            .filter(|id| matched(id).is_some_and(|m| m + CAUGHT_UP_ENTRIES >= last))
            .collect()
    }

    /// On the leader: whether another node has responded within the given time.
    pub(super) fn has_answered(&self, id: u64, within: Duration) -> bool {
        self.since_ack.get(&id).copied().flatten().is_some_and(|age| age <= within)
    }

    /// Whether this node is a quorum by itself.
    pub(super) fn is_only_voter(&self) -> bool {
        self.voters == [BTreeSet::from([self.id])]
    }

    pub(super) fn of(metrics: &RaftMetrics<TypeConfig>, torn_tail_bytes: u64, log_bytes: u64) -> Self {
        let membership = metrics.membership_config.membership();
        let replication = metrics.replication.iter().flatten();
        let heartbeats = metrics.heartbeat.iter().flatten();
        Self {
            id: metrics.id,
            term: metrics.current_term,
            role: Role::of(metrics.state),
            leader: metrics.current_leader,
            last_log_index: metrics.last_log_index,
            committed: metrics.local_committed.as_ref().map(position),
            applied: metrics.last_applied.as_ref().map(position),
            snapshot: metrics.snapshot.as_ref().map(position),
            purged: metrics.purged.as_ref().map(position),
            membership_at: metrics.membership_config.log_id().as_ref().map(position),
            membership_committed: metrics.membership_config == metrics.committed_membership_config,
            voters: membership.get_joint_config().clone(),
            learners: membership.non_write_voter_ids().collect(),
            peers: membership.nodes().map(|(id, peer)| (*id, peer.clone())).collect(),
            since_quorum_ack: metrics.last_quorum_acked.map(|at| at.elapsed()),
            matched: replication.map(|(id, at)| (*id, at.as_ref().map(|at| at.index()))).collect(),
            since_ack: heartbeats.map(|(id, at)| (*id, at.map(|at| at.elapsed()))).collect(),
            torn_tail_bytes,
            log_bytes,
            stopped: metrics.running_state.as_ref().err().map(ToString::to_string),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Node 1 leads five voters and a standby.
    pub fn leading() -> RaftStatus {
        let ms = |ms| Some(Duration::from_millis(ms));
        RaftStatus {
            id: 1,
            term: 1,
            role: Role::Leader,
            leader: Some(1),
            last_log_index: Some(9),
            committed: None,
            applied: None,
            snapshot: None,
            purged: None,
            membership_at: None,
            membership_committed: true,
            voters: vec![BTreeSet::from([1, 2, 3, 4, 5])],
            learners: BTreeSet::from([6]),
            peers: (1..=6).map(|id| (id, Peer::default())).collect(),
            since_quorum_ack: None,
            matched: BTreeMap::from([(2, Some(7)), (3, Some(9)), (4, Some(9)), (6, Some(9))]),
            since_ack: BTreeMap::from([(2, ms(200)), (3, ms(5)), (4, ms(201)), (5, None), (6, ms(1))]),
            torn_tail_bytes: 0,
            log_bytes: 0,
            stopped: None,
        }
    }

    #[test]
    fn responsive_member_is_up_but_not_necessarily_caught_up() {
        let ids = |ids: &[u64]| -> BTreeSet<NodeId> { ids.iter().copied().map(NodeId).collect() };
        let mut status = leading();
        status.since_ack.insert(2, Some(UP_WITHIN * 2));
        assert_eq!(status.up(), ids(&[1, 3, 4, 6]));
        assert_eq!(status.caught_up(), ids(&[3, 4, 6]));
        status.last_log_index = Some(9 + CAUGHT_UP_ENTRIES + 1);
        assert_eq!(status.caught_up(), ids(&[]));
    }
}

//! Changes the Raft membership one step at a time until it matches the operator's settings (LEASES.md R14).
//!
//! ```text
//!   1 voter ─ a second node joins ─▶ 1 voter + 1 standby ─ a third joins ─▶ 3 voters at once
//!   a voter is lost for a while ─▶ another node becomes a standby, catches up, and takes its vote
//!   voters = 3 ─▶ 5 ─▶ 3: two voters are added or removed in each step
//! ```

mod choice;
mod redundancy;

use std::collections::BTreeSet;
use std::time::Duration;

use self::choice::Choice;
pub(crate) use self::choice::zone_of;
pub use self::redundancy::{Redundancy, has_quorum_after_election, is_link_slow, redundancy};
use crate::command::Role;
use crate::id::{NodeId, SlotId};
use crate::lease::membership::majority_of;
use crate::spec::OnQuorumLoss;
use crate::state::State;
use crate::state::service::Service;
use crate::state::slot::Slot;
use crate::state::voting::Pin;
use crate::time::Timestamp;

/// A voter that has been lost for this long is replaced by another node, if there is one.
pub const REPLACE_VOTER_AFTER: Duration = Duration::from_secs(30);

/// The leader's knowledge besides the replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// The leader itself.
    pub leader: Option<NodeId>,
    /// The Raft members that responded recently.
    pub reachable: BTreeSet<NodeId>,
    /// Those of them whose log is nearly as long as the leader's.
    pub caught_up: BTreeSet<NodeId>,
    /// Members whose name or addresses in Raft no longer match the replicated state.
    pub outdated: BTreeSet<NodeId>,
    /// Whether no session is overdue: each membership change restarts all ages.
    pub sessions_in_time: bool,
    /// Whether the guard of every open session has adopted the current membership.
    pub guards_adopted: bool,
    /// The duration of a recent commit, if one was measured.
    pub commit_time: Option<Duration>,
    /// The leader's wall clock.
    pub now: Timestamp,
}

/// One step of the membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// A node starts replicating the log, without a vote.
    AddStandby(NodeId),
    /// A standby or a former voter leaves Raft.
    RemoveStandby(NodeId),
    /// The voters from now on; the change is joint in between. Outgoing voters become standbys.
    SetVoters(BTreeSet<NodeId>),
    /// A member's name or addresses changed.
    UpdatePeer(NodeId),
}

/// A reason why no step may be taken now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// Each step restarts all lease ages, which would delay a failover.
    OverdueSession,
    /// Each step would make the voters wait for the whole pause again.
    Paused,
    /// Like [`Self::Paused`], for a longer lease that a guard may still hold.
    UnsettledSession,
    /// A guard still needs the previous voters to vouch for the current ones.
    GuardBehind,
    /// Voters acknowledge no heartbeat until the step is committed (R2b), so leases could expire.
    SlowCommits,
}

impl Obstacle {
    /// A human-readable description.
    #[must_use]
    pub fn describe(self) -> &'static str {
        match self {
            Self::OverdueSession => "a node's heartbeats are overdue",
            Self::Paused => "the cluster is paused",
            Self::UnsettledSession => {
                "a node has not confirmed its shorter lease; 'musterctl check' names it"
            }
            Self::GuardBehind => "a node has not adopted the current voters",
            Self::SlowCommits => {
                "commits take more than a quarter of the lease; check the disks and links of the voters"
            }
        }
    }
}

/// The reason why the membership must not change now, if there is one.
#[must_use]
pub fn obstacle(state: &State, facts: &Facts) -> Option<Obstacle> {
    if state.pause.is_some() {
        return Some(Obstacle::Paused);
    }
    if !facts.sessions_in_time {
        return Some(Obstacle::OverdueSession);
    }
    if !state.sessions.values().all(|session| session.current_terms().is_settled()) {
        return Some(Obstacle::UnsettledSession);
    }
    if !facts.guards_adopted {
        return Some(Obstacle::GuardBehind);
    }
    if facts.commit_time.is_some_and(|time| is_commit_too_slow(state, time)) {
        return Some(Obstacle::SlowCommits);
    }
    None
}

/// Whether a change of the membership could stop a service while commits take this long.
#[must_use]
pub fn is_commit_too_slow(state: &State, time: Duration) -> bool {
    let Some(cluster) = &state.cluster else { return false };
    if time < cluster.timing.ttl() / 4 {
        return false;
    }

    let stops_with_lease = |service: &Service| {
        service.spec.mode.needs_lease() || service.spec.on_quorum_loss == OnQuorumLoss::Stop
    };
    let is_at_risk = |(id, slot): (&SlotId, &Slot)| {
        !slot.placements.is_empty()
            && state.services.get(&id.service).is_some_and(|service| stops_with_lease(service))
    };
    state.slots.iter().any(is_at_risk)
}

/// The next step; `None` if the membership is in its desired state or has to wait.
#[must_use]
pub fn next_change(state: &State, facts: &Facts) -> Option<MembershipChange> {
    state.cluster.as_ref()?;

    // A leader that was lost during a change leaves a joint membership, which is completed first.
    if state.membership.is_joint() {
        if !facts.sessions_in_time {
            return None;
        }
        return state.membership.configs.last().cloned().map(MembershipChange::SetVoters);
    }
    if obstacle(state, facts).is_some() {
        return None;
    }

    if let Some(&outdated) = facts.outdated.iter().find(|id| state.is_in_raft(**id)) {
        return Some(MembershipChange::UpdatePeer(outdated));
    }

    let choice = Choice::new(state, facts);
    if let Some(voters) = choice.next_voters() {
        return Some(MembershipChange::SetVoters(voters));
    }
    if let Some(node) = choice.missing_standby() {
        return Some(MembershipChange::AddStandby(node));
    }
    choice.needless_standby().map(MembershipChange::RemoveStandby)
}

/// The next step towards removing `node` from Raft, so that it can be removed from the cluster. `None` if it is not a member, or
/// if the step has to wait or is unsafe.
#[must_use]
pub fn removal_step(state: &State, facts: &Facts, node: NodeId) -> Option<MembershipChange> {
    if obstacle(state, facts).is_some() || state.membership.is_joint() {
        return None;
    }

    if state.membership.contains(node) {
        return Choice::new(state, facts).voters_without(node).map(MembershipChange::SetVoters);
    }
    state.standbys.contains(&node).then_some(MembershipChange::RemoveStandby(node))
}

/// Whether the voters may change to `new` in one step.
#[must_use]
pub fn is_safe_step(state: &State, facts: &Facts, new: &BTreeSet<NodeId>) -> bool {
    let old = state.membership.voters();

    // R14: a step adds or removes at most two voters, or swaps one.
    let added = new.difference(&old).count();
    let removed = old.difference(new).count();
    if !matches!((added, removed), (0, 1 | 2) | (1 | 2, 0) | (1, 1)) {
        return false;
    }

    // A guard adopts a list only if a majority of its old list vouches for it (R3).
    is_majority(&old, |id| facts.reachable.contains(&id))
        && is_majority(new, |id| facts.reachable.contains(&id))
        && is_majority(new, |id| state.holds_secret_keys(id))
}

/// Whether `has` is true for a majority of these voters.
fn is_majority(voters: &BTreeSet<NodeId>, has: impl Fn(NodeId) -> bool) -> bool {
    voters.iter().filter(|id| has(**id)).count() >= majority_of(voters.len())
}

/// Whether a leader should transfer leadership to another voter: it is drained, has lost its vote, or is a witness, whose link
/// may be slow.
#[must_use]
pub fn should_hand_over(state: &State, leader: NodeId) -> bool {
    let has_no_vote = !state.membership.configs.is_empty() && !state.membership.contains(leader);
    has_no_vote
        || state.nodes.get(&leader).is_some_and(|node| node.drain.is_some() || node.role == Role::Witness)
}

/// Chooses the next leader among the voters that are `ready`, best first. A drained node is never chosen; a witness or a
/// demoted node only if there is no other.
#[must_use]
pub fn successor(state: &State, ready: &[u64]) -> Option<NodeId> {
    let stays = |id: &NodeId| state.nodes.get(id).is_none_or(|node| node.drain.is_none());
    let is_last_resort =
        |id: &NodeId| should_hand_over(state, *id) || state.voting.pins.get(id) == Some(&Pin::NonVoter);
    ready.iter().copied().map(NodeId).filter(stays).min_by_key(is_last_resort)
}

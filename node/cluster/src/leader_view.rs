//! The current leader, to the extent that this node can rely on it for routing calls.
//!
//! Only Raft members are notified of the leader. A node that was removed from Raft is not notified of its removal
//! either, and Raft keeps reporting the last leader it heard from. Trusting that report would treat every later leader
//! as deposed. A node outside Raft gets a hint instead, from the agent whose log it follows.
//!
//! A member can also lose contact permanently, when the leader keeps calling an address that the member no longer has.
//! The member must then find the leader itself; otherwise no node would ever learn its new address.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use muster_core::id::NodeId;
use muster_core::state::State;
use tokio::sync::watch;

use crate::raft::RaftHandle;

/// The number of attempts for which a member without a leader waits for a new one before it tries the other members. The first of
/// them may be the previous leader, which no longer responds.
const PATIENT_TURNS: usize = 8;
/// How often a call in progress checks whether contact with a leader has resumed.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// A node's view of the leadership.
#[derive(Clone)]
pub struct LeaderView {
    me: NodeId,
    raft: RaftHandle,
    state: watch::Receiver<Arc<State>>,
    /// The leader according to the agent whose log this node follows.
    hint: Arc<Mutex<Option<NodeId>>>,
}

impl LeaderView {
    /// Creates a view that is based on this node's Raft and its copy of the state.
    #[must_use]
    pub fn new(me: NodeId, raft: RaftHandle, state: watch::Receiver<Arc<State>>) -> Self {
        Self { me, raft, state, hint: Arc::default() }
    }

    /// Records the leader that the followed agent names; `None` if it names none, or no agent is followed.
    pub(crate) fn set_hint(&self, leader: Option<NodeId>) {
        *self.hint.lock().unwrap_or_else(PoisonError::into_inner) = leader.filter(|id| *id != self.me);
    }

    /// The probable leader, on a node outside Raft.
    pub(crate) fn hint(&self) -> Option<NodeId> {
        *self.hint.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The leader; none on a node outside Raft.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        let leader = NodeId(self.raft.leader()?);
        if self.is_raft_member() { Some(leader) } else { None }
    }

    /// The target of attempt number `turn` (from 0) of a call to the leader: the leader if it is known, or `None` while an
    /// election may be in progress. A node without contact to a leader tries the members in turn, because any of them may be the
    /// leader by now.
    #[must_use]
    pub fn forward_target(&self, turn: usize) -> Option<NodeId> {
        let leader = self.leader();
        let has_contact = self.raft.has_leader_contact();
        if leader.is_some() && (turn == 0 || leader == Some(self.me) || has_contact) {
            return leader;
        }
        let state = self.state.borrow();
        if leader.is_none() && awaits_election(&state, self.me, has_contact, turn) {
            return None;
        }
        guess(&state, self.me, self.hint(), turn).or(leader)
    }

    /// Waits until a node other than `asked` is known to be the leader. Never returns on a node outside Raft, or once Raft has
    /// stopped. The leader that Raft names is ignored while this node has no contact.
    pub async fn deposed(&self, asked: NodeId) {
        let mut leadership = self.raft.leadership();
        loop {
            let is_another = leadership.now().leader.is_some_and(|leader| leader != asked.0);
            if is_another && self.is_raft_member() && self.is_in_touch() {
                return;
            }
            // Renewed contact with a leader is not reported as a leadership change, so poll for it.
            if let Ok(None) = tokio::time::timeout(LOOK_EVERY, leadership.changed()).await {
                std::future::pending::<()>().await;
            }
        }
    }

    fn is_in_touch(&self) -> bool {
        self.raft.leader() == Some(self.me.0) || self.raft.has_leader_contact()
    }

    fn is_raft_member(&self) -> bool {
        let state = self.state.borrow();
        // The first node of a cluster is the leader before its state has any members.
        state.is_in_raft(self.me) || state.membership.configs.is_empty()
    }
}

/// Whether a member without a leader can expect a new one soon. `had_contact`: it had contact with a leader very recently.
fn awaits_election(state: &State, me: NodeId, had_contact: bool, turn: usize) -> bool {
    state.is_in_raft(me) && (had_contact || turn < PATIENT_TURNS)
}

/// The hinted leader gets every other turn, beginning with the first. A call to a failed member would wait for its timeout.
fn guess(state: &State, me: NodeId, hint: Option<NodeId>, turn: usize) -> Option<NodeId> {
    match hint {
        Some(leader) if turn.is_multiple_of(2) => Some(leader),
        Some(_) => one_of_the_others(state, me, turn / 2),
        None => one_of_the_others(state, me, turn),
    }
}

/// Selects a different member on each turn.
fn one_of_the_others(state: &State, me: NodeId, turn: usize) -> Option<NodeId> {
    let others = state.members_besides(me);
    others.get(turn % others.len().max(1)).copied()
}

#[cfg(test)]
mod tests {
    use muster_core::id::MembershipId;
    use muster_core::lease::membership::Membership;

    use super::*;

    #[test]
    fn other_members_are_tried_round_robin() {
        let membership = Membership::uniform(MembershipId(1), [1, 2, 3].map(NodeId));
        let state = State { membership, standbys: vec![NodeId(4)].into(), ..State::default() };
        let asked = |me, turns: usize| -> Vec<u64> {
            (0..turns).filter_map(|turn| one_of_the_others(&state, NodeId(me), turn)).map(|id| id.0).collect()
        };
        assert_eq!(asked(2, 4), [1, 3, 4, 1]);
        assert_eq!(asked(9, 5), [1, 2, 3, 4, 1]);
        assert_eq!(one_of_the_others(&State::default(), NodeId(1), 0), None);
    }

    #[test]
    fn the_hinted_leader_is_asked_first_and_a_wrong_hint_excludes_no_member() {
        let membership = Membership::uniform(MembershipId(1), [1, 2, 3, 4].map(NodeId));
        let state = State { membership, ..State::default() };
        let asked = |hint: Option<u64>| -> Vec<u64> {
            (0..8)
                .filter_map(|turn| guess(&state, NodeId(9), hint.map(NodeId), turn))
                .map(|id| id.0)
                .collect()
        };
        assert_eq!(asked(Some(3)), [3, 1, 3, 2, 3, 3, 3, 4]);
        assert_eq!(asked(None), [1, 2, 3, 4, 1, 2, 3, 4]);
    }

    #[test]
    fn requests_are_not_forwarded_during_an_election() {
        let membership = Membership::uniform(MembershipId(1), [1, 2, 3].map(NodeId));
        let state = State { membership, ..State::default() };
        let awaits = |me, had_contact, turn| awaits_election(&state, NodeId(me), had_contact, turn);
        assert_eq!(
            [0, PATIENT_TURNS - 1, PATIENT_TURNS].map(|turn| awaits(2, false, turn)),
            [true, true, false]
        );
        assert!(awaits(2, true, PATIENT_TURNS), "the last one was heard a moment ago");
        assert!(!awaits(9, false, 0), "a node outside Raft is told of none");
    }
}

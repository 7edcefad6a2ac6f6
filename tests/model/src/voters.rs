//! A sequence of voter changes (R14): the guard can always adopt the current list, and the secrets stay readable.
//!
//! The model has no time; [`crate::membership`] checks leases during a change. Memberships are numbered in log order: even
//! numbers are the configured lists, and odd numbers are the joint memberships between them. A failed host loses its disk and
//! never returns. A step checks its conditions and is committed in one action.

use stateright::{Model, Property};

use crate::hosts::{has_majority, members, only};
use crate::{Violation, Weakened};

/// One configuration of the model.
#[derive(Clone, Debug)]
pub struct Voters {
    /// The successive sets of voters, one bit per host.
    pub lists: &'static [u8],
    /// How many hosts may fail.
    pub failures: u32,
    /// Whether a new encryption key for the secrets is distributed at the same time.
    pub new_key: bool,
    /// The rule that is missing.
    pub weakened: Option<Weakened>,
}

/// The state of the cluster and of one guard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    /// The newest committed membership.
    committed: u8,
    /// The membership whose list the guard holds.
    held: u8,
    /// The membership that the leader last saw in the guard's heartbeats.
    reported: u8,
    failed: u8,
    removed: u8,
    /// The hosts that have stored the new key.
    key_holders: u8,
    /// The secrets are encrypted with the new key.
    key_in_use: bool,
}

impl State {
    fn up(&self) -> u8 {
        !(self.failed | self.removed)
    }
}

/// A transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The host fails.
    Fail(u8),
    /// The next joint membership is committed.
    BeginStep,
    /// The joint membership is left.
    FinishStep,
    /// The former voter is removed from the cluster.
    Remove(u8),
    /// The guard adopts the list of this membership (R3).
    Adopt(u8),
    /// The leader learns which list the guard holds.
    Report,
    /// The host stores the new key.
    StoreKey(u8),
    /// The secrets are encrypted with the new key.
    UseKey,
}

impl Voters {
    fn lacks(&self, rule: Weakened) -> bool {
        self.weakened == Some(rule)
    }

    /// The two voter sets of a membership. They are equal unless it is joint.
    fn halves(&self, membership: u8) -> [u8; 2] {
        [membership / 2, membership.div_ceil(2)].map(|list| self.lists[usize::from(list)])
    }

    fn is_quorum(&self, set: u8, membership: u8) -> bool {
        self.halves(membership).iter().all(|voters| has_majority(set, *voters))
    }

    /// The hosts that vote in this list or a later one.
    fn voters_from(&self, list: u8) -> u8 {
        self.lists[usize::from(list)..].iter().fold(0, |all, voters| all | voters)
    }

    fn is_last(&self, membership: u8) -> bool {
        usize::from(membership / 2) + 1 == self.lists.len()
    }

    /// R3: whether a majority of the guard's list can name this membership or a later one.
    fn may_adopt(&self, state: &State, membership: u8) -> bool {
        let answering = if self.lacks(Weakened::OutgoingVotersAreSilent) {
            (membership..=state.committed)
                .flat_map(|later| self.halves(later))
                .fold(0, |all, half| all | half)
        } else {
            u8::MAX
        };
        self.is_quorum(answering & state.up(), state.held)
    }

    fn may_begin_step(&self, state: &State) -> bool {
        if self.is_last(state.committed) {
            return false;
        }
        let joint = state.committed + 1;
        let [old, new] = self.halves(joint);
        let adopted = state.reported == state.committed || self.lacks(Weakened::StepsFollowAtOnce);
        let keys = !state.key_in_use
            || has_majority(state.key_holders, new)
            || self.lacks(Weakened::StepIgnoresKeys);
        let kept = has_majority(new, old) || !self.lacks(Weakened::OutgoingVotersAreSilent);
        self.is_quorum(state.up(), joint) && adopted && keys && kept
    }

    /// While majorities of the old and the new voters of the latest step are alive, the guard can get the current list.
    fn guard_can_renew(&self, state: &State) -> bool {
        state.held == state.committed
            || !self.is_quorum(!state.failed, (state.committed - 1) | 1)
            || self.may_adopt(state, state.committed)
    }

    /// While a majority of the voters is alive, a member has the key.
    fn key_survives(&self, state: &State) -> bool {
        !state.key_in_use
            || !self.is_quorum(state.up(), state.committed)
            || state.key_holders & state.up() != 0
    }
}

impl Model for Voters {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let up = self.voters_from(0) & state.up();
        if state.failed.count_ones() < self.failures {
            actions.extend(members(up).map(Action::Fail));
        }
        let newer = state.held + 1..=state.committed;
        actions.extend(newer.filter(|membership| self.may_adopt(state, *membership)).map(Action::Adopt));
        actions.push(Action::Report);
        if !self.is_quorum(up, state.committed) {
            return;
        }
        if state.committed % 2 == 1 {
            actions.push(Action::FinishStep);
        } else {
            if self.may_begin_step(state) {
                actions.push(Action::BeginStep);
            }
            if state.reported == state.committed || self.lacks(Weakened::OutgoingVoterRemovedAtOnce) {
                actions.extend(members(up & !self.voters_from(state.committed / 2)).map(Action::Remove));
            }
        }
        if self.new_key && (state.key_holders == 0 || state.key_holders & up != 0) {
            actions.extend(members(up & !state.key_holders).map(Action::StoreKey));
        }
        if self.is_quorum(state.key_holders, state.committed) {
            actions.push(Action::UseKey);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        match action {
            Action::Fail(host) => next.failed |= only(host),
            Action::BeginStep | Action::FinishStep => next.committed += 1,
            Action::Remove(host) => next.removed |= only(host),
            Action::Adopt(membership) => next.held = membership,
            Action::Report => next.reported = next.held,
            Action::StoreKey(host) => next.key_holders |= only(host),
            Action::UseKey => next.key_in_use = true,
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(Violation::LapseWithMajority.name(), Self::guard_can_renew),
            Property::always(Violation::SecretsLost.name(), Self::key_survives),
            Property::sometimes("all steps complete despite a failure", |model: &Self, state: &State| {
                let done = model.is_last(state.reported) && state.removed != 0;
                done && state.failed != 0 && state.key_in_use == model.new_key
            }),
        ]
    }
}

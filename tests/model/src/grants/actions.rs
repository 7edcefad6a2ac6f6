//! The transitions of the model and their conditions.

use stateright::{Model, Property};

use super::{Entry, Grants, MAX_EPOCHS, State, Voter};
use crate::{Violation, Weakened};

/// A transition. Voters are numbered in their sorted order, which may change with each transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Time passes.
    Tick,
    /// A timing change, a pause or a resume is committed.
    RaiseEpoch,
    /// `Settled` is committed for this epoch and takes effect.
    Settle(u8),
    /// The voter applies its next entry.
    Apply(usize),
    /// The voter acks a new heartbeat.
    Ack { voter: usize, grant: u8 },
    /// The voter acks a heartbeat, possibly delayed, of a guard without epochs.
    AckOldGuard(usize),
    /// The voter answers a duplicate of its last heartbeat, or a late heartbeat that was sent just before it.
    AckDuplicate(usize),
    /// The voter restarts from a snapshot of this many entries, replays the log and applies its VoterUp.
    Restart { voter: usize, snapshot: u8 },
    /// The guard receives its first ack of this epoch, from any voter.
    Adopt(u8),
    /// The guard receives the best outstanding ack of each voter.
    Renew,
    /// The guard hands over to a version with epochs.
    Upgrade,
    /// The guard hands over to a version without epochs.
    Downgrade,
}

impl<const N: usize> Model for Grants<N> {
    type State = State<N>;
    type Action = Action;

    fn init_states(&self) -> Vec<State<N>> {
        let ttl = self.limit(0);
        vec![State {
            log: [None; 2 * MAX_EPOCHS],
            voters: [Voter { wait: ttl, ..Voter::default() }; N],
            knows_epochs: !self.old_guard,
            held: 0,
            named: 1,
            smallest: ttl,
            deadline: ttl,
        }]
    }

    fn actions(&self, state: &State<N>, actions: &mut Vec<Action>) {
        // A lease that is not renewed at its deadline has lapsed for good, and nothing more needs to be checked.
        if state.deadline > 0 {
            actions.push(Action::Tick);
        }
        self.log_actions(state, actions);
        for voter in 0..N {
            self.voter_actions(state, voter, actions);
        }
        actions.push(Action::Renew);
        if state.knows_epochs {
            let current = self.timing(state, state.log_length()).epoch;
            actions.extend((state.held + 1..=current).map(Action::Adopt));
            if self.lacks(Weakened::HandoverToAGuardWithoutEpochs) {
                actions.push(Action::Downgrade);
            }
        } else {
            actions.push(Action::Upgrade);
        }
    }

    fn next_state(&self, state: &State<N>, action: Action) -> Option<State<N>> {
        let mut next = *state;
        let length = state.log_length();
        match action {
            Action::Tick => Self::tick(&mut next),
            Action::RaiseEpoch => {
                next.log[usize::from(length)] = Some(Entry::Epoch(self.timing(state, length).epoch + 1));
            }
            Action::Settle(epoch) => next.log[usize::from(length)] = Some(Entry::Settled(epoch)),
            Action::Apply(voter) => self.apply(&mut next, voter),
            Action::Ack { voter, grant } => self.ack(&mut next, voter, grant),
            Action::AckOldGuard(voter) => self.ack_old_guard(&mut next, voter),
            Action::AckDuplicate(voter) => self.ack_duplicate(&mut next, voter)?,
            Action::Restart { voter, snapshot } => self.restart(&mut next, voter, snapshot),
            Action::Adopt(epoch) => self.adopt(&mut next, epoch),
            Action::Renew => self.renew(&mut next),
            Action::Upgrade => next.knows_epochs = true,
            Action::Downgrade => Self::downgrade(&mut next),
        }
        Some(Self::normalized(next))
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(Violation::TwoHolders.name(), |_: &Self, state: &State<N>| {
                state.deadline == 0 || state.voters.iter().all(|voter| voter.wait > 0)
            }),
            Property::sometimes("the longest lease under a later epoch", |model: &Self, state: &State<N>| {
                state.held > 0 && state.deadline == model.longest()
            }),
            Property::sometimes("the bound falls", |model: &Self, state: &State<N>| {
                let settled = state.log.iter().any(|entry| matches!(entry, Some(Entry::Settled(_))));
                settled && model.timing(state, state.voters[0].applied).bound < model.longest()
            }),
            Property::sometimes("the last epoch is adopted", |model: &Self, state: &State<N>| {
                usize::from(state.held) + 1 == model.limits.len()
            }),
        ]
    }
}

impl<const N: usize> Grants<N> {
    fn log_actions(&self, state: &State<N>, actions: &mut Vec<Action>) {
        let timing = self.timing(state, state.log_length());
        if usize::from(timing.epoch) + 1 < self.limits.len() {
            actions.push(Action::RaiseEpoch);
        }
        // Apply rejects any other Settled, so the log omits it.
        let oldest = if self.lacks(Weakened::LateSettledCounts) { 0 } else { timing.epoch };
        let proposed = |epoch: &u8| {
            state.named & (1 << epoch) != 0
                && timing.bound > self.limit(*epoch)
                && !state.log.contains(&Some(Entry::Settled(*epoch)))
        };
        actions.extend((oldest..=timing.epoch).filter(proposed).map(Action::Settle));
    }

    fn voter_actions(&self, state: &State<N>, voter: usize, actions: &mut Vec<Action>) {
        let applied = state.voters[voter].applied;
        if applied < state.log_length() {
            actions.push(Action::Apply(voter));
        }
        if state.knows_epochs {
            let limit = self.limit(self.timing(state, applied).epoch);
            actions.extend((1..=limit).map(|grant| Action::Ack { voter, grant }));
        }
        if self.old_guard {
            actions.push(Action::AckOldGuard(voter));
        }
        if self.duplicates {
            actions.push(Action::AckDuplicate(voter));
        }
        // The snapshot makes no difference if the wait is reset after the replay.
        let oldest = if self.lacks(Weakened::RestartUsesTheSnapshotBound) { 0 } else { applied };
        actions.extend((oldest..=applied).map(|snapshot| Action::Restart { voter, snapshot }));
    }
}

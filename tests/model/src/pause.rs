//! One pause (R16): the voters' wall clocks choose the grants, and only their monotonic clocks decide the wait.
//!
//! Two of three voters are modelled, and the third always promises. Monotonic clocks are exact. [`crate::grants`] covers
//! resumes, repeated pauses, restarts and delayed acks.

use stateright::{Model, Property};

use crate::{Violation, Weakened};

/// The normal lease, in ticks.
const TTL: u8 = 2;
/// The length of the pause, in ticks.
const LENGTH: u8 = 5;

/// One configuration of the model.
#[derive(Clone, Debug)]
pub struct Pause {
    /// Whether wall clocks may step in either direction at any time.
    pub clocks_step: bool,
    /// The rule that is missing.
    pub weakened: Option<Weakened>,
}

/// One voter. Times are ticks that remain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Voter {
    /// It has applied the pause.
    paused: bool,
    /// Until the end of the pause by its wall clock.
    by_wall_clock: u8,
    /// Until `not_before`.
    wait: u8,
    /// Until its last ack is one normal TTL old.
    normal_wait: u8,
    /// Until the end of the grants that the guard has received from it.
    covers: u8,
}

/// The state of one session. The voters are interchangeable and kept sorted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct State {
    voters: [Voter; 2],
    /// Ticks until the end of the pause in true time, once it is committed.
    remaining: Option<u8>,
    /// Ticks until the guard's deadline.
    deadline: u8,
    /// The command has reported that the host is covered.
    reported: bool,
}

/// A transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Time passes.
    Tick,
    /// The pause is committed.
    Commit,
    /// The voter applies it.
    Apply(usize),
    /// The voter's wall clock steps, and shows this many ticks until the end of the pause.
    StepClock { voter: usize, remaining: u8 },
    /// The voter acks a heartbeat, and the guard may receive the ack.
    Ack { voter: usize, received: bool },
    /// The command reports success.
    Report,
}

impl Pause {
    fn lacks(&self, rule: Weakened) -> bool {
        self.weakened == Some(rule)
    }

    fn ack(&self, voter: &mut Voter, received: bool) {
        let grant = match self.weakened {
            _ if !voter.paused => TTL,
            Some(Weakened::OnlyTheControllerPauses) => TTL,
            Some(Weakened::GrantsDoNotCountDown) => LENGTH,
            _ => voter.by_wall_clock.clamp(TTL, LENGTH),
        };
        voter.wait = voter.wait.max(if self.lacks(Weakened::OnlyGuardsPause) { TTL } else { grant });
        voter.normal_wait = TTL;
        if received {
            voter.covers = voter.covers.max(grant);
        }
    }

    fn may_promise(&self, voter: &Voter) -> bool {
        let ended = voter.paused && voter.by_wall_clock == 0 && voter.normal_wait == 0;
        voter.wait == 0 || (ended && self.lacks(Weakened::PromisesByTheWallClock))
    }
}

impl Model for Pause {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let voter = Voter { wait: TTL, normal_wait: TTL, covers: TTL, ..Voter::default() };
        vec![State { voters: [voter; 2], remaining: None, deadline: TTL, reported: false }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.deadline == 0 {
            return;
        }
        actions.push(Action::Tick);
        for voter in 0..state.voters.len() {
            actions.extend([true, false].map(|received| Action::Ack { voter, received }));
            if state.remaining.is_some() {
                actions.push(Action::Apply(voter));
            }
            if self.clocks_step && state.voters[voter].paused {
                actions.extend((0..=LENGTH + 1).map(|remaining| Action::StepClock { voter, remaining }));
            }
        }
        match state.remaining {
            None => actions.push(Action::Commit),
            Some(remaining)
                if state.deadline >= remaining || self.lacks(Weakened::OnlyTheControllerPauses) =>
            {
                actions.push(Action::Report);
            }
            Some(_) => {}
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        match action {
            Action::Tick => {
                next.deadline -= 1;
                next.remaining = next.remaining.map(|ticks| ticks.saturating_sub(1));
                for Voter { by_wall_clock, wait, normal_wait, covers, .. } in &mut next.voters {
                    for ticks in [by_wall_clock, wait, normal_wait, covers] {
                        *ticks = ticks.saturating_sub(1);
                    }
                }
            }
            Action::Commit => next.remaining = Some(LENGTH),
            Action::Apply(voter) => {
                (next.voters[voter].paused, next.voters[voter].by_wall_clock) = (true, state.remaining?);
            }
            Action::StepClock { voter, remaining } => next.voters[voter].by_wall_clock = remaining,
            Action::Ack { voter, received } => {
                self.ack(&mut next.voters[voter], received);
                next.deadline = next.deadline.max(next.voters[0].covers.min(next.voters[1].covers));
            }
            Action::Report => next.reported = true,
        }
        next.voters.sort_unstable();
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(Violation::TwoHolders.name(), |model: &Self, state: &State| {
                state.deadline == 0 || !state.voters.iter().any(|voter| model.may_promise(voter))
            }),
            Property::always(Violation::LapseInPause.name(), |_: &Self, state: &State| {
                !state.reported || state.deadline > 0 || state.remaining == Some(0)
            }),
            Property::always(Violation::PauseOverruns.name(), |model: &Self, state: &State| {
                model.clocks_step
                    || state.remaining != Some(0)
                    || state.voters.iter().all(|voter| voter.wait <= TTL)
            }),
            Property::sometimes("the lease outlasts the TTL without acks", |_: &Self, state: &State| {
                state.reported
                    && state.deadline > 0
                    && state.voters.iter().all(|voter| voter.normal_wait == 0)
            }),
        ]
    }
}

//! Fencing tokens and incarnations across recoveries (R17).
//!
//! A token is a log index. The model assumes that the log grows more slowly than the base, which gains 1,000 per
//! millisecond, and that a recovery takes at least one step of the clock.

use stateright::{Model, Property};

use crate::{Violation, Weakened};

/// The growth of the base per tick, and the most log entries per tick.
const PER_TICK: u8 = 3;
/// The length of a run.
const TICKS: u8 = 4;
/// The most recoveries in a run.
const RECOVERIES: u8 = 2;
/// The constant of [`Weakened::IndexJumpsByAConstant`]. It exceeds the whole log, so that one recovery is safe.
const JUMP: u8 = 20;

/// One configuration of the model.
#[derive(Clone, Debug)]
pub struct Tokens {
    /// Whether the recovering host's clock may be behind. A host that knows the newest index is then reachable.
    pub clock_behind: bool,
    /// The rule that is missing.
    pub weakened: Option<Weakened>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Backup {
    index: u8,
    incarnation: u8,
    stamp: u8,
}

/// The cluster, its backup, and the history that an external store has seen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    now: u8,
    entries_this_tick: u8,
    index: u8,
    incarnation: u8,
    backup: Option<Backup>,
    recoveries: u8,
    /// All tokens and all former incarnations, one bit each.
    tokens: u64,
    former_incarnations: u64,
    went_back: bool,
    repeated: bool,
}

/// A transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Time passes.
    Tick,
    /// A placement is committed, and a store sees its token.
    Issue,
    /// A backup is taken.
    Backup,
    /// The backup is restored on a host whose clock shows this time.
    Recover { clock: u8 },
}

impl Tokens {
    fn lacks(&self, rule: Weakened) -> bool {
        self.weakened == Some(rule)
    }

    /// Returns `None` if the recovery is refused.
    fn recover(&self, state: &mut State, clock: u8) -> Option<()> {
        let backup = state.backup?;
        let base = clock * PER_TICK;
        let compares = self.clock_behind
            && !self.lacks(Weakened::BaseIgnoresReachableHosts)
            && !self.lacks(Weakened::RecoveryClockIsBehind);
        if clock <= backup.stamp || (compares && base <= state.index) {
            return None;
        }
        state.index = match self.weakened {
            Some(Weakened::IndexContinues) => backup.index,
            Some(Weakened::IndexJumpsByAConstant) => backup.index + JUMP,
            _ => base,
        };
        state.former_incarnations |= 1 << state.incarnation;
        state.incarnation =
            if self.lacks(Weakened::IncarnationCountsUp) { backup.incarnation + 1 } else { base };
        state.entries_this_tick = 1;
        state.recoveries += 1;
        Some(())
    }
}

impl Model for Tokens {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State { entries_this_tick: 1, ..State::default() }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.now < TICKS {
            actions.push(Action::Tick);
        }
        if state.entries_this_tick < PER_TICK {
            actions.push(Action::Issue);
        }
        actions.push(Action::Backup);
        if state.entries_this_tick == 0 && state.recoveries < RECOVERIES {
            let earliest = if self.clock_behind { 0 } else { state.now };
            actions.extend((earliest..=state.now).map(|clock| Action::Recover { clock }));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        match action {
            Action::Tick => (next.now, next.entries_this_tick) = (state.now + 1, 0),
            Action::Issue => {
                next.index += 1;
                next.entries_this_tick += 1;
                next.went_back |= state.tokens >> next.index > 1;
                next.repeated |= state.tokens & (1 << next.index) != 0;
                next.tokens |= 1 << next.index;
            }
            Action::Backup => {
                next.backup =
                    Some(Backup { index: state.index, incarnation: state.incarnation, stamp: state.now });
            }
            Action::Recover { clock } => self.recover(&mut next, clock)?,
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(Violation::TokenGoesBack.name(), |_: &Self, state: &State| !state.went_back),
            Property::always(Violation::TokenRepeats.name(), |_: &Self, state: &State| !state.repeated),
            Property::always(Violation::IncarnationRepeats.name(), |_: &Self, state: &State| {
                state.former_incarnations & (1 << state.incarnation) == 0
            }),
            Property::sometimes("a token after restoring one backup twice", |_: &Self, state: &State| {
                let first = state.backup.is_some_and(|backup| backup.incarnation == 0);
                first && state.recoveries == RECOVERIES && state.index > state.incarnation
            }),
        ]
    }
}

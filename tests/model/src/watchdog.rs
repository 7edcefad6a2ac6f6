//! A slot that is fenced by the host's watchdog (R22), with a task that may be impossible to kill.
//!
//! Clocks are exact, and times are ticks that remain. The lease is assumed: the session closes at the deadline or later.
//! The guard checks its deadline and feeds the watchdog in two steps, and may stall between them.

use stateright::{Model, Property};

use crate::{Violation, Weakened};

/// The lease, in ticks.
const TTL: u8 = 2;
/// The timeout T of the device, in ticks.
const TIMEOUT: u8 = 4;
/// The margin that the leader adds to its wait, in ticks.
const MARGIN: u8 = 1;

/// One configuration of the model.
#[derive(Clone, Debug)]
pub struct Watchdog {
    /// Whether the leader waits 2T instead of T. The guard's stalls are then unlimited, otherwise at most the margin.
    pub doubled_wait: bool,
    /// The rule that is missing.
    pub weakened: Option<Weakened>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Guard {
    /// The guard that holds the session.
    Holder,
    Exited,
    Successor,
}

/// The host and the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct State {
    guard: Guard,
    lease: u8,
    /// The task or its clean-up is left on the host.
    task_left: bool,
    /// Ticks until the watchdog resets the host, or `None` if it is not running.
    timer: Option<u8>,
    was_reset: bool,
    /// Ticks since the guard decided to feed, until it does.
    stalled: Option<u8>,
    /// Ticks until the leader frees the slot, once the session is closed.
    wait: Option<u8>,
    freed: bool,
}

/// A transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Time passes.
    Tick,
    /// The lease is renewed.
    Renew,
    /// The guard decides to feed the watchdog.
    Check,
    /// The guard feeds it.
    Feed,
    /// The task is gone and cleaned up.
    CleanUp,
    /// The guard exits or crashes.
    Exit,
    /// A new guard starts.
    StartSuccessor,
    /// The kernel hangs or the VM is paused, and the watchdog stops with it.
    StopWatchdog,
    /// The session is closed, or a new leader starts to count again.
    StartWait,
    /// The leader frees the slot after its wait.
    Free,
    /// `Fenced` frees the slot.
    Fenced,
}

impl Watchdog {
    fn lacks(&self, rule: Weakened) -> bool {
        self.weakened == Some(rule)
    }

    fn may_feed(&self, state: &State) -> bool {
        match state.guard {
            Guard::Holder => {
                state.lease > 0 || !state.task_left || self.lacks(Weakened::LivingGuardAlwaysFeeds)
            }
            Guard::Exited => false,
            Guard::Successor => !state.task_left || self.lacks(Weakened::SuccessorFeedsAtOnce),
        }
    }

    fn wait(&self) -> u8 {
        let recorded = if self.lacks(Weakened::TimeoutNotReadBack) { TIMEOUT / 2 } else { TIMEOUT };
        MARGIN + if self.doubled_wait { 2 * recorded } else { recorded }
    }

    fn tick(state: &mut State) {
        state.lease = state.lease.saturating_sub(1);
        state.wait = state.wait.map(|ticks| ticks.saturating_sub(1));
        state.stalled = state.stalled.map(|ticks| (ticks + 1).min(MARGIN));
        state.timer = state.timer.map(|ticks| ticks - 1);
        if state.timer == Some(0) {
            (state.guard, state.timer, state.stalled) = (Guard::Exited, None, None);
            state.was_reset |= std::mem::take(&mut state.task_left);
        }
    }
}

impl Model for Watchdog {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            guard: Guard::Holder,
            lease: TTL,
            task_left: true,
            timer: Some(TIMEOUT),
            was_reset: false,
            stalled: None,
            wait: None,
            freed: false,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let long_stalls = self.doubled_wait || self.lacks(Weakened::GuardStallsBeforeFeeding);
        let running = state.guard != Guard::Exited && state.stalled.is_none();
        let possible = [
            (Action::Tick, long_stalls || state.stalled != Some(MARGIN)),
            (Action::Renew, running && state.guard == Guard::Holder && state.lease > 0),
            (Action::Check, running && self.may_feed(state)),
            (Action::Feed, state.stalled.is_some()),
            (Action::CleanUp, state.task_left),
            (Action::Exit, state.guard != Guard::Exited),
            (Action::StartSuccessor, state.guard == Guard::Exited),
            (Action::StopWatchdog, self.lacks(Weakened::WatchdogStopsWithTheHost)),
            (Action::StartWait, state.lease == 0),
            (Action::Free, state.wait == Some(0)),
            (Action::Fenced, running && !state.task_left),
        ];
        actions.extend(possible.into_iter().filter_map(|(action, enabled)| enabled.then_some(action)));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        match action {
            Action::Tick => Self::tick(&mut next),
            Action::Renew => next.lease = TTL,
            Action::Check => next.stalled = Some(0),
            Action::Feed => (next.timer, next.stalled) = (Some(TIMEOUT), None),
            Action::CleanUp => next.task_left = false,
            Action::Exit => {
                (next.guard, next.stalled) = (Guard::Exited, None);
                if !state.task_left || self.lacks(Weakened::ExitDisarmsTheWatchdog) {
                    next.timer = None;
                }
            }
            Action::StartSuccessor => next.guard = Guard::Successor,
            Action::StopWatchdog => next.timer = None,
            Action::StartWait => next.wait = Some(self.wait()),
            Action::Free | Action::Fenced => next.freed = true,
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(Violation::TwoHolders.name(), |_: &Self, state: &State| {
                !(state.freed && state.task_left)
            }),
            Property::sometimes("freed after a reset", |_: &Self, state: &State| {
                state.freed && state.was_reset && state.wait == Some(0)
            }),
            Property::sometimes("freed without a reset", |_: &Self, state: &State| {
                state.freed && !state.was_reset
            }),
        ]
    }
}

//! The transitions of the model and their conditions.

use stateright::{Model, Property};

use super::{ATTEMPTS, Attempt, Device, Evidence, Grounds, Guard, SESSIONS, Slot, State};
use crate::{Violation, Weakened};

/// An observation that suggests that the host is down, and can also be made while it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// The host's agent dies, and its connection is reset.
    ResetConnection,
    /// A link to the host goes down.
    DeadLink,
    /// A clone of the host boots, with the node's identity and a copy of its disk.
    CloneBoots,
}

/// A transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The host loses power.
    PowerOff,
    /// The host boots.
    PowerOn,
    /// The host is cut off from the network, or reconnected.
    ToggleNetwork,
    /// The leader makes this observation.
    Observe(Signal),
    /// A new guard locks the node's data directory or a copy of it, and its agent reports that (R26).
    NewGuard { same_kernel: bool, same_inode: bool },
    /// The host opens a session.
    Open,
    /// The slot is assigned to the host's session, and the task starts.
    AssignHere,
    /// The slot is assigned to another host.
    AssignElsewhere,
    /// The lease lapses and the task is killed, possibly with writes pending.
    Lapse { writes_pending: bool },
    /// The pending writes complete.
    Flush,
    /// The guard's `Fenced` is applied.
    Fenced,
    /// Promises close the session (R7).
    CloseByPromises,
    /// The device passes its test, which switches the host off.
    Test,
    /// The device is configured for another plug.
    Reconfigure,
    /// The plug is moved without a change of the configuration.
    MovePlug,
    /// `FenceBegun` is committed for this session, and replaces any standing attempt.
    Begin(u8),
    /// The standing attempt is given up.
    Abandon,
    /// The fence agent acts and reports that the host is off.
    RunAgent,
    /// The leader listens for heartbeats and proposes `FenceConfirmed`.
    Propose,
    /// An administrator proposes `FenceConfirmed`.
    ConfirmManually,
    /// The confirmation of this attempt is applied.
    ApplyConfirmation(usize),
}

impl Model for Evidence {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        self.host_actions(state, actions);
        self.fence_actions(state, actions);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        match action {
            Action::PowerOff => next.power_off(),
            Action::PowerOn => next.guard = Guard::WithoutSession,
            Action::ToggleNetwork => next.network_cut = !state.network_cut,
            Action::Observe(signal) => self.observe(&mut next, signal),
            Action::NewGuard { same_kernel, same_inode } => {
                self.new_guard(&mut next, same_kernel, same_inode)
            }
            Action::Open => {
                next.sessions += 1;
                (next.open, next.guard) = (Some(next.sessions), Guard::Leased(next.sessions));
            }
            Action::AssignHere => (next.slot, next.task_runs) = (Slot::Assigned(state.open?), true),
            Action::AssignElsewhere => next.slot = Slot::Elsewhere,
            Action::Lapse { writes_pending } => next.lapse(writes_pending),
            Action::Flush => next.writes_pending = false,
            Action::Fenced => self.fenced(&mut next),
            Action::CloseByPromises => self.close(&mut next),
            Action::Test => {
                next.power_off();
                next.tested = true;
            }
            Action::Reconfigure => {
                next.wrong_plug = !state.wrong_plug;
                next.tested &= self.lacks(Weakened::TestSurvivesAChange);
            }
            Action::MovePlug => next.wrong_plug = true,
            Action::Begin(session) => {
                next.attempts += 1;
                next.standing = Some(Attempt { session, reported_off: false });
            }
            Action::Abandon => next.standing = None,
            Action::RunAgent => self.run_agent(&mut next)?,
            Action::Propose => next.propose(self.grounds(state)?)?,
            Action::ConfirmManually => next.propose(Grounds::Administrator)?,
            Action::ApplyConfirmation(attempt) => self.confirm(&mut next, attempt)?,
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(Violation::TwoHolders.name(), |_: &Self, state: &State| {
                let writes = state.writes_pending && !state.storage_cut;
                state.slot != Slot::Elsewhere || !(state.task_runs || writes)
            }),
            Property::sometimes("a confirmation releases the slot", |model: &Self, state: &State| {
                let mut next = *state;
                let by_agent =
                    state.confirmations[0].is_some_and(|(_, grounds)| grounds != Grounds::Administrator);
                let applied = by_agent && model.confirm(&mut next, 0).is_some();
                applied && state.slot != Slot::Free && next.slot == Slot::Free
            }),
            Property::sometimes("a confirmation outlives its session", |_: &Self, state: &State| {
                state.slot == Slot::Assigned(2) && matches!(state.confirmations[0], Some((1, _)))
            }),
        ]
    }
}

impl Evidence {
    fn host_actions(&self, state: &State, actions: &mut Vec<Action>) {
        let leased = matches!(state.guard, Guard::Leased(_));
        let open_is_leased = state.open.is_some_and(|session| state.guard == Guard::Leased(session));
        let unfenced = state.standing.is_none() || self.lacks(Weakened::SessionOpensDuringAFence);
        let may_open =
            state.guard != Guard::Off && !leased && state.open.is_none() && state.sessions < SESSIONS;
        let possible = [
            (Action::PowerOff, state.guard != Guard::Off),
            (Action::PowerOn, state.guard == Guard::Off),
            (
                Action::ToggleNetwork,
                self.device != Device::MovedPlug || self.lacks(Weakened::PlugMovedAndHostCutOff),
            ),
            (Action::Open, may_open && unfenced),
            (Action::AssignHere, state.slot == Slot::Free && open_is_leased),
            (Action::AssignElsewhere, state.slot == Slot::Free),
            (Action::Lapse { writes_pending: false }, leased),
            (Action::Lapse { writes_pending: true }, self.held && state.task_runs),
            (Action::Flush, state.writes_pending),
            (Action::Fenced, !state.writes_pending),
            (Action::CloseByPromises, !open_is_leased),
        ];
        actions.extend(possible.into_iter().filter_map(|(action, enabled)| enabled.then_some(action)));
        actions.extend([Signal::ResetConnection, Signal::DeadLink, Signal::CloneBoots].map(Action::Observe));
        for (same_kernel, same_inode) in [(true, true), (true, false), (false, true)] {
            actions.push(Action::NewGuard { same_kernel, same_inode });
        }
    }

    fn fence_actions(&self, state: &State, actions: &mut Vec<Action>) {
        let possible = [
            (Action::Test, !state.wrong_plug),
            (Action::Reconfigure, self.device == Device::MisconfiguredPower),
            (Action::MovePlug, self.device == Device::MovedPlug),
            (Action::Abandon, state.standing.is_some()),
            (Action::RunAgent, state.standing.is_some()),
            (Action::Propose, state.standing.is_some_and(|attempt| attempt.reported_off)),
            (Action::ConfirmManually, state.guard == Guard::Off),
        ];
        actions.extend(possible.into_iter().filter_map(|(action, enabled)| enabled.then_some(action)));
        if state.attempts < ATTEMPTS {
            actions.extend(state.open.map(Action::Begin));
            if let Slot::Waiting(session) = state.slot {
                actions.push(Action::Begin(session));
            }
        }
        actions.extend((0..state.attempts).map(Action::ApplyConfirmation));
    }
}

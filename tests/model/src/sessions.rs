//! Sessions and placements of two hosts, with one exclusive service (R4, R10, R11).
//!
//! The lease is assumed, because the other models prove it: promises close a session only after its guard's lease has expired,
//! and then at any moment. Messages to guards are never lost permanently: they may arrive at any later time, any number of times.

mod actions;
mod moves;

pub use self::actions::Action;

use super::Weakened;

/// The maximum number of placements in a run.
const MOST_PLACEMENTS: usize = 4;

/// One configuration of the model.
#[derive(Clone, Debug)]
pub struct Sessions {
    /// How many sessions may be opened.
    pub sessions: u8,
    /// How many placements may be made, at most [`MOST_PLACEMENTS`].
    pub placements: u8,
    /// The rule that is missing.
    pub weakened: Option<Weakened>,
}

impl Sessions {
    /// The sound protocol with these bounds.
    #[must_use]
    pub fn sound(sessions: u8, placements: u8) -> Self {
        Self { sessions, placements, weakened: None }
    }

    /// This configuration without `rule`.
    #[must_use]
    pub fn without(self, rule: Weakened) -> Self {
        Self { weakened: Some(rule), ..self }
    }

    fn lacks(&self, rule: Weakened) -> bool {
        self.weakened == Some(rule)
    }
}

/// The state of a guard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Guard {
    /// It is requesting a session.
    #[default]
    Asking,
    /// It holds a session, with a valid lease.
    Leased(u8),
    /// Its lease has expired and all tasks are killed. It sends Fenced until the session is closed.
    Fencing(u8),
    Dead,
}

impl Guard {
    /// The session that it holds or fences.
    fn session(self) -> Option<u8> {
        match self {
            Self::Leased(session) | Self::Fencing(session) => Some(session),
            Self::Asking | Self::Dead => None,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Host {
    guard: Guard,
    /// The generation that runs under the guard, or 0 for none.
    runs: u8,
    /// A task is running without a guard.
    orphan: bool,
    /// The highest generation that the guard will never start (R10). Lost when the guard dies.
    revoked: u8,
    /// The last session of a guard on this host, from the token in the run directory.
    token: u8,
    /// The host's open session in the replicated state, or 0 for none.
    open: u8,
}

impl Host {
    fn alive(&self) -> bool {
        self.runs > 0 || self.orphan
    }
}

/// A placement. Its generation is its sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Placement {
    host: u8,
    session: u8,
}

/// The model's state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    hosts: [Host; 2],
    /// All placements so far. Any of them may still be in transit to its guard.
    made: [Placement; MOST_PLACEMENTS],
    placements: u8,
    /// The generation that holds the slot, or 0 if the slot is vacant.
    holder: u8,
    /// Set while the holder is being revoked, with the target host if there is one.
    revoking: Option<Option<u8>>,
    sessions: u8,
    /// Which generations were reported as stopped, one bit each.
    stopped: u8,
    /// Which sessions were reported as fenced, one bit each.
    fenced: u8,
}

impl State {
    /// The placement of a generation.
    fn placement(&self, generation: u8) -> Placement {
        self.made[usize::from(generation) - 1]
    }
}

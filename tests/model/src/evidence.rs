//! Fence attempts against one host, and a slot that waits for its fence (R20, R21).
//!
//! The lease is assumed, as in [`crate::sessions`]: promises close a session only after its lease has expired. A proposed
//! confirmation may be applied at any later time, repeatedly. An administrator confirms only a host that is off, and a host that
//! was fenced from its storage regains access only after a power cycle.

mod actions;
mod moves;

pub use self::actions::{Action, Signal};

use crate::Weakened;

/// The most sessions in a run.
const SESSIONS: u8 = 2;
/// The most fence attempts in a run.
const ATTEMPTS: usize = 2;

/// The fence device, and the faults that it may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Device {
    /// Cuts the power of the right host.
    Power,
    /// Cuts power, and may be configured for the wrong plug at any time.
    MisconfiguredPower,
    /// Cuts power, and the plug may be moved after the test. The host is never cut off from the network.
    MovedPlug,
    /// Cuts the right host off from its storage.
    Storage,
}

/// One configuration of the model.
#[derive(Clone, Debug)]
pub struct Evidence {
    /// The host's fence device.
    pub device: Device,
    /// Whether the slot requires a fence (R21), because its writes may outlast the lease.
    pub held: bool,
    /// The rule that is missing.
    pub weakened: Option<Weakened>,
}

impl Evidence {
    fn lacks(&self, rule: Weakened) -> bool {
        self.weakened == Some(rule)
    }
}

/// The exclusive slot in the replicated state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Slot {
    #[default]
    Free,
    /// Assigned to this session of the host.
    Assigned(u8),
    /// Waiting for the fence of this closed session.
    Waiting(u8),
    /// Running on another host.
    Elsewhere,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Guard {
    /// The host has no power.
    Off,
    #[default]
    WithoutSession,
    Leased(u8),
    /// The lease of this session has lapsed.
    Lapsed(u8),
}

/// The standing `FenceBegun`, which is always the newest attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Attempt {
    session: u8,
    /// The fence agent has reported that the host is off.
    reported_off: bool,
}

/// The grounds of a confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Grounds {
    Agent,
    AgentAndSilence,
    Administrator,
}

/// The host, its device and the replicated state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    guard: Guard,
    task_runs: bool,
    /// The kernel still has writes of a killed task.
    writes_pending: bool,
    storage_cut: bool,
    network_cut: bool,
    wrong_plug: bool,
    tested: bool,
    sessions: u8,
    open: Option<u8>,
    slot: Slot,
    attempts: usize,
    standing: Option<Attempt>,
    /// The proposed `FenceConfirmed` of each attempt, with its session.
    confirmations: [Option<(u8, Grounds)>; ATTEMPTS],
    /// The fence of the open session is confirmed, but did not close it.
    open_is_fenced: bool,
}

//! Changes to the lease terms of open sessions: new timing and pauses (LEASES.md R15, R16).

use crate::id::{Epoch, SessionId};
use crate::lease::terms::PauseWindow;
use crate::time::Timestamp;

/// The maximum length of the reason for a pause.
pub const MAX_REASON_BYTES: usize = 256;

/// A pause in effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pause {
    /// When it began. An extension does not change this.
    pub since: Timestamp,
    /// Its end and length.
    pub window: PauseWindow,
    /// The operator's reason; may be empty.
    pub reason: String,
}

/// A change of lease terms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseCommand {
    /// Starts a pause, or replaces the one in effect.
    Pause {
        /// Its length from now.
        length_ms: u32,
        /// The operator's reason.
        reason: String,
    },
    /// Ends the pause.
    Resume {
        /// Set by the leader when a pause expires: a pause with another end is left alone.
        expired: Option<Timestamp>,
    },
    /// Gives these sessions the cluster's timing.
    Retime(Vec<SessionId>),
    /// The guards of these sessions have confirmed these epochs.
    Settle(Vec<(SessionId, Epoch)>),
}

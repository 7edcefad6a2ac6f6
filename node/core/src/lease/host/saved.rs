//! The host side of a lease as plain data, so that the new binary keeps the lease when the guard re-executes itself.

use serde::{Deserialize, Serialize};

use super::{Grant, HeldEpoch};
use crate::id::{MembershipId, NodeId};
use crate::time::HostInstant;

/// A clock reading as plain data. Both clocks continue across an exec, so it stays valid during the same kernel boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedInstant {
    /// `CLOCK_BOOTTIME`, nanoseconds.
    pub boottime_ns: u64,
    /// `CLOCK_MONOTONIC_RAW`, nanoseconds.
    pub raw_ns: u64,
}

impl From<HostInstant> for SavedInstant {
    fn from(at: HostInstant) -> Self {
        Self { boottime_ns: at.boottime_ns, raw_ns: at.raw_ns }
    }
}

impl From<SavedInstant> for HostInstant {
    fn from(at: SavedInstant) -> Self {
        Self { boottime_ns: at.boottime_ns, raw_ns: at.raw_ns }
    }
}

/// The saved phase of a lease; see [`super::Phase`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SavedPhase {
    /// Waiting or active: killing had not begun.
    Alive,
    /// Killing had begun.
    Killing,
    /// Nothing exclusive was left.
    Fencing,
    /// The session was closed, and nothing exclusive was left.
    Ended,
}

/// The saved state of a [`super::HostLease`]. Voter lists that were offered but not adopted are omitted, because the voters
/// send them again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostLeaseState {
    /// The grant, with the currently adopted voter list.
    pub grant: Grant,
    /// When the grant was received.
    pub granted_at: SavedInstant,
    /// The phase of the lease.
    pub phase: SavedPhase,
    /// Whether a voter answered that the session is closed.
    pub closed_seen: bool,
    /// The deadline; `None` before the first majority of acks.
    pub deadline: Option<SavedInstant>,
    /// The heartbeat whose ack last renewed the lease; 0 without one. A guard of 0.6.0 requires the field.
    #[serde(default)]
    pub base_seq: u64,
    /// The sequence numbers and send times of recent heartbeats, in ascending order.
    pub sends: Vec<(u64, SavedInstant)>,
    /// Each voter's newest ack in epoch 0: the voter, the membership, and the heartbeat's sequence number.
    pub votes: Vec<(NodeId, MembershipId, u64)>,
    /// When the last `Fenced` was sent.
    pub fenced_at: Option<SavedInstant>,
    /// R15; `None` in epoch 0. A binary that ignores this field must not take over while it is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<HeldEpoch>,
}

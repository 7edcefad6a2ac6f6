//! The lease terms of an open session after a timing change or a pause (LEASES.md R15, R16).
//!
//! A pause is a maintenance window that an operator starts with `musterctl cluster pause`. Until it expires, voters grant leases that
//! last to its end, so tasks keep running while agents or the network are down, and nothing fails over.

use serde::{Deserialize, Serialize};

use super::rules::Rules;
use crate::id::Epoch;
use crate::time::{Timestamp, Timing};

/// The longest lease that may be granted: one hour. Disaster recovery waits this long for unreachable hosts (R19).
pub const MAX_LEASE_MS: u32 = 3_600_000;

/// The part of the timing that a guard uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LeaseTiming {
    /// The heartbeat period, h.
    pub heartbeat_ms: u32,
    /// The lease duration outside a pause.
    pub ttl_ms: u32,
    /// The kill budget, K.
    pub kill_budget_ms: u32,
}

impl From<Timing> for LeaseTiming {
    fn from(timing: Timing) -> Self {
        let Timing { heartbeat_ms, lease_ttl_ms: ttl_ms, kill_budget_ms, .. } = timing;
        Self { heartbeat_ms, ttl_ms, kill_budget_ms }
    }
}

/// The properties of a pause that affect leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PauseWindow {
    /// The wall-clock time at which the pause expires.
    pub until: Timestamp,
    /// The total length of the pause.
    pub length_ms: u32,
}

/// The replicated terms of one session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Terms {
    /// Identifies these terms.
    pub epoch: Epoch,
    /// The timing of this epoch.
    pub timing: LeaseTiming,
    /// Set while this epoch is a pause.
    pub pause: Option<PauseWindow>,
    /// The longest lease that the guard may still hold from this or an earlier epoch.
    pub bound_ms: u32,
}

impl Terms {
    /// The terms with which a session is opened.
    #[must_use]
    pub fn initial(timing: LeaseTiming) -> Self {
        Self { epoch: Epoch(0), timing, pause: None, bound_ms: timing.ttl_ms }
    }

    /// The longest lease that may be granted in this epoch.
    #[must_use]
    pub fn limit_ms(&self) -> u32 {
        self.timing.ttl_ms.max(self.pause.map_or(0, |pause| pause.length_ms))
    }

    /// The terms of the next epoch. The bound does not fall, because the guard may never hear of the change.
    #[must_use]
    pub fn raised<R: Rules>(&self, epoch: Epoch, timing: LeaseTiming, pause: Option<PauseWindow>) -> Self {
        let next = Self { epoch, timing, pause, bound_ms: 0 };
        let kept_ms = if R::NEW_EPOCH_KEEPS_BOUND { self.bound_ms } else { 0 };
        Self { bound_ms: kept_ms.max(next.limit_ms()), ..next }
    }

    /// Whether the guard is known to hold no lease above the limit.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.bound_ms <= self.limit_ms()
    }

    /// Whether the guard may hold a lease above the configured TTL, from a pause or from earlier timing.
    #[must_use]
    pub fn may_exceed_ttl(&self) -> bool {
        self.bound_ms > self.timing.ttl_ms
    }

    /// The terms after the guard has confirmed `epoch`; `None` if that epoch is no longer current.
    #[must_use]
    pub fn settled<R: Rules>(&self, epoch: Epoch) -> Option<Self> {
        if epoch == self.epoch {
            Some(Self { bound_ms: self.limit_ms(), ..*self })
        } else if R::SETTLED_NEEDS_CURRENT_EPOCH {
            None
        } else {
            Some(Self { bound_ms: self.timing.ttl_ms, ..*self })
        }
    }

    /// The terms that a voter sends when its wall clock shows `wall`. A wrong wall clock changes only the length of the
    /// grant, for which the voter then waits on its monotonic clocks (R16).
    #[must_use]
    pub fn grant(&self, wall: Timestamp) -> AckTerms {
        let remaining_ms = self.pause.map_or(0, |pause| pause.until.0.saturating_sub(wall.0));
        let limit_ms = self.limit_ms();
        AckTerms {
            epoch: self.epoch,
            grant_ms: u32::try_from(remaining_ms).unwrap_or(u32::MAX).clamp(self.timing.ttl_ms, limit_ms),
            limit_ms,
            heartbeat_ms: self.timing.heartbeat_ms,
            kill_budget_ms: self.timing.kill_budget_ms,
        }
    }
}

/// The terms in an ack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AckTerms {
    /// The epoch that the voter has applied.
    pub epoch: Epoch,
    /// The lease that this voter grants, counted from the heartbeat's send time.
    pub grant_ms: u32,
    /// The limit of the epoch.
    pub limit_ms: u32,
    /// The heartbeat period of the epoch.
    pub heartbeat_ms: u32,
    /// The kill budget of the epoch.
    pub kill_budget_ms: u32,
}

/// A guard's report about its lease, sent with each heartbeat by guards that support epochs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LeaseReport {
    /// The newest epoch whose limit the guard and its kernel timers enforce.
    pub epoch: Epoch,
    /// The remaining lease when the heartbeat was sent.
    pub remaining_ms: u32,
}

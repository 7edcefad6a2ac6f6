//! The guard's view of its session's epochs (LEASES.md R15).

use serde::{Deserialize, Serialize};

use crate::id::Epoch;
use crate::lease::rules::Rules;
use crate::lease::terms::AckTerms;

/// The epoch that a guard holds after its session's terms have changed at least once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldEpoch {
    /// The newest epoch seen in an ack.
    pub epoch: Epoch,
    /// The newest epoch whose limit the kernel timers enforce. Heartbeats report it.
    pub confirmed: Epoch,
    /// The limit of `epoch`.
    pub limit_ms: u32,
    /// The smallest limit of any epoch held so far.
    pub smallest_limit_ms: u32,
    /// The heartbeat period of `epoch`. A larger one takes effect once the lease leaves room for it.
    pub heartbeat_ms: u32,
    /// The kill budget of `epoch`. A larger one takes effect once the lease leaves room for it.
    pub kill_budget_ms: u32,
}

impl HeldEpoch {
    /// The state after an ack with a newer epoch.
    pub(super) fn adopt(before: Option<Self>, first_ttl_ms: u32, terms: AckTerms) -> Self {
        Self {
            epoch: terms.epoch,
            confirmed: before.map_or(Epoch(0), |held| held.confirmed),
            limit_ms: terms.limit_ms,
            smallest_limit_ms: before.map_or(first_ttl_ms, |held| held.smallest_limit_ms).min(terms.limit_ms),
            heartbeat_ms: terms.heartbeat_ms,
            kill_budget_ms: terms.kill_budget_ms,
        }
    }

    /// The lease that a grant of `epoch` is worth. Voters may have stopped waiting for a long grant of an older epoch.
    pub(super) fn worth_ms<R: Rules>(&self, epoch: Epoch, grant_ms: u32) -> u32 {
        if epoch >= self.epoch {
            grant_ms.min(self.limit_ms)
        } else if R::OLD_ACKS_ARE_CAPPED {
            grant_ms.min(self.smallest_limit_ms)
        } else {
            grant_ms
        }
    }
}

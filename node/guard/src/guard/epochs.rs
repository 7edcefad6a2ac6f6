//! Confirms a lease epoch once the kernel enforces its limit (LEASES.md R15).
//!
//! Voters stop waiting for a longer lease when a heartbeat reports the new epoch. Sending the new timer value to a shim is
//! not enough for that: a stopped or starved shim keeps its old timer. Every bound shim has to confirm the value first.

use muster_core::time::HostInstant;

use super::Guard;
use crate::protocol::LeasePhase;
use crate::report::report;

impl Guard {
    /// Asks the shims to re-arm for an unconfirmed epoch, and confirms the epoch when all have replied.
    pub(super) fn confirm_epoch(&mut self, now: HostInstant) {
        let Some(session) = &mut self.session else { return };
        let Some(epoch) = session.lease.unconfirmed_epoch() else { return };
        if session.phase(now) != LeasePhase::Valid || self.suspension.is_some() {
            return;
        }

        let mut all_armed = true;
        for shim in self.shims.all.iter_mut().filter(|shim| shim.may_outlast(epoch)) {
            all_armed = false;
            if shim.owes_reply() {
                continue;
            }

            // A request that cannot be sent is repeated in the next turn of the loop.
            let Some(timer_ns) = session.timer_boottime_ns(now) else { continue };
            let is_earlier = shim.arm_for_epoch(timer_ns, epoch).unwrap_or(false);
            if is_earlier {
                self.tasks.wake_inits(shim.number);
            }
        }

        if all_armed {
            session.lease.confirm_epoch(epoch);
            report!(
                "session {}: all kill timers enforce the shorter lease of epoch {}",
                session.id(),
                epoch.0
            );
        }
    }
}

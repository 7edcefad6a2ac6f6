//! Leaves an instance as it is while its tasks may be frozen (LEASES.md R29). It takes no step, and its time limits do not advance.

use tokio::time::Instant;

use super::Instance;
use super::life::Life;
use crate::agent::view::GuardView;

impl Instance {
    /// Whether its tasks may be frozen, as of the last call of [`Self::next`].
    pub fn is_suspended(&self) -> bool {
        self.life.as_ref().is_some_and(Life::is_suspended)
    }

    /// Begins or ends the instance's suspension. An instance whose tasks were killed instead is not suspended.
    pub(super) fn follow_suspension(&mut self, view: &GuardView, now: Instant) {
        let Some(life) = &mut self.life else { return };

        // Standbys are included, because the state does not show which members the guard has bound to the lease.
        let may_be_bound = life.is_exclusive || life.spec.mode.is_promotable();
        if view.is_suspended() && may_be_bound && !life.cycle.is_stopped() {
            life.suspend(now);
        } else if let Some(duration) = life.resume(now) {
            life.drain.postpone(duration);
            life.attempt.postpone(duration);
            self.waits_since = self.waits_since.map(|since| since + duration);
        }
    }
}

//! Detects a runner that has stopped reporting. A frozen runner cannot report, so the time limit restarts after a suspension.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// A runner reports every second. One that is silent for this long is restarted.
pub(super) const SILENCE_LIMIT: Duration = Duration::from_secs(30);

/// The time since a runner's last report.
pub(super) struct Silence {
    since: Instant,
    is_suspended: watch::Receiver<bool>,
}

impl Silence {
    pub fn new(is_suspended: watch::Receiver<bool>, now: Instant) -> Self {
        Self { since: now, is_suspended }
    }

    pub fn restart(&mut self, now: Instant) {
        self.since = now;
        self.is_suspended.mark_unchanged();
    }

    /// The earliest time at which the limit can be reached.
    pub fn deadline(&self) -> Instant {
        self.since + SILENCE_LIMIT
    }

    /// Whether the runner has been silent for the whole limit, without a suspension.
    pub fn is_too_long(&mut self, now: Instant) -> bool {
        let is_suspended = self.is_suspended.borrow_and_update();
        if *is_suspended || is_suspended.has_changed() {
            self.since = now;
        }
        now >= self.since + SILENCE_LIMIT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_reached_only_without_a_suspension() {
        let ((sender, is_suspended), begin) = (watch::channel(false), muster_base::clock::monotonic());
        let mut silence = Silence::new(is_suspended, begin);
        let mut is_too_long = |seconds| silence.is_too_long(begin + Duration::from_secs(seconds));
        sender.send_replace(true);
        assert_eq!([30, 60].map(&mut is_too_long), [false, false]);
        sender.send_replace(false);
        assert_eq!([90, 119, 120].map(&mut is_too_long), [false, false, true]);
    }
}

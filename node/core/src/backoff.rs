//! A pause that doubles up to a limit. The caller keeps the count or the previous pause, and decides when to start again.

use std::time::Duration;

/// The bounds of a doubling pause. If they conflict, `longest` applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    /// The pause before any doubling.
    pub first: Duration,
    /// The limit.
    pub longest: Duration,
}

impl Backoff {
    /// A pause that doubles from `first` to `longest`.
    #[must_use]
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self { first, longest }
    }

    /// The pause after this number of doublings.
    #[must_use]
    pub fn doubled(self, times: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(times)).min(self.longest)
    }

    /// The pause that follows `previous`. Zero is followed by the first pause.
    #[must_use]
    pub fn after(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).max(self.first).min(self.longest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));

    #[test]
    fn delay_by_attempt_equals_stepwise_doubling() {
        let mut pause = Duration::ZERO;
        for (times, seconds) in (0..).zip([1, 2, 4, 5, 5]) {
            pause = BACKOFF.after(pause);
            assert_eq!([pause, BACKOFF.doubled(times)], [Duration::from_secs(seconds); 2]);
        }
    }

    #[test]
    fn no_input_exceeds_the_limit() {
        assert_eq!([BACKOFF.doubled(u32::MAX), BACKOFF.after(Duration::MAX)], [BACKOFF.longest; 2]);
        let reversed = Backoff::new(BACKOFF.longest, BACKOFF.first);
        assert_eq!([reversed.doubled(0), reversed.after(Duration::ZERO)], [reversed.longest; 2]);
    }
}

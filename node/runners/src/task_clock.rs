//! The clock of a runner's time limits. It does not advance while the task is frozen (LEASES.md R29).
//!
//! A process cannot observe a freeze, only a long gap between two readings. The clock therefore advances by at most [`MAX_STEP`]
//! from one reading in this process to the next, and the waits in this module read it once in each [`SLICE`]. Any other long wait
//! is mostly not counted, so it must not be the only activity while a time limit runs.

use std::ops::{Add, Sub};
use std::pin::pin;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use muster_base::clock;
use tokio::time::error::Elapsed;

/// The longest wait between two readings.
pub(crate) const SLICE: Duration = Duration::from_millis(250);
/// A slice and a late wake-up. A freeze counts for at most this long.
const MAX_STEP: Duration = Duration::from_millis(300);
/// A limit of this length far exceeds any suspension, and is not worth the wake-ups.
const UNSLICED: Duration = Duration::from_secs(24 * 3600);

/// A reading of the clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Instant(Duration);

impl Instant {
    pub fn elapsed(self) -> Duration {
        now() - self
    }

    pub fn checked_add(self, time: Duration) -> Option<Self> {
        self.0.checked_add(time).map(Self)
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, time: Duration) -> Self {
        Self(self.0.saturating_add(time))
    }
}

impl Sub for Instant {
    type Output = Duration;

    /// Zero if `earlier` is later.
    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// The latest reading, and the host's time at which it was taken.
struct Latest(Option<(Instant, tokio::time::Instant)>);

impl Latest {
    fn advance(&mut self, host: tokio::time::Instant) -> Instant {
        let (before, at) = self.0.unwrap_or((Instant(Duration::ZERO), host));
        let reading = before + host.saturating_duration_since(at).min(MAX_STEP);
        self.0 = Some((reading, host));
        reading
    }
}

/// Reads the clock.
pub(crate) fn now() -> Instant {
    static LATEST: Mutex<Latest> = Mutex::new(Latest(None));
    // Tests share a process. One with simulated time would use up the time limits of the others.
    thread_local!(static OF_TEST: Mutex<Latest> = const { Mutex::new(Latest(None)) });
    let read = |latest: &Mutex<Latest>| {
        latest.lock().unwrap_or_else(PoisonError::into_inner).advance(clock::monotonic())
    };
    if cfg!(test) { OF_TEST.with(read) } else { read(&LATEST) }
}

/// Like [`tokio::time::timeout`], but a freeze uses up at most one slice of the limit.
pub(crate) async fn timeout<F: Future>(limit: Duration, future: F) -> Result<F::Output, Elapsed> {
    let mut future = pin!(future);
    let mut left = limit;
    loop {
        let slice = if limit < UNSLICED { left.min(SLICE) } else { left };
        left -= slice;
        let result = tokio::time::timeout(slice, future.as_mut()).await;
        now();
        if result.is_ok() || left.is_zero() {
            return result;
        }
    }
}

/// Waits until the task has run for this long.
pub(crate) async fn sleep(time: Duration) {
    let _elapsed = timeout(time, std::future::pending::<()>()).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn slices_count_in_full_and_a_freeze_counts_as_one_step() {
        let (mut latest, host) = (Latest(None), clock::monotonic());
        let begin = latest.advance(host);
        assert_eq!(latest.advance(host + SLICE) - begin, SLICE);
        assert_eq!(latest.advance(host + SLICE + HOUR) - begin, SLICE + MAX_STEP);
        assert_eq!(latest.advance(host + 2 * SLICE + HOUR) - begin, 2 * SLICE + MAX_STEP);
    }

    #[test]
    fn simulated_time_of_another_test_does_not_count() {
        let begin = now();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        std::thread::spawn(|| runtime.unwrap().block_on(sleep(10 * SLICE))).join().unwrap();
        assert!(begin.elapsed() <= MAX_STEP);
    }

    #[tokio::test]
    async fn a_limit_outlasts_a_freeze_and_still_expires() {
        let limit = SLICE + Duration::from_millis(50);
        let frozen = async {
            // Nothing in this runtime runs meanwhile. The work then needs another turn.
            std::thread::sleep(limit + Duration::from_millis(10));
            tokio::time::sleep(Duration::from_millis(5)).await;
        };
        assert!(timeout(limit, frozen).await.is_ok());
        let begin = now();
        assert!(timeout(limit, std::future::pending::<()>()).await.is_err());
        assert!(begin.elapsed() >= limit);
    }
}

//! Waiting for conditions, on the one clock that all namespaces share.

use std::thread::JoinHandle;
use std::time::Duration;

pub use muster_test_support::Moment;
use muster_test_support::PATIENCE;

use super::HarnessError;

/// The polling interval.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// With a backoff, the interval is the time waited so far divided by this. A condition is therefore seen at most a fifth late.
const BACKOFF_DIVISOR: u32 = 5;
/// The longest interval with a backoff. A state that lasts for one lease is still seen.
const BACKOFF_MAX: Duration = Duration::from_millis(300);

/// Polls `look` until it succeeds. Its `Err` describes the current state.
///
/// # Errors
/// [`HarnessError::TimedOut`] with the last observed state.
pub fn until<T>(
    limit: Duration,
    condition: &str,
    mut look: impl FnMut() -> Result<T, String>,
) -> Result<T, HarnessError> {
    try_until(limit, condition, || Ok(look()))
}

/// Like [`until`], but with fatal errors: an `Err` from `look` ends the wait at once, and only `Ok(Err(…))` is retried.
///
/// # Errors
/// The fatal error, or [`HarnessError::TimedOut`] with the last observed state.
pub fn try_until<T>(
    limit: Duration,
    condition: &str,
    look: impl FnMut() -> Result<Result<T, String>, HarnessError>,
) -> Result<T, HarnessError> {
    poll(limit, condition, LOOK_EVERY, look)
}

/// Like [`until`], with a growing interval. Use it if `look` starts a program or calls an agent, unless the wait is measured.
///
/// # Errors
/// As [`until`].
pub fn until_with_backoff<T>(
    limit: Duration,
    condition: &str,
    mut look: impl FnMut() -> Result<T, String>,
) -> Result<T, HarnessError> {
    try_until_with_backoff(limit, condition, || Ok(look()))
}

/// Like [`try_until`], with the interval of [`until_with_backoff`].
///
/// # Errors
/// As [`try_until`].
pub fn try_until_with_backoff<T>(
    limit: Duration,
    condition: &str,
    look: impl FnMut() -> Result<Result<T, String>, HarnessError>,
) -> Result<T, HarnessError> {
    poll(limit, condition, BACKOFF_MAX, look)
}

fn poll<T>(
    limit: Duration,
    condition: &str,
    max_interval: Duration,
    mut look: impl FnMut() -> Result<Result<T, String>, HarnessError>,
) -> Result<T, HarnessError> {
    let start = Moment::now();
    loop {
        match look()? {
            Ok(seen) => return Ok(seen),
            Err(last) if start.elapsed() > limit => {
                let waited_ms = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
                return Err(HarnessError::TimedOut { condition: condition.to_owned(), waited_ms, last });
            }
            Err(_) => {
                // A long interval must not extend the limit.
                let waited = start.elapsed();
                let interval = (waited / BACKOFF_DIVISOR).min(limit.saturating_sub(waited));
                std::thread::sleep(interval.clamp(LOOK_EVERY, max_interval));
            }
        }
    }
}

/// Waits for a thread that is about to finish, and returns its result.
///
/// # Errors
/// If it has panicked, or does not finish. It is then left running.
pub fn join<T>(thread: JoinHandle<T>, name: &str) -> Result<T, HarnessError> {
    until(PATIENCE, &format!("{name} to finish"), || {
        if thread.is_finished() { Ok(()) } else { Err("it runs".to_owned()) }
    })?;
    thread.join().map_err(|_| HarnessError::broken(format!("{name} panicked")))
}

/// Like [`join`], during a clean-up: an error is only printed.
pub fn join_or_report(thread: JoinHandle<()>, name: &str) {
    if let Err(error) = join(thread, name) {
        eprintln!("cleaning up: {error}");
    }
}

/// Sleeps deliberately, for the duration of a fault or of a quiet period.
pub fn pass(time: Duration) {
    std::thread::sleep(time);
}

/// A duration in milliseconds, for display.
#[must_use]
#[allow(clippy::cast_precision_loss, reason = "for people; far below 2^52 microseconds")]
pub fn millis(time: Duration) -> f64 {
    time.as_micros() as f64 / 1000.0
}

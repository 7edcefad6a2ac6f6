//! Waiting for conditions, on the one clock that all namespaces share.

use std::time::Duration;

pub use muster_test_support::Moment;

use super::HarnessError;

/// Between two looks.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// Looks until there is something to see. `look` says what it saw instead as its `Err`.
///
/// # Errors
/// [`HarnessError::TimedOut`] with the last thing that was seen.
pub fn until<T>(
    limit: Duration,
    what: &str,
    mut look: impl FnMut() -> Result<T, String>,
) -> Result<T, HarnessError> {
    unless_wrong(limit, what, || Ok(look()))
}

/// As [`until`], where not everything else may be seen before: an `Err` of `look` itself is wrong and ends the waiting, and
/// only what it gives as `Ok(Err(…))` is looked at again.
///
/// # Errors
/// What was wrong, or [`HarnessError::TimedOut`] with the last thing that was seen.
pub fn unless_wrong<T>(
    limit: Duration,
    what: &str,
    mut look: impl FnMut() -> Result<Result<T, String>, HarnessError>,
) -> Result<T, HarnessError> {
    let start = Moment::now();
    loop {
        match look()? {
            Ok(seen) => return Ok(seen),
            Err(last) if start.elapsed() > limit => {
                let waited_ms = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
                return Err(HarnessError::TimedOut { what: what.to_owned(), waited_ms, last });
            }
            Err(_) => std::thread::sleep(LOOK_EVERY),
        }
    }
}

/// Lets time pass on purpose: the fault or the quiet of a case lasts that long.
pub fn pass(time: Duration) {
    std::thread::sleep(time);
}

/// A duration in milliseconds, for people.
#[must_use]
#[allow(clippy::cast_precision_loss, reason = "for people; far below 2^52 microseconds")]
pub fn millis(time: Duration) -> f64 {
    time.as_micros() as f64 / 1000.0
}

//! Placement backoff: an instance avoids nodes where it failed recently. If it has failed on every node, it is retried with
//! increasing delays, so it neither loops rapidly nor is abandoned.

use std::time::Duration;

use crate::backoff::Backoff;
use crate::spec::ServiceSpec;
use crate::state::slot::{Failure, Slot};
use crate::time::Timestamp;

/// The minimum time for which a node is excluded after an instance has failed on it.
const REFUSED_AT_LEAST: Duration = Duration::from_secs(10);
/// The minimum backoff before an instance that failed on every node is retried.
const PAUSE_AT_LEAST: Duration = Duration::from_secs(1);
/// The maximum backoff, as a multiple of the configured maximum delay between restarts.
const PAUSE_FACTOR: u32 = 10;
/// Older failures do not increase the backoff.
pub(super) const REMEMBERED: Duration = Duration::from_secs(3600);

/// The time until which the node of this failure is excluded.
pub(super) fn refused_until(failure: &Failure, spec: &ServiceSpec) -> Timestamp {
    failure.at.plus(spec.restart.window.max(REFUSED_AT_LEAST))
}

/// The earliest retry of a slot that failed on every eligible node; `None` if it never failed.
pub(super) fn retry_at(slot: &Slot, spec: &ServiceSpec, now: Timestamp) -> Option<Timestamp> {
    let last = slot.failures.iter().map(|failure| failure.at).max()?;
    let recent = slot.failures.iter().filter(|failure| now.since(failure.at) < REMEMBERED).count();
    let doublings = u32::try_from(recent.saturating_sub(1)).unwrap_or(u32::MAX);

    let shortest = spec.restart.backoff_min.max(PAUSE_AT_LEAST);
    let longest = spec.restart.backoff_max.max(PAUSE_AT_LEAST).saturating_mul(PAUSE_FACTOR);
    let pause = Backoff::new(shortest, longest).doubled(doublings);
    Some(last.plus(pause))
}

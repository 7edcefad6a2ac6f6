//! The record on which `failback = "auto"` relies. The decision is in `state::failback`; the protocol does not read the record.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::MemberId;
use crate::backoff::Backoff;
use crate::time::Timestamp;

/// How long a preferred standby must have been ready. A site that has just returned often fails again.
pub const STABLE_TIME: Duration = Duration::from_secs(5 * 60);
/// How long a primary must keep its role after a failback before the attempts are forgotten.
pub const SUCCESS_TIME: Duration = Duration::from_secs(3600);
/// The longest time between two attempts.
pub const MAX_BACKOFF: Duration = Duration::from_secs(24 * 3600);

/// The failback state of one set. It is empty unless the service has `failback = "auto"`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailbackRecord {
    /// The standbys that rank above the primary, each with the time since which it has been ready to take over.
    pub ready: BTreeMap<MemberId, Timestamp>,
    /// The members that an operator chose over a preferred one: the primary, or the target of a switchover.
    pub chosen: BTreeSet<MemberId>,
    /// The latest attempt, until it has proven successful.
    pub attempt: Option<Attempt>,
}

/// A switchover that was begun as a failback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// Its target.
    pub target: MemberId,
    /// When it began.
    pub at: Timestamp,
    /// The number of attempts since the last success, including this one.
    pub count: u32,
}

impl FailbackRecord {
    /// The earliest time for a failback to a standby that has been ready since `since`. Each attempt doubles the wait for the
    /// next, whether its switchover failed or its primary failed afterwards.
    #[must_use]
    pub fn due(&self, since: Timestamp) -> Timestamp {
        let stable = since.plus(STABLE_TIME);
        let Some(attempt) = self.attempt else { return stable };

        let backoff = Backoff::new(STABLE_TIME, MAX_BACKOFF).doubled(attempt.count);
        attempt.at.plus(backoff).max(stable)
    }
}

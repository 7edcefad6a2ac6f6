//! The lag of a standby in seconds: the age of the oldest WAL that the primary has and the standby has not flushed.
//!
//! PostgreSQL's own figures do not serve. `flush_lag` stands still while a standby is unreachable, and the age of the last replayed
//! transaction grows in an idle database.

use std::collections::BTreeMap;

use muster_core::promotion::MemberId;
use tokio::time::Instant;

/// The most marks. With this number, a lag of up to a month is overstated by less than a fifth.
const MAX_MARKS: usize = 256;

/// The WAL after `offset` was first seen at `time`.
struct Mark {
    offset: u64,
    time: Instant,
}

/// The history of one primary's position.
#[derive(Default)]
pub(super) struct Tracker {
    /// The end of its WAL at the last measurement.
    end: Option<u64>,
    /// In ascending order.
    marks: Vec<Mark>,
    /// The last known position of each standby, including those that are disconnected.
    flushed: BTreeMap<MemberId, u64>,
}

impl Tracker {
    /// Records the positions of the primary and of the connected standbys, and returns the lags of `members` in whole seconds. It
    /// omits a member that has not connected, or lacks WAL from before the first measurement.
    pub fn observe(
        &mut self,
        now: Instant,
        end: u64,
        flushed: impl IntoIterator<Item = (MemberId, u64)>,
        members: &[MemberId],
    ) -> BTreeMap<MemberId, u64> {
        if let Some(offset) = self.end.replace(end).filter(|before| *before < end) {
            self.marks.push(Mark { offset, time: now });
            self.thin_out(now);
        }
        for (member, offset) in flushed {
            // A broken connection can remain listed beside its successor.
            let known = self.flushed.entry(member).or_default();
            *known = offset.max(*known);
        }
        self.flushed.retain(|member, _| members.contains(member));
        let lag = |offset: u64| {
            if offset >= end {
                return Some(0);
            }
            let mark = self.marks.iter().rfind(|mark| mark.offset <= offset)?;
            Some(now.saturating_duration_since(mark.time).as_secs())
        };
        self.flushed.iter().filter_map(|(member, offset)| Some((*member, lag(*offset)?))).collect()
    }

    /// Removes the mark whose absence causes the smallest relative error. Its WAL then counts as older than it is.
    fn thin_out(&mut self, now: Instant) {
        if self.marks.len() <= MAX_MARKS {
            return;
        }
        let age = |index: usize| now.saturating_duration_since(self.marks[index].time).as_millis() + 1000;
        let error = |index: &usize| age(index - 1) * 1000 / age(index + 1);
        if let Some(index) = (1..MAX_MARKS).min_by_key(error) {
            self.marks.remove(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn only_wal_that_a_standby_lacks_counts_as_lag() {
        let (start, mut tracker) = (muster_base::clock::monotonic(), Tracker::default());
        let mut lag = |second, end, flushed: Option<u64>| {
            let now = start + Duration::from_secs(second);
            tracker.observe(now, end, flushed.map(|offset| (3, offset)), &[3]).get(&3).copied()
        };
        assert_eq!([lag(0, 100, None), lag(1, 100, Some(90)), lag(2, 100, Some(100))], [None, None, Some(0)]);
        assert_eq!(lag(60, 100, None), Some(0), "the database is idle");
        assert_eq!(
            [lag(70, 110, None), lag(75, 120, None), lag(90, 120, None)],
            [Some(0), Some(5), Some(20)]
        );
        assert_eq!([lag(91, 120, Some(110)), lag(92, 120, Some(120))], [Some(16), Some(0)]);
    }

    #[tokio::test]
    async fn a_long_history_overstates_a_lag_only_slightly() {
        let (start, mut tracker) = (muster_base::clock::monotonic(), Tracker::default());
        let end = 3000;
        for second in 0..=end {
            tracker.observe(start + Duration::from_secs(second), second, [], &[]);
        }
        assert_eq!(tracker.marks.len(), MAX_MARKS);
        for lag in [2000, 600, 30, 2] {
            let found =
                tracker.observe(start + Duration::from_secs(end), end, [(3, end - lag - 1)], &[3])[&3];
            assert!((lag..=lag + lag / 10).contains(&found), "{found} instead of {lag}");
        }
    }
}

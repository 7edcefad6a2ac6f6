//! The time up to which every commit is archived (A2).

use std::collections::VecDeque;
use std::time::Duration;

use muster_core::time::Timestamp;

use crate::task_clock::Instant;

/// Without commits, the time advances in steps of this length, because each is an entry in the Raft log.
const IDLE_STEP: Duration = Duration::from_secs(15);
/// The most unarchived segments with a time of their own. Further ones share the last.
const MAX_SEGMENTS: usize = 4096;
/// The header of a segment. The insert position follows it while the segment is empty.
const HEADER_BYTES: u64 = 40;

/// Commits that are not archived.
struct Waiting {
    /// The end of their segment.
    end: u64,
    /// No commit up to this time is in a later segment.
    time: Timestamp,
    since: Instant,
}

#[derive(Default)]
pub(super) struct RecoveryPoint {
    /// The latest `pg_current_snapshot()`. It changes with each commit. The WAL also grows by records that `archive_timeout` ignores.
    snapshot: String,
    waiting: VecDeque<Waiting>,
    pub until: Option<Timestamp>,
    /// The last offset of the segment with the last commit up to that time.
    pub last_offset: Option<u64>,
}

impl RecoveryPoint {
    /// Records a time, a snapshot and the insert position, which were read in this order.
    pub fn sample(
        &mut self,
        (time, snapshot, offset): (Timestamp, &str, u64),
        segment_bytes: u64,
        now: Instant,
    ) {
        let is_idle = self.snapshot == snapshot;
        snapshot.clone_into(&mut self.snapshot);

        let end = offset.saturating_sub(HEADER_BYTES).next_multiple_of(segment_bytes);
        let is_full = self.waiting.len() >= MAX_SEGMENTS;
        match self.waiting.back_mut() {
            Some(last) if is_idle => last.time = time,
            Some(last) if last.end == end || is_full => {
                last.end = end;
                last.time = time;
            }
            // No commit waits for the archiver, and none was added.
            None if is_idle => {
                if self.until.is_none_or(|until| time.since(until) >= IDLE_STEP) {
                    self.until = Some(time);
                }
            }
            _ => self.waiting.push_back(Waiting { end, time, since: now }),
        }
    }

    /// Records that no WAL before this offset waits for the archiver.
    pub fn note_archived(&mut self, offset: u64) {
        while let Some(first) = self.waiting.front()
            && first.end <= offset
        {
            self.until = Some(first.time);
            self.last_offset = Some(first.end.saturating_sub(1));
            self.waiting.pop_front();
        }
    }

    /// How long the oldest commit in a segment that ends after this offset has waited.
    pub fn age_after(&self, offset: u64, now: Instant) -> Duration {
        let oldest = self.waiting.iter().find(|commits| commits.end > offset);
        oldest.map_or(Duration::ZERO, |commits| now - commits.since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_point_stops_at_unarchived_commits_and_advances_when_idle() {
        let mut point = RecoveryPoint::default();
        for (second, snapshot, inserted, archived, expected) in [
            (1, "5:5:", 1100, 1000, None),
            (2, "6:6:", 1200, 1000, None),
            (3, "7:7:", 2100, 1000, None),
            (4, "7:7:", 2100, 2000, Some(2)),
            (50, "7:7:", 2100, 2000, Some(2)),
            (51, "8:8:", 3040, 3000, Some(51)),
            (65, "8:8:", 3100, 3000, Some(51)),
            (66, "8:8:", 3100, 3000, Some(66)),
            (99, "9:9:", 3200, 3000, Some(66)),
        ] {
            point.sample((Timestamp(second * 1000), snapshot, inserted), 1000, crate::task_clock::now());
            point.note_archived(archived);
            assert_eq!(point.until.map(|until| until.0 / 1000), expected, "{second}");
        }
        assert_eq!(point.last_offset, Some(2999));
    }
}

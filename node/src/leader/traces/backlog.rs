//! The finished failovers that this agent has not exported.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use muster_core::state::failover::{FailoverRecord, Failovers};
use muster_core::time::Timestamp;
use tokio::time::Instant;

use super::spans::last_time;

/// How long a trace is retried. A new leader cannot know which traces its predecessor sent, so it also repeats this period.
const MAX_AGE: Duration = Duration::from_secs(300);
/// The maximum number of waiting traces: one for each service of a large cluster.
const MAX_WAITING: usize = 5000;

/// Finds the records that finished between two states, and keeps them for [`MAX_AGE`].
#[derive(Default)]
pub(super) struct Backlog {
    /// The records of the previous update.
    previous: Option<Failovers>,
    /// Oldest first, each with the time at which it was found.
    waiting: VecDeque<(Instant, Arc<FailoverRecord>)>,
}

impl Backlog {
    /// Adds the newly finished failovers, and returns the number that were discarded because of a limit.
    pub(super) fn update(&mut self, failovers: &Failovers, cluster_time: Timestamp, now: Instant) -> u64 {
        let previous = self.previous.replace(failovers.clone());
        let new = ever_finished(failovers).saturating_sub(previous.as_ref().map_or(0, ever_finished));
        let kept = failovers.finished.len();
        for record in failovers.finished.iter().skip(kept.saturating_sub(new)) {
            // A starting agent replays old records. An abandoned failover has no end time by which to recognize that.
            let open = previous.as_ref().and_then(|previous| previous.open.get(&record.slot));
            let was_open = open.is_some_and(|open| open.revision == record.revision);
            if was_open || cluster_time.since(last_time(record)) <= MAX_AGE {
                self.waiting.push_back((now, Arc::clone(record)));
            }
        }
        // The state keeps a limited number of records, and more may have finished since the previous update.
        let unseen = if previous.is_some() { new.saturating_sub(kept) } else { 0 };
        let expired = self.waiting.iter().take_while(|(found, _)| now - *found > MAX_AGE).count();
        let discarded = expired.max(self.waiting.len().saturating_sub(MAX_WAITING));
        self.remove_oldest(discarded);
        u64::try_from(discarded.saturating_add(unseen)).unwrap_or(u64::MAX)
    }

    /// Returns at most `limit` records, and keeps them.
    pub(super) fn oldest(&self, limit: usize) -> Vec<Arc<FailoverRecord>> {
        self.waiting.iter().take(limit).map(|(_, record)| Arc::clone(record)).collect()
    }

    pub(super) fn remove_oldest(&mut self, count: usize) {
        self.waiting.drain(..count.min(self.waiting.len()));
    }
}

fn ever_finished(failovers: &Failovers) -> usize {
    let totals = &failovers.totals;
    let total = totals.recovered.into_iter().fold(totals.abandoned, u64::saturating_add);
    usize::try_from(total).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use muster_base::clock;
    use muster_core::id::Revision;
    use muster_core::state::failover::KEPT_FAILOVERS;

    use super::super::spans::tests::record;
    use super::*;

    const SOON: Timestamp = Timestamp(20_000);
    const MUCH_LATER: Timestamp = Timestamp(9_000_000);

    fn finish(failovers: &mut Failovers, revision: u64) {
        failovers.totals.recovered[0] += 1;
        failovers.finished.push_back(Arc::new(FailoverRecord { revision: Revision(revision), ..record() }));
        if failovers.finished.len() > KEPT_FAILOVERS {
            failovers.finished.pop_front();
        }
    }

    fn revisions(backlog: &Backlog) -> Vec<u64> {
        backlog.oldest(usize::MAX).iter().map(|record| record.revision.0).collect()
    }

    #[test]
    fn a_record_is_added_once_and_waits_until_it_is_removed_or_expires() {
        let (mut backlog, mut failovers, now) =
            (Backlog::default(), Failovers::default(), clock::monotonic());
        for revision in 1..=2 {
            finish(&mut failovers, revision);
            assert_eq!(backlog.update(&failovers, SOON, now), 0);
        }
        assert_eq!(revisions(&backlog), [1, 2]);
        backlog.remove_oldest(1);
        assert_eq!(backlog.update(&failovers, SOON, now + MAX_AGE), 0);
        assert_eq!(revisions(&backlog), [2]);
        assert_eq!(backlog.update(&failovers, SOON, now + MAX_AGE * 2), 1);
        assert!(revisions(&backlog).is_empty());
    }

    #[test]
    fn an_old_record_is_added_only_if_it_was_seen_in_progress() {
        let (mut backlog, mut failovers, now) =
            (Backlog::default(), Failovers::default(), clock::monotonic());
        finish(&mut failovers, 1);
        failovers.open.insert(record().slot, Arc::new(FailoverRecord { revision: Revision(2), ..record() }));
        assert_eq!(backlog.update(&failovers, MUCH_LATER, now), 0);
        failovers.open.clear();
        finish(&mut failovers, 2);
        assert_eq!(backlog.update(&failovers, MUCH_LATER, now), 0);
        assert_eq!(revisions(&backlog), [2]);
    }

    #[test]
    fn every_record_beyond_the_limits_is_counted() {
        let (mut backlog, mut failovers, now) =
            (Backlog::default(), Failovers::default(), clock::monotonic());
        let mut discarded = backlog.update(&failovers, SOON, now);
        for revision in 1..=9000 {
            finish(&mut failovers, revision);
            if revision % 1500 == 0 {
                discarded += backlog.update(&failovers, SOON, now);
            }
        }
        let waiting = revisions(&backlog);
        assert_eq!((waiting.len(), waiting.last(), discarded), (MAX_WAITING, Some(&9000), 4000));
    }
}

//! Detects members of Raft that respond to the leader but do not store new log entries, for example because a disk is hung.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_core::id::NodeId;
use tokio::time::Instant;

/// A member is stalled if it is behind and has stored nothing for this long.
const STALLED_AFTER: Duration = Duration::from_secs(5);

/// The position of each member that is behind.
#[derive(Debug, Default)]
pub(super) struct LogProgress(BTreeMap<NodeId, Position>);

/// A member's last stored index, and since when it has been at that index.
#[derive(Debug)]
struct Position {
    index: Option<u64>,
    since: Instant,
}

impl LogProgress {
    /// Takes the leader's last index and each member's last stored index.
    pub(super) fn observe(&mut self, now: Instant, last: Option<u64>, matched: &BTreeMap<u64, Option<u64>>) {
        let previous = std::mem::take(&mut self.0);

        for (&id, &index) in matched {
            if index >= last {
                continue;
            }

            let node = NodeId(id);
            let since = match previous.get(&node) {
                Some(before) if before.index == index => before.since,
                Some(_) | None => now,
            };
            self.0.insert(node, Position { index, since });
        }
    }

    /// `tolerated` is the delay that the timing profile allows for a response.
    pub(super) fn stalled(&self, now: Instant, tolerated: Duration) -> BTreeSet<NodeId> {
        let limit = STALLED_AFTER.max(tolerated);
        self.0.iter().filter(|(_, position)| now - position.since >= limit).map(|(id, _)| *id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_that_is_behind_and_does_not_advance_is_stalled() {
        let (mut progress, start) = (LogProgress::default(), muster_base::clock::monotonic());
        let mut stalled = |second: u64, hung: u64| {
            let now = start + Duration::from_secs(second);
            // Member 1 is up to date and member 2 is slow.
            progress.observe(now, Some(100), &[(1, Some(100)), (2, Some(second)), (3, Some(hung))].into());
            Vec::from_iter(progress.stalled(now, Duration::ZERO))
        };
        assert_eq!(
            [stalled(0, 7), stalled(4, 7), stalled(5, 7), stalled(6, 8)],
            [vec![], vec![], vec![NodeId(3)], vec![]]
        );
    }
}

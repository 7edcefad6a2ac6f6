//! Recognises a disk that has returned to an earlier time, such as one restored from a machine's snapshot (P7).
//!
//! Such a disk has its old copy number, so the state must know something newer. The runner raises a counter on the disk while
//! the log grows, and reports each value once it is durable. A later run that finds a lower value has lost records.

use serde::{Deserialize, Serialize};

use super::Directive;

/// A value of the counter that was durable on the disk of a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskMark {
    /// The number of the copy.
    pub copy: u64,
    /// The value.
    pub count: u64,
}

impl DiskMark {
    /// The mark to record. A delayed report, or that of a run which has not read its disk, must not lower it.
    #[must_use]
    pub fn later(recorded: Option<Self>, reported: Option<Self>) -> Option<Self> {
        let recorded_count = recorded.map_or(0, |mark| mark.count);
        match reported {
            Some(mark) if mark.count > recorded_count => reported,
            _ => recorded,
        }
    }
}

impl Directive {
    /// Whether the disk with this mark has been rolled back. The runner must then store a new copy number before any step.
    #[must_use]
    pub fn shows_rollback(&self, found: DiskMark) -> bool {
        self.disk_mark.is_some_and(|recorded| recorded.copy == found.copy && recorded.count > found.count)
    }

    /// The next value of a counter. It exceeds the recorded one even if the disk was wiped or rolled back.
    #[must_use]
    pub fn next_disk_count(&self, count: u64) -> u64 {
        count.max(self.disk_mark.map_or(0, |mark| mark.count)).saturating_add(1)
    }
}

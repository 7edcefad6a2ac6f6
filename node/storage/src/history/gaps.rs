//! Tracks the revisions whose events the history lacks.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};

use super::Cursor;

/// The number of separate gaps that are kept. Beyond it, the two oldest are merged.
const MAX_GAPS: usize = 64;

/// A range of revisions in which events may be missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The first revision.
    pub first: u64,
    /// The last revision, inclusive.
    pub last: u64,
}

impl Gap {
    /// Returns the cursor that follows every event of the gap.
    #[must_use]
    pub fn end(self) -> Cursor {
        (self.last, u32::MAX)
    }

    fn union(self, other: Self) -> Self {
        Self { first: self.first.min(other.first), last: self.last.max(other.last) }
    }
}

/// Returns the gaps that end after a cursor, in order. Overlapping and adjacent ones are merged.
pub(super) fn after(gaps: impl IntoIterator<Item = Gap>, cursor: Cursor) -> Vec<Gap> {
    let mut sorted: Vec<Gap> =
        gaps.into_iter().filter(|gap| gap.first <= gap.last && gap.end() > cursor).collect();
    sorted.sort_by_key(|gap| gap.first);
    sorted.dedup_by(|next, previous| {
        let touches = next.first <= previous.last.saturating_add(1);
        if touches {
            *previous = previous.union(*next);
        }
        touches
    });
    sorted
}

/// The revisions that the history has seen, and the gaps among them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Coverage {
    /// Every event up to this revision was stored, or lies in a gap.
    through: u64,
    gaps: Vec<Gap>,
}

impl Coverage {
    pub(super) fn through(&self) -> u64 {
        self.through
    }

    pub(super) fn gaps(&self) -> impl Iterator<Item = Gap> {
        self.gaps.iter().copied()
    }

    pub(super) fn advance(&mut self, revision: u64) {
        self.through = self.through.max(revision);
    }

    /// Records that everything after `revision` was lost with a failed store.
    pub(super) fn lose_after(&mut self, revision: u64) {
        self.add(Gap { first: revision.saturating_add(1), last: self.through });
    }

    fn add(&mut self, gap: Gap) {
        self.gaps = after(self.gaps().chain([gap]), (0, 0));
        if self.gaps.len() > MAX_GAPS {
            let oldest = self.gaps.remove(0);
            self.gaps[0] = self.gaps[0].union(oldest);
        }
    }
}

/// Losses that the writer has not recorded yet. They bypass its queue, which may be full.
#[derive(Clone, Default)]
pub(super) struct Losses(Arc<Mutex<Pending>>);

#[derive(Default)]
struct Pending {
    dropped: Option<Gap>,
    skipped: Option<Gap>,
}

impl Losses {
    fn lock(&self) -> MutexGuard<'_, Pending> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes that an event of this revision was not stored.
    pub(super) fn dropped(&self, revision: u64) {
        widen(&mut self.lock().dropped, Gap { first: revision, last: revision });
    }

    /// Notes revisions that were not applied on this node since it started.
    pub(super) fn skipped(&self, gap: Gap) {
        widen(&mut self.lock().skipped, gap);
    }

    pub(super) fn pending(&self) -> Vec<Gap> {
        let pending = self.lock();
        pending.dropped.into_iter().chain(pending.skipped).collect()
    }

    /// Records the losses, and returns whether there were any. The writer calls it before it stores a later event.
    pub(super) fn move_to(&self, coverage: &mut Coverage) -> bool {
        let Pending { dropped, skipped } = std::mem::take(&mut *self.lock());
        if let Some(Gap { first, last }) = skipped {
            coverage.add(Gap { first: first.max(coverage.through.saturating_add(1)), last });
            coverage.advance(last);
        }
        if let Some(gap) = dropped {
            coverage.add(gap);
        }
        dropped.or(skipped).is_some()
    }
}

fn widen(range: &mut Option<Gap>, gap: Gap) {
    *range = Some(range.map_or(gap, |known| known.union(gap)));
}

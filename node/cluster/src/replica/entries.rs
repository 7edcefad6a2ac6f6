//! The most recently applied entries, for nodes that follow by stream.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use muster_core::id::Revision;
use muster_proto::v1::FollowEntry;
use muster_proto::v1::follow_entry::Content;

/// The number of entries that are kept. A follower that is further behind gets a snapshot.
const KEPT_ENTRIES: usize = 4096;
/// The maximum total size of their commands. The newest entry is kept, however large it is.
const KEPT_BYTES: usize = 32 << 20;
/// The maximum number of entries returned at once, so that the lock does not delay the next apply for long.
const HANDED_OUT: usize = 256;

/// The most recent entries, in order and without gaps.
#[derive(Clone, Default)]
pub struct Entries(Arc<Mutex<Kept>>);

#[derive(Default)]
struct Kept {
    entries: VecDeque<FollowEntry>,
    bytes: usize,
}

impl Entries {
    /// The next entries after a revision, in order. Empty if there are no newer ones; `None` if some of them are no longer kept.
    #[must_use]
    pub fn after(&self, revision: Revision) -> Option<Vec<FollowEntry>> {
        let kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let first = kept.entries.front()?.revision;
        // There are no gaps, so the revision determines the index.
        let known = usize::try_from((revision.0 + 1).checked_sub(first)?).unwrap_or(usize::MAX);
        Some(kept.entries.range(known.min(kept.entries.len())..).take(HANDED_OUT).cloned().collect())
    }

    /// Appends an entry. While a node switches between Raft and following, two replicas apply the same entries, each at its own
    /// pace, so an entry that the other replica has already appended is skipped.
    pub(super) fn push(&self, revision: u64, content: Content) {
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match kept.entries.back().map(|last| last.revision) {
            Some(last) if revision <= last => return,
            // A follower must never receive a sequence with a gap.
            Some(last) if revision > last + 1 => *kept = Kept::default(),
            Some(_) | None => {}
        }
        let entry = FollowEntry { revision, content: Some(content) };
        kept.bytes += bytes(&entry);
        kept.entries.push_back(entry);
        while kept.entries.len() > KEPT_ENTRIES || (kept.bytes > KEPT_BYTES && kept.entries.len() > 1) {
            let Some(oldest) = kept.entries.pop_front() else { break };
            kept.bytes -= bytes(&oldest);
        }
    }

    pub(super) fn clear(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Kept::default();
    }
}

/// The size of an entry's command; 0 if it has none.
fn bytes(entry: &FollowEntry) -> usize {
    if let Some(Content::Proposal(proposal)) = &entry.content { proposal.len() } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(entries: &Entries, after: u64) -> Option<Vec<u64>> {
        entries.after(Revision(after)).map(|kept| kept.iter().map(|entry| entry.revision).collect())
    }

    #[test]
    fn two_replicas_keep_one_sequence_without_holes() {
        let entries = Entries::default();
        let push = |indices: &[u64]| {
            indices.iter().for_each(|at| entries.push(*at, Content::Blank(true)));
        };
        // One replica follows, the other one replays its log from the beginning.
        push(&[7, 8, 1, 2, 9, 3, 8, 9, 10]);
        assert_eq!(kept(&entries, 6), Some(vec![7, 8, 9, 10]));
        assert_eq!((kept(&entries, 5), kept(&entries, 10)), (None, Some(vec![])));
        push(&[20, 11, 21]);
        assert_eq!(kept(&entries, 19), Some(vec![20, 21]));
        assert_eq!((kept(&entries, 10), kept(&entries, 30)), (None, Some(vec![])));
    }

    #[test]
    fn follower_receives_entries_in_consecutive_batches() {
        let entries = Entries::default();
        let last = u64::try_from(2 * KEPT_ENTRIES).unwrap();
        (1..=last).for_each(|at| entries.push(at, Content::Blank(true)));
        let oldest = last / 2;
        assert_eq!(kept(&entries, oldest - 1), None);
        let (mut delivered, mut parts) = (oldest, 0);
        while let Some(next) = kept(&entries, delivered).unwrap().last() {
            delivered = *next;
            parts += 1;
        }
        assert_eq!((delivered, parts), (last, KEPT_ENTRIES / HANDED_OUT));
    }

    #[test]
    fn large_entries_evict_older_ones_but_never_themselves() {
        let entries = Entries::default();
        let push = |at, bytes| entries.push(at, Content::Proposal(vec![0; bytes].into()));
        (1..=10).for_each(|at| push(at, KEPT_BYTES / 4));
        assert_eq!((kept(&entries, 5), kept(&entries, 6)), (None, Some(vec![7, 8, 9, 10])));
        push(11, KEPT_BYTES + 1);
        assert_eq!(kept(&entries, 10), Some(vec![11]));
        push(12, 1);
        assert_eq!((kept(&entries, 10), kept(&entries, 11)), (None, Some(vec![12])));
    }
}

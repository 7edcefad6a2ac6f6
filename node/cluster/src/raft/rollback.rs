//! Detects that this node's disk has returned to an earlier time, and holds the state of its [`Recovery`] (LEASES.md R27).
//!
//! The leader records the term and the last committed entry that each member has stored, and sends these bounds to all members.
//! Every call carries the called node's own bound. A node that has less than its bound was rolled back.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use muster_base::blocking;
use muster_core::voter_rollback::{LogPosition, Recovery, Stored};
use muster_proto::v1;
use muster_storage::{Position, durable};
use openraft::RaftMetrics;
use prost::Message;

use super::network::Group;
use super::types::{LogId, TypeConfig, position};

/// The bounds are kept in this file, so that a rollback is also detected after all hosts have restarted.
const FILE: &str = "peers";
/// The interval at which changed bounds are written.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// More than a cluster has members. The lowest bounds, which are those of former members, are dropped.
const MAX_BOUNDS: usize = 32;

/// The bounds of all members, and this node's recovery. Clones share them.
#[derive(Clone)]
pub(crate) struct Rollback {
    id: u64,
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    /// The highest term and entry that this process has read from the disk or written to it.
    own: Stored,
    /// The voters in its log.
    voters: Vec<BTreeSet<u64>>,
    bounds: BTreeMap<u64, Stored>,
    /// Incremented by each change of `bounds`.
    version: u64,
    recovery: Option<Recovery>,
    /// A rolled-back member has refused a call of this node.
    was_refused: bool,
}

pub(super) fn log_position(id: Option<&LogId>) -> LogPosition {
    id.map(position).map_or((0, 0), |at| (at.term, at.index))
}

fn from_wire(stored: &v1::RaftStored) -> Stored {
    Stored { term: stored.term, log: stored.log.map_or((0, 0), |id| (id.term, id.index)) }
}

fn to_wire(node: u64, Stored { term, log }: Stored) -> v1::RaftStored {
    v1::RaftStored { node, term, log: Some(v1::RaftLogId { term: log.0, index: log.1 }), voters: Vec::new() }
}

impl Inner {
    fn raise(&mut self, node: u64, stored: Stored) {
        let bound = self.bounds.entry(node).or_default();
        if bound.is_rollback_of(stored) {
            *bound = bound.merge(stored);
            self.version += 1;
        }
        if self.bounds.len() > MAX_BOUNDS
            && let Some((&lowest, _)) = self.bounds.iter().min_by_key(|(_, bound)| bound.log)
        {
            self.bounds.remove(&lowest);
        }
    }
}

impl Rollback {
    pub(super) fn new(id: u64) -> Self {
        Self { id, inner: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a term or an entry of this node. It must be called before a peer can learn of them.
    pub(super) fn stores(&self, term: u64, log: Option<Position>) {
        let mut inner = self.lock();
        inner.own = inner.own.merge(Stored { term, log: log.map_or((0, 0), |at| (at.term, at.index)) });
    }

    pub(super) fn set_voters(&self, voters: Vec<BTreeSet<u64>>) {
        self.lock().voters = voters;
    }

    /// Records the progress of all members. Only a leader calls it, and a leader has nothing to recover.
    pub(super) fn note_progress(&self, metrics: &RaftMetrics<TypeConfig>) {
        let mut inner = self.lock();
        let Some(members) = &metrics.replication else { return };
        inner.recovery = None;

        // An entry that is not committed may be removed from a member's log again.
        let committed = log_position(metrics.local_committed.as_ref());
        for (node, matched) in members.iter().filter(|(_, matched)| matched.is_some()) {
            let log = log_position(matched.as_ref()).min(committed);
            inner.raise(*node, Stored { term: log.0, log });
        }
    }

    /// Records that a rolled-back member has refused a call.
    pub(super) fn note_refusal(&self) {
        self.lock().was_refused = true;
    }

    /// Whether a rolled-back member has refused a call since this function last returned true.
    pub(super) fn take_refusal(&self) -> bool {
        std::mem::take(&mut self.lock().was_refused)
    }

    /// Records that a node has given its vote in a term.
    pub(super) fn note_vote(&self, node: u64, term: u64) {
        self.lock().raise(node, Stored { term, ..Stored::default() });
    }

    /// Adopts the bounds that a leader has sent.
    pub(super) fn adopt(&self, bounds: &[v1::RaftStored]) {
        for bound in bounds.iter().take(MAX_BOUNDS) {
            self.lock().raise(bound.node, from_wire(bound));
        }
    }

    pub(super) fn bound_of(&self, node: u64) -> Option<v1::RaftStored> {
        let inner = self.lock();
        let voters =
            inner.voters.iter().map(|ids| v1::RaftVoterSet { ids: ids.iter().copied().collect() }).collect();
        inner.bounds.get(&node).map(|bound| v1::RaftStored { voters, ..to_wire(node, *bound) })
    }

    /// Returns all bounds, unless they are those of the version `sent`, which is updated.
    pub(super) fn bounds_since(&self, sent: &mut u64) -> Vec<v1::RaftStored> {
        let inner = self.lock();
        if std::mem::replace(sent, inner.version) == inner.version {
            return Vec::new();
        }
        inner.bounds.iter().map(|(node, bound)| to_wire(*node, *bound)).collect()
    }

    /// Compares this node's state with the bound that a peer has sent, and begins the recovery after a rollback.
    pub(super) fn check(&self, peer: u64, bound: Option<&v1::RaftStored>) {
        let Some((bound, known)) = bound.map(|bound| (bound, from_wire(bound))) else { return };
        let mut inner = self.lock();
        if inner.recovery.is_none() && inner.own.is_rollback_of(known) {
            tracing::warn!(
                peer,
                has = ?inner.own,
                had = ?known,
                "the Raft log of this node was rolled back: its disk was restored from an older copy, or has lost writes; \
                 it is copied from the leader again"
            );
            // The node may have become a voter, or the voters may have changed, since the time that its disk has returned to.
            let theirs: Vec<BTreeSet<u64>> =
                bound.voters.iter().map(|set| set.ids.iter().copied().collect()).collect();
            let voters =
                if theirs.iter().any(|set| set.contains(&self.id)) { theirs } else { inner.voters.clone() };
            inner.recovery = Some(Recovery::new(self.id, voters));
            // The saved bound continues the recovery after a restart.
            inner.raise(self.id, known);
        }
    }

    /// Records the state that a peer has shown.
    pub(super) fn hear(&self, peer: u64, shown: Stored) {
        if let Some(recovery) = &mut self.lock().recovery {
            recovery.hear(peer, shown);
        }
    }

    /// See [`Recovery::may_vote_for`].
    pub(super) fn may_vote_for(&self, candidate: u64, claim: Stored) -> bool {
        self.lock().recovery.as_ref().is_none_or(|recovery| recovery.may_vote_for(candidate, claim))
    }

    /// See [`Recovery::admit`].
    pub(super) fn admit(&self, leader: u64, term: u64, committed: Option<&LogId>) -> bool {
        self.lock()
            .recovery
            .as_mut()
            .is_none_or(|recovery| recovery.admit(leader, term, log_position(committed)))
    }

    /// See [`Recovery::admits_snapshot`].
    pub(super) fn admits_snapshot(&self, term: u64) -> bool {
        self.lock().recovery.as_ref().is_none_or(|recovery| recovery.admits_snapshot(term))
    }

    /// Records that a leader's log is on the disk up to this entry.
    pub(super) fn matched(&self, matched: Option<&LogId>) {
        if self.lock().recovery.take_if(|recovery| recovery.ends_at(log_position(matched))).is_some() {
            tracing::info!("the Raft log of this node is complete again");
        }
    }

    /// During a recovery, the voters that have not shown their state.
    pub(super) fn awaited(&self) -> Option<BTreeSet<u64>> {
        self.lock().recovery.as_ref().map(Recovery::awaited)
    }

    /// Reads the saved bounds. A missing or damaged file only weakens the detection until a leader has sent them again.
    pub(super) fn load(&self, directory: &Path, group: Group) {
        let bytes = std::fs::read(directory.join(FILE)).unwrap_or_default();
        let file = v1::RaftStoredFile::decode(bytes.as_slice()).unwrap_or_default();
        if (&file.cluster_id[..], file.incarnation)
            == (&group.cluster_id.to_be_bytes()[..], group.incarnation)
        {
            self.adopt(&file.stored);
        }
    }

    /// Saves the bounds after each change, until the future is dropped.
    pub(super) async fn keep_saved(self, directory: PathBuf, group: Group) {
        let mut saved = self.lock().version;
        loop {
            tokio::time::sleep(SAVE_INTERVAL).await;
            let mut version = saved;
            let stored = self.bounds_since(&mut version);
            if stored.is_empty() {
                continue;
            }
            let cluster_id = group.cluster_id.to_be_bytes().to_vec().into();
            let bytes =
                v1::RaftStoredFile { cluster_id, incarnation: group.incarnation, stored }.encode_to_vec();
            let path = directory.join(FILE);
            // The monitor reports a full or failed disk.
            if let Ok(Ok(())) = blocking::run(move || durable::replace_file(&path, &bytes)).await {
                saved = version;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: Group = Group { cluster_id: 7, incarnation: 1 };

    #[tokio::test(start_paused = true)]
    async fn the_bounds_survive_a_restart_but_not_a_disaster_recovery() {
        let (directory, before) = (tempfile::tempdir().unwrap(), Rollback::new(1));
        let saving = tokio::spawn(before.clone().keep_saved(directory.path().to_owned(), GROUP));
        tokio::time::sleep(SAVE_INTERVAL / 2).await;
        before.adopt(&[to_wire(2, Stored { term: 3, log: (2, 40) })]);
        tokio::time::sleep(SAVE_INTERVAL).await;
        saving.abort();
        for (incarnation, expected) in [(1, before.bound_of(2)), (2, None)] {
            let after = Rollback::new(1);
            after.load(directory.path(), Group { incarnation, ..GROUP });
            assert_eq!(after.bound_of(2), expected);
        }
    }

    #[test]
    fn a_forgotten_vote_or_entry_is_a_rollback() {
        for (term, index, is_rollback) in [(3, 40, false), (2, 9, false), (4, 40, true), (3, 41, true)] {
            let rollback = Rollback::new(1);
            rollback.stores(3, Some(Position { term: 2, index: 40 }));
            rollback.check(2, Some(&to_wire(1, Stored { term, log: (2, index) })));
            assert_eq!(rollback.awaited().is_some(), is_rollback, "term {term}, entry {index}");
        }
    }
}

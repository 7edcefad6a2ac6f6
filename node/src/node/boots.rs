//! Records the boots with which this voter announced itself (LEASES.md R8), so that it can detect a duplicate: a clone
//! of its data directory, or the original of a restored one. Two agents that respond to heartbeats as the same voter
//! could grant one lease to two hosts.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use muster_core::id::{BootId, NodeId, Revision};
use muster_core::state::{State, features};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use muster_storage::{FileError, durable};

const FILE: &str = "boots.json";
/// So many starts may go by without one being seen in the state. After more of them, all without a quorum, the next boot in
/// the state is taken for this voter's own.
const MAX_ANNOUNCED: usize = 10_000;

/// What is in the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// The newest one that was seen applied, and at which revision. `None`: none yet, or too many since.
    seen: Option<(Revision, BootId)>,
    /// Those announced since, each of which may have been applied.
    announced: Vec<BootId>,
}

/// The record of this start.
#[derive(Clone, Debug)]
pub(super) struct Boots {
    path: PathBuf,
    me: NodeId,
    now: BootId,
    /// As it stands in the file, or shall.
    record: Arc<Mutex<Record>>,
    is_written: Arc<AtomicBool>,
}

impl Boots {
    /// Notes this start.
    pub(super) fn begin(data_dir: &Path, me: NodeId, now: BootId) -> Self {
        let path = data_dir.join(FILE);
        // What a crash left half-written can't be there: the file is replaced whole. One that can't be read says nothing.
        let known = std::fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let mut record: Record = known.unwrap_or_default();
        if record.announced.len() >= MAX_ANNOUNCED {
            record = Record::default();
        }
        record.announced.push(now);
        let boots = Self { path, me, now, record: Arc::new(Mutex::new(record)), is_written: Arc::default() };
        boots.is_noted();
        boots
    }

    /// Whether this start is in the file: nobody may hear of it before, or the next start would take it for a twin's. Tries
    /// once more if it is not, as on a disk that was full.
    pub(super) fn is_noted(&self) -> bool {
        if !self.is_written.load(Ordering::Acquire) {
            let record = self.record.lock().unwrap_or_else(PoisonError::into_inner);
            match self.write(&record) {
                Ok(()) => self.is_written.store(true, Ordering::Release),
                Err(error) => {
                    tracing::warn!(%error, why = %error.source, "cannot record this start; this node does not vote until it is recorded")
                }
            }
        }
        self.is_written.load(Ordering::Acquire)
    }

    fn write(&self, record: &Record) -> Result<(), FileError> {
        let text = serde_json::to_vec(record).expect("a record has only numbers");
        durable::replace_file(&self.path, &text)
    }

    /// Whether the state names a boot of this voter that it never had. An older state than the one in which it last saw itself
    /// says nothing.
    pub(super) fn has_twin(&self, state: &State) -> bool {
        let Some(current) = state.nodes.get(&self.me).and_then(|node| node.boot) else { return false };
        let mut record = self.record.lock().unwrap_or_else(PoisonError::into_inner);
        if !state.has_features(features::LEVEL_3_STRICT_APPLY) {
            // An older agent may have run here since, which wrote down nothing.
            record.seen = None;
        }
        match record.seen {
            Some((at, seen)) if state.revision >= at => {
                current != seen && !record.announced.contains(&current)
            }
            Some(_) | None => false,
        }
    }

    /// Returns once a twin is seen.
    pub(super) async fn twin(&self, mut states: watch::Receiver<Arc<State>>) {
        let mut noted = false;
        loop {
            let state = Arc::clone(&states.borrow_and_update());
            if self.has_twin(&state) {
                return;
            }
            if !noted && state.nodes.get(&self.me).and_then(|node| node.boot) == Some(self.now) {
                noted = true;
                self.note_seen(state.revision);
            }
            if states.changed().await.is_err() {
                // The agent ends; there is nothing to see any more.
                std::future::pending::<()>().await;
            }
        }
    }

    fn note_seen(&self, at: Revision) {
        let record = Record { seen: Some((at, self.now)), announced: Vec::new() };
        if let Err(error) = self.write(&record) {
            // The older record stands for the same boots, and more.
            tracing::warn!(%error, "boots.json can't be written");
        }
        *self.record.lock().unwrap_or_else(PoisonError::into_inner) = record;
    }
}

#[cfg(test)]
mod tests {
    use muster_core::command::{Command, NodeDescription};
    use muster_core::time::Timestamp;

    use super::*;

    const ME: NodeId = NodeId(1);

    const NOW: Timestamp = Timestamp(0);

    fn cluster() -> State {
        let features = (features::LOWEST, features::HIGHEST);
        muster_fixtures::founded(NOW, NodeDescription { features, ..NodeDescription::default() })
    }

    fn announce(state: &mut State, boot: u64) {
        let replaces = state.nodes[&ME].boot;
        muster_fixtures::write(state, NOW, Command::VoterUp { voter: ME, boot: BootId(boot), replaces });
    }

    #[tokio::test]
    async fn only_a_boot_that_it_never_had_is_a_twin_s() {
        let dir = tempfile::tempdir().unwrap();
        let begin = |boot| Boots::begin(dir.path(), ME, BootId(boot));
        let mut state = cluster();
        announce(&mut state, 7);
        let first = begin(8);
        assert!(!first.has_twin(&state), "the boots before the first record are unknown");
        announce(&mut state, 8);
        let (tell, states) = watch::channel(Arc::new(state.clone()));
        let watching = first.clone();
        let twin = tokio::spawn(async move { watching.twin(states).await });
        while begin(9).record.lock().unwrap().seen.is_none() {
            tokio::task::yield_now().await;
        }
        // It crashed before it saw itself applied: both its boots are its own, and so is an older state.
        announce(&mut state, 9);
        let third = begin(10);
        assert!(!third.has_twin(&state));
        assert!(!third.has_twin(&State { revision: Revision(0), ..state.clone() }));
        announce(&mut state, 66);
        assert!(third.has_twin(&state), "a clone has announced itself");
        let went_back = begin(11);
        let older = State { features: 0, ..state.clone() };
        assert!(!went_back.has_twin(&older) && !went_back.has_twin(&state), "an older agent had that boot");
        tell.send_replace(Arc::new(state));
        twin.await.unwrap();
    }
}

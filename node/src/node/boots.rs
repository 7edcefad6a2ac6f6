//! Records the boots with which this voter announced itself (LEASES.md R8), so that it can detect a duplicate: a clone
//! of its data directory, or the original of a restored one. Two agents that respond to heartbeats as the same voter
//! could grant one lease to two hosts.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use muster_core::id::{BootId, NodeId, Revision};
use muster_core::state::State;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use muster_storage::{FileError, durable};

const FILE: &str = "boots.json";
/// The maximum number of starts that are recorded without one appearing in the state. After more, all without a quorum, the next
/// boot in the state is assumed to be this voter's own.
const MAX_ANNOUNCED: usize = 10_000;

/// The contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// The newest boot that was seen applied, with its revision. `None` if there is none yet, or too many were announced since.
    seen: Option<(Revision, BootId)>,
    /// The boots announced since then, each of which may have been applied.
    announced: Vec<BootId>,
}

/// The record of this agent.
#[derive(Clone, Debug)]
pub(super) struct Boots {
    path: PathBuf,
    me: NodeId,
    /// The contents that the file has, or will have once it is written.
    record: Arc<Mutex<Record>>,
    /// Changed only under the lock of `record`.
    is_written: Arc<AtomicBool>,
}

impl Boots {
    /// Reads the file, and records the voter's first boot under this agent.
    pub(super) fn begin(data_dir: &Path, me: NodeId, boot: BootId) -> Self {
        let path = data_dir.join(FILE);
        // The file is replaced atomically, so a crash cannot leave it half-written. An unreadable file counts as empty.
        let known = std::fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let boots = Self {
            path,
            me,
            record: Arc::new(Mutex::new(known.unwrap_or_default())),
            is_written: Arc::default(),
        };
        boots.note(boot);
        boots
    }

    /// Records a boot, and returns whether it is in the file. It must not be announced before that, or the next start would
    /// mistake it for a duplicate's. Retries the write if it failed, for example on a full disk.
    pub(super) fn note(&self, boot: BootId) -> bool {
        let mut record = self.record.lock().unwrap_or_else(PoisonError::into_inner);
        if !record.announced.contains(&boot) && record.seen.is_none_or(|(_, seen)| seen != boot) {
            if record.announced.len() >= MAX_ANNOUNCED {
                *record = Record::default();
            }
            record.announced.push(boot);
            self.is_written.store(false, Ordering::Release);
        }
        if !self.is_written.load(Ordering::Acquire) {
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

    /// Whether the state names a boot that this voter never had. A state older than the one in which it last saw its own boot
    /// proves nothing.
    pub(super) fn has_twin(&self, state: &State) -> bool {
        let Some(current) = state.nodes.get(&self.me).and_then(|node| node.boot) else { return false };
        let record = self.record.lock().unwrap_or_else(PoisonError::into_inner);
        match record.seen {
            Some((at, seen)) if state.revision >= at => {
                current != seen && !record.announced.contains(&current)
            }
            Some(_) | None => false,
        }
    }

    /// Returns once a duplicate is detected. `boot` returns the voter's current boot.
    pub(super) async fn twin(&self, mut states: watch::Receiver<Arc<State>>, boot: impl Fn() -> BootId) {
        let mut noted = None;
        loop {
            let state = Arc::clone(&states.borrow_and_update());
            let own = state.nodes.get(&self.me).and_then(|node| node.boot).filter(|known| *known == boot());
            if own.is_none() && self.has_twin(&state) {
                return;
            }
            if let Some(own) = own.filter(|own| noted != Some(*own)) {
                noted = Some(own);
                self.note_seen(state.revision, own);
            }
            if states.changed().await.is_err() {
                // The agent is stopping, so no further state will arrive.
                std::future::pending::<()>().await;
            }
        }
    }

    fn note_seen(&self, at: Revision, boot: BootId) {
        let mut record = self.record.lock().unwrap_or_else(PoisonError::into_inner);
        // The voter may have restarted since.
        let earlier = record.announced.iter().position(|known| *known == boot).map_or(0, |index| index + 1);
        record.announced.drain(..earlier);
        record.seen = Some((at, boot));
        if let Err(error) = self.write(&record) {
            // The older record covers the same boots, and more.
            tracing::warn!(%error, "boots.json can't be written");
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_core::command::Command;
    use muster_core::time::Timestamp;

    use super::*;

    const ME: NodeId = NodeId(1);

    const NOW: Timestamp = Timestamp(0);

    fn cluster() -> State {
        muster_fixtures::newest()
    }

    fn announce(state: &mut State, boot: u64) {
        let replaces = state.nodes[&ME].boot;
        muster_fixtures::write(state, NOW, Command::VoterUp { voter: ME, boot: BootId(boot), replaces });
    }

    #[tokio::test]
    async fn only_an_unknown_boot_id_indicates_a_clone() {
        let dir = tempfile::tempdir().unwrap();
        let begin = |boot| Boots::begin(dir.path(), ME, BootId(boot));
        let mut state = cluster();
        announce(&mut state, 7);
        let first = begin(8);
        assert!(!first.has_twin(&state), "the boots before the first record are unknown");
        announce(&mut state, 8);
        let (publisher, states) = watch::channel(Arc::new(state.clone()));
        let watching = first.clone();
        let twin = tokio::spawn(async move { watching.twin(states, || BootId(8)).await });
        while begin(9).record.lock().unwrap().seen.is_none() {
            tokio::task::yield_now().await;
        }
        // It crashed before it saw its boot applied: it recognises both boots as its own, and accepts an older state too.
        announce(&mut state, 9);
        let third = begin(10);
        assert!(!third.has_twin(&state));
        assert!(!third.has_twin(&State { revision: Revision(0), ..state.clone() }));
        announce(&mut state, 66);
        assert!(third.has_twin(&state), "a clone has announced itself");

        publisher.send_replace(Arc::new(state));
        twin.await.unwrap();
    }
}

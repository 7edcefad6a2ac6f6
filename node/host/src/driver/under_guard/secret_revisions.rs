//! Records the revision of the secrets with which a task was started, so that an outdated value can be reported.
//!
//! Every start fetches values that are at least as new as its placement, so only a start after a later change needs a record.
//! The records are in the run directory, and therefore survive a restart of the agent for as long as the tasks do.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use muster_base::blocking;
use muster_core::id::{Generation, Revision};
use muster_core::state::State;
use muster_guard::atomic_file::{self, Durability, Readers};

use super::UnderGuard;
use crate::driver::{StartOrder, TaskId};

const DIRECTORY: &str = "secret-revisions";

fn record_path(directory: &Path, id: &TaskId, generation: Generation) -> PathBuf {
    directory.join(format!("{}.{}.{}.{}", generation.0, id.slot.service, id.slot.index, id.task))
}

/// A revision at which the secrets of a task's latest start were current.
pub async fn at_start(run_dir: &Path, id: &TaskId, generation: Generation) -> Revision {
    let path = record_path(&run_dir.join(DIRECTORY), id, generation);
    let recorded = blocking::run(move || fs::read_to_string(path).ok()?.parse().ok()).await;
    Revision(recorded.ok().flatten().unwrap_or(generation.0))
}

impl UnderGuard {
    /// This precedes the fetch of the values, which are therefore never older than the record.
    pub(super) async fn record_secret_revision(&self, order: &StartOrder) {
        let Some(state) = &self.state else { return };
        let Some(run_dir) = self.guard.run_dir() else { return };

        let state = Arc::clone(&state.borrow());
        let secrets =
            order.spec.secrets_read_at_start().into_iter().filter_map(|name| state.secrets.get(name));
        let newest = secrets.map(|secret| secret.revision).max();
        let Some(revision) = newest.filter(|revision| revision.0 > order.generation.0) else { return };

        let directory = run_dir.join(DIRECTORY);
        let path = record_path(&directory, &order.id, order.generation);
        let stored = blocking::run(move || store(&state, &directory, &path, revision)).await;
        if let Err(error) = stored.map_err(io::Error::other).and_then(|result| result) {
            tracing::warn!(task = %order.id, "the revision of the task's secrets was not recorded: {error}");
        }
    }
}

/// Also removes the records of placements that have ended.
fn store(state: &State, directory: &Path, path: &Path, revision: Revision) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    let has_ended = |generation: u64| {
        generation <= state.revision.0
            && state.slots.values().all(|slot| slot.placement(Generation(generation)).is_none())
    };
    for entry in fs::read_dir(directory)?.flatten() {
        let generation = entry.file_name().to_str().and_then(|name| name.split_once('.')?.0.parse().ok());
        if generation.is_some_and(has_ended) {
            let _removed_by_another_start = fs::remove_file(entry.path());
        }
    }
    let temporary = PathBuf::from(format!("{}~", path.display()));
    let content = revision.0.to_string();
    atomic_file::replace(path, &temporary, content.as_bytes(), Readers::Owner, Durability::None)
        .map_err(|error| error.source)
}

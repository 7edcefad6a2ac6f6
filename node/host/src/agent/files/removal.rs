//! Removes the files of instances that have ended.

use std::sync::Arc;
use std::time::Duration;

use muster_core::id::Generation;
use muster_core::problem::{Problem, kind};
use muster_core::state::State;

use super::Files;
use crate::driver::TaskId;
use crate::driver::files::{FileError, TaskFiles, is_alive};

/// The pause before another attempt, while a task is still stopping or the removal fails.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// The interval at which records are examined without a change of the state, which may precede the end of a start.
const IDLE_PAUSE: Duration = Duration::from_secs(60);

/// Runs until the sender of the state is dropped.
pub(super) async fn run(files: &Files, store: &TaskFiles) {
    let mut states = files.state.clone();
    loop {
        let state = Arc::clone(&states.borrow_and_update());
        let mut problems = Vec::new();
        let mut is_unfinished = false;
        for (id, generation) in store.tasks().into_iter().filter(|(id, at)| has_ended(&state, id, *at)) {
            let result = remove(files, store, &id, generation).await;
            is_unfinished |= result != Ok(true);
            if let Err(error @ FileError::Failed(_)) = result {
                let message = format!("the files of {id} on {} cannot be removed: {error}", files.node_name);
                problems.push(Problem::new(kind::FILE_FAILED, message));
            }
        }
        drop(state);
        files.problems.set("file removal", problems);
        if is_unfinished {
            tokio::time::sleep(RETRY_PAUSE).await;
        } else if let Ok(Err(_)) = tokio::time::timeout(IDLE_PAUSE, states.changed()).await {
            return;
        }
    }
}

/// A state that is older than a placement says nothing about it.
fn has_ended(state: &State, id: &TaskId, generation: Generation) -> bool {
    generation.0 <= state.revision.0
        && state.slots.get(&id.slot).is_none_or(|slot| slot.placement(generation).is_none())
}

/// Returns whether the files of this generation are gone.
async fn remove(
    files: &Files,
    store: &TaskFiles,
    id: &TaskId,
    generation: Generation,
) -> Result<bool, FileError> {
    let lock = store.lock(&id.slot.service).await;
    let Some(record) = store.record(id).filter(|record| record.generation == generation) else {
        return Ok(true);
    };
    if is_alive(&files.driver, id).await {
        return Ok(false);
    }
    lock.remove(&files.driver, &record).await.map(|()| true)
}

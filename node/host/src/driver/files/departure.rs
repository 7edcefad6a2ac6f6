//! Removes the files of all tasks when a host leaves its cluster. The guard has exited by then, so the calling process does the
//! work of the writer itself.

use std::path::Path;

use muster_runners::files::{self as runner, Layout};

use super::records::Records;
use super::removal_job;

/// Removes the files as if each instance had ended. No task may be running, and the agent must have stopped managing files.
/// Returns one message for each task whose files remain.
pub async fn remove_all(run_dir: &Path, data_dir: &Path) -> Vec<String> {
    let records = Records::load(run_dir, data_dir);
    let mut failures = Vec::new();
    for (id, _) in records.tasks() {
        let Some(record) = records.get(&id) else { continue };
        let job = removal_job(Layout::new(run_dir, &id, record.is_container), records.removable(&record));
        let removed = match runner::remove(&job) {
            Ok(()) => records.remove(&id).await,
            failed => failed,
        };
        failures.extend(removed.err().map(|failure| format!("{id}: {}", failure.reason)));
    }
    failures
}

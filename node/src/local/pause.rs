//! Keeps the [`pause_file`] in line with the state.

use std::path::PathBuf;
use std::sync::Arc;

use muster_base::pause_file;
use muster_core::state::State;
use tokio::sync::watch;

pub(super) async fn run(run_dir: PathBuf, mut states: watch::Receiver<Arc<State>>) {
    let path = run_dir.join(pause_file::NAME);
    let mut written = None;
    loop {
        let until = states.borrow_and_update().pause.as_ref().map(|pause| pause.window.until);
        // Without a pause, the file is needed only to end an earlier one.
        if written.replace(until) != Some(until)
            && (until.is_some() || path.exists())
            && let Err(error) = pause_file::write(&path, until)
        {
            tracing::warn!(%error, "cannot write {}; virtual IPs do not wait for their links during a pause", path.display());
        }
        if states.changed().await.is_err() {
            return;
        }
    }
}

//! Shortens the shutdown of a primary in a switchover. Clients wait from its start until the next primary is open.

use std::time::Duration;

use crate::replica::backend::Error;
use crate::replica::postgres::sql::Session;
use crate::task_clock;

/// After a checkpoint that is this short, the shutdown has little left to write.
const SHORT_CHECKPOINT: Duration = Duration::from_millis(50);
/// The most checkpoints before one switchover. Each makes the following writes log full pages.
const MAX_CHECKPOINTS: usize = 5;
/// No further checkpoint is started after this time, so that the switchover stays within its limit of two minutes.
const REPEAT_TIME: Duration = Duration::from_secs(20);

/// Writes the dirty pages while clients are still served. They change more pages meanwhile, so this takes several checkpoints.
pub(super) async fn flush(mut session: Session) -> Result<(), Error> {
    let deadline = task_clock::now() + REPEAT_TIME;
    for _ in 0..MAX_CHECKPOINTS {
        let started = task_clock::now();
        session.checkpoint().await?;
        let now = task_clock::now();
        if now - started <= SHORT_CHECKPOINT || now >= deadline {
            break;
        }
    }
    Ok(())
}

//! Shortens the shutdown of a primary in a switchover. Clients wait from its start until the next primary is open.

use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use crate::replica::backend::Error;
use crate::replica::postgres::Postgres;
use crate::replica::postgres::sql::Session;
use crate::replica::say;
use crate::task_clock;

/// After a checkpoint that is this short, the shutdown has little left to write.
const SHORT_CHECKPOINT: Duration = Duration::from_millis(50);
/// The most checkpoints before one switchover. Each makes the following writes log full pages.
const MAX_CHECKPOINTS: usize = 5;
/// No further checkpoint is started after this time, so that the switchover stays within its limit of two minutes.
const REPEAT_TIME: Duration = Duration::from_secs(20);
/// The most segments that are left to the next primary: one that is being archived, the current one, and its successor.
const MAX_LEFT_SEGMENTS: usize = 3;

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

impl Postgres {
    /// Stops without archiving the last segment, which can take seconds. As after a failover, the next primary adds it to the
    /// archive.
    pub(super) async fn stop_for_switchover(&mut self) {
        let is_suspended = self.suspend_archiving().await.unwrap_or_else(|error| {
            say(format_args!("the shutdown waits for archive_command: {error}"));
            false
        });
        self.shut_down().await;
        // If this copy were promoted later, it would archive them again, which many commands refuse.
        for ready in self.last_unarchived().filter(|_| is_suspended).unwrap_or_default() {
            fs::rename(&ready, ready.with_extension("done"))
                .map_err(Error::io("rename", &ready))
                .unwrap_or_else(say);
        }
    }

    /// A command that is running finishes, so the archive gets no partial file. Returns false if the archiver has a backlog, or
    /// if the next primary could remove the segments before it has queued them.
    async fn suspend_archiving(&mut self) -> Result<bool, Error> {
        const KEPT: &str = "SELECT pg_size_bytes(current_setting('wal_keep_size')) \
            / pg_size_bytes(current_setting('wal_segment_size')) AS segments";
        if self.layout.spec.archive.is_none()
            || !self.server.is_started()
            || self.last_unarchived().is_none_or(|ready| ready.len() > 1)
            || self.session.row(KEPT).await?.number::<usize>("segments") < Some(2 * MAX_LEFT_SEGMENTS)
        {
            return Ok(false);
        }
        say(
            "leaving the last WAL segment to the next primary; PostgreSQL may warn that archiving is not configured",
        );
        // The file is generated again at the next start.
        let path = self.config_path();
        let file = fs::OpenOptions::new().append(true).open(&path);
        file.and_then(|mut file| file.write_all(b"archive_command = ''\n"))
            .map_err(Error::io("write", &path))?;
        self.settings.invalidate();
        self.session.rows("SELECT pg_reload_conf()").await?;
        self.session.ping().await?;
        Ok(true)
    }

    /// The status files of the segments that wait for the archiver; `None` if they are too many, or other files wait too.
    fn last_unarchived(&self) -> Option<Vec<PathBuf>> {
        let entries = fs::read_dir(self.layout.wal().join("archive_status")).ok()?.flatten();
        let ready: Vec<_> = entries
            .map(|entry| entry.path())
            .filter(|path| path.extension().is_some_and(|extension| extension == "ready"))
            .take(MAX_LEFT_SEGMENTS + 1)
            .collect();
        let is_segment = |path: &PathBuf| path.with_extension("").extension().is_none();
        (ready.len() <= MAX_LEFT_SEGMENTS && ready.iter().all(is_segment)).then_some(ready)
    }
}

//! A delayed standby (P14). It has received WAL that it must not apply yet, so its position is that of its replay.
//!
//! After a failover, the end of that WAL may be unknown to the new primary. It is cut off, because `pg_rewind` would bring the
//! data up to date and so end the delay.

use std::fs;
use std::io::{self, Read, Seek};
use std::path::Path;

use muster_core::promotion::{Directive, Order, Position, is_prefix};

use super::sql::Row;
use super::tools::ControlData;
use super::{Postgres, history, remove_file};
use crate::replica::backend::Error;
use crate::replica::log_line;

/// The wait event of a startup process that holds back a commit.
const DELAYING: &str = "RecoveryApplyDelay";
/// The length of the name of a WAL segment.
const SEGMENT_NAME_BYTES: usize = 24;

impl Postgres {
    /// The position of the replay, which continues. No election depends on it.
    pub(super) async fn replay_position(&mut self, directive: &Directive) -> Result<Position, Error> {
        self.require_ready(directive).await?;
        self.configure(directive).await?;
        let row = self.session.row("SELECT pg_last_wal_replay_lsn() AS replayed").await?;
        let offset =
            row.lsn("replayed").ok_or_else(|| Error::Failed("PostgreSQL returned no position".to_owned()))?;
        Ok(Position { timeline: self.session.replay_timeline().await?, offset })
    }

    /// Stops a server that has not reached the primary's timeline, and removes the WAL after the end of its own.
    pub(super) async fn discard_abandoned_wal(
        &mut self,
        directive: &Directive,
        response: Position,
    ) -> Result<(), Error> {
        let Order::Follow { forks, .. } = &directive.order else { return Ok(()) };
        if response.timeline == directive.timeline {
            return Ok(());
        }
        self.shut_down().await;
        let control = ControlData::read(&self.layout).await?;
        let applied = response
            .max(control.position("Latest checkpoint's TimeLineID", "Latest checkpoint location")?)
            .max(control.position("Min recovery ending loc's timeline", "Minimum recovery ending location")?);
        if !is_prefix(applied, directive.timeline, forks) {
            // The next response shows this, and leads to a rewind.
            return Err(Error::Pending("it has applied WAL that the primary lacks".to_owned()));
        }
        let Some(fork) = history::ancestry(forks).find(|fork| fork.parent.timeline == applied.timeline)
        else {
            return Ok(());
        };
        log_line(format_args!(
            "keeping the delay: removing the WAL after the end of timeline {}",
            applied.timeline
        ));
        cut(&self.layout.wal(), fork.parent, self.running.segment_bytes)?;
        history::remove_later(&self.layout.wal(), applied.timeline)
    }

    /// Whether the server has WAL left to apply. Until it has none, it does not start a receiver.
    pub(super) fn has_wal_to_apply(&mut self, status: &Row) -> bool {
        let before = std::mem::replace(&mut self.standby.replayed, status.lsn("replayed"));
        status.text("wait_event") == DELAYING
            || status.is_true("is_paused")
            || super::standby::waits_for_query(status)
            || (before.is_some() && before < self.standby.replayed)
    }
}

/// Makes `end` the end of the WAL. It can be repeated after an interruption.
fn cut(wal: &Path, end: Position, segment_bytes: u64) -> Result<(), Error> {
    let last = history::segment_name(end, segment_bytes);
    let names = fs::read_dir(wal).map_err(Error::io("read", wal))?.flatten();
    for name in names.filter_map(|entry| entry.file_name().into_string().ok()) {
        // Names are ordered by timeline, then by position.
        if name.len() == SEGMENT_NAME_BYTES
            && name.bytes().all(|byte| byte.is_ascii_hexdigit())
            && name > last
        {
            remove_file(&wal.join(format!("archive_status/{name}.done")))?;
            remove_file(&wal.join(name))?;
        }
    }
    let path = wal.join(last);
    let clear = || {
        // A segment of another size would be rejected, so its end is overwritten.
        let mut file = fs::OpenOptions::new().write(true).open(&path)?;
        let kept = end.offset % segment_bytes;
        file.seek(io::SeekFrom::Start(kept))?;
        io::copy(&mut io::repeat(0).take(segment_bytes - kept), &mut file)?;
        file.sync_all()
    };
    if path.exists() {
        clear().map_err(Error::io("write", &path))?;
    }
    fs::File::open(wal).and_then(|directory| directory.sync_all()).map_err(Error::io("write", wal))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_wal_after_the_end_is_removed() {
        let root = tempfile::tempdir().unwrap();
        let path =
            |timeline, offset| root.path().join(history::segment_name(Position { timeline, offset }, 4));
        let files = [(1, 8), (2, 4), (2, 8), (2, 12), (3, 8)];
        for (timeline, offset) in files {
            fs::write(path(timeline, offset), "wxyz").unwrap();
        }
        cut(root.path(), Position { timeline: 2, offset: 9 }, 4).unwrap();
        let left =
            files.map(|(timeline, offset)| fs::read_to_string(path(timeline, offset)).unwrap_or_default());
        assert_eq!(left, ["wxyz", "wxyz", "w\0\0\0", "", ""]);
    }
}

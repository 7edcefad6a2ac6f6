//! The WAL archive. This file has the archiver's queue; the rules are in `docs/internals/BACKUPS.md`.

pub(super) mod completion;
pub(super) mod lineage;
pub(super) mod reading;
mod recovery_point;
mod repository;
mod schedule;
mod stanza;
pub(super) mod status;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use muster_core::promotion::Position;

use super::{history, remove_file};
use crate::replica::backend::Error;
use crate::replica::data_dir::write_durably;
use crate::replica::log_line;

/// The length of the timeline in the name of a segment.
pub(super) const TIMELINE_DIGITS: usize = 8;

/// Takes a file out of the archiver's queue.
pub(super) fn dequeue(wal: &Path, name: &str) -> Result<(), Error> {
    let ready = wal.join(format!("archive_status/{name}.ready"));
    fs::rename(&ready, ready.with_extension("done")).map_err(Error::io("rename", &ready))
}

/// Marks the segments before `end` as archived unless they have a status. `pg_basebackup` can leave one without it. A later
/// checkpoint of the promoted server would queue that segment, and a command that refuses to overwrite files would fail for ever.
/// [`completion`] queues the segments that the archive lacks.
pub(super) fn mark_inherited(wal: &Path, end: Position, segment_bytes: u64) -> Result<(), Error> {
    let current = history::segment_name(end, segment_bytes);
    let is_earlier = |name: &String| {
        name.len() == current.len()
            && name.bytes().all(|byte| byte.is_ascii_hexdigit())
            && name[TIMELINE_DIGITS..] < current[TIMELINE_DIGITS..]
    };

    let entries = fs::read_dir(wal).map_err(Error::io("read", wal))?.flatten();
    for name in entries.filter_map(|entry| entry.file_name().into_string().ok()).filter(is_earlier) {
        let done = wal.join(format!("archive_status/{name}.done"));
        if !done.exists() && !is_queued(wal, &name) {
            fs::write(&done, "").map_err(Error::io("create", &done))?;
        }
    }
    Ok(())
}

/// With an archive, a promotion renames the last segment of the previous timeline. If that timeline began in the same segment, a
/// standby that is two timelines behind needs the file under its own name. The copy is marked as archived, because it is incomplete.
async fn keep_partial_segment(wal: PathBuf, name: String) -> Result<(), Error> {
    // The WAL can be on a file system of its own.
    let partial = wal.join(format!("{name}.partial"));
    let copy = wal.join("MUSTER_SEGMENT_COPY");
    if !partial.exists() {
        return Ok(());
    }

    tokio::fs::copy(&partial, &copy).await.map_err(Error::io("copy", &partial))?;
    let file = tokio::fs::File::open(&copy).await.map_err(Error::io("read", &copy))?;
    file.sync_all().await.map_err(Error::io("write", &copy))?;

    write_durably(&wal.join(format!("archive_status/{name}.done")), b"")?;
    fs::rename(&copy, wal.join(name)).map_err(Error::io("rename", &copy))
}

/// The files whose status has this suffix.
fn with_status(wal: &Path, suffix: &str) -> BTreeSet<String> {
    let entries = fs::read_dir(wal.join("archive_status")).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some(entry.file_name().to_str()?.strip_suffix(suffix)?.to_owned())).collect()
}

fn is_queued(wal: &Path, name: &str) -> bool {
    wal.join(format!("archive_status/{name}.ready")).exists()
}

fn enqueue(wal: &Path, name: &str) -> Result<(), Error> {
    log_line(format_args!("the archive lacks {name}; archiving it"));
    let ready = wal.join(format!("archive_status/{name}.ready"));
    remove_file(&ready.with_extension("done"))?;
    fs::write(&ready, "").map_err(Error::io("create", &ready))
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn only_complete_segments_without_a_status_are_marked_as_archived() {
        let root = tempfile::tempdir().unwrap();
        let statuses = root.path().join("archive_status");
        fs::create_dir(&statuses).unwrap();
        let [unmarked, queued, current] =
            ["000000020000000000000002", "000000020000000000000003", "000000030000000000000004"];
        for name in [unmarked, queued, current, "000000020000000000000005", "00000003.history"] {
            fs::write(root.path().join(name), "").unwrap();
        }
        fs::write(statuses.join(format!("{queued}.ready")), "").unwrap();
        mark_inherited(root.path(), Position { timeline: 3, offset: 0x0400_00A0 }, 16 << 20).unwrap();
        let names: BTreeSet<_> =
            fs::read_dir(statuses).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(names, [format!("{unmarked}.done"), format!("{queued}.ready")].map(Into::into).into());
    }
}

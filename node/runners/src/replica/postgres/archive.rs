//! The files that a new primary must add to the WAL archive.

use std::fs;
use std::path::Path;
use std::time::Duration;

use muster_core::promotion::Position;

use super::{Layout, history, remove_file};
use crate::replica::backend::Error;
use crate::replica::data_dir::write_durably;
use crate::replica::{process, say};

/// The time limit of one `restore_command`.
const RESTORE_TIME: Duration = Duration::from_secs(300);
/// The pause between two tests whether the archiver has stored its first file.
const ARCHIVER_INTERVAL: Duration = Duration::from_millis(100);
/// The length of the timeline in the name of a segment.
pub(super) const TIMELINE_DIGITS: usize = 8;

/// Takes a file out of the archiver's queue.
pub(super) fn dequeue(wal: &Path, name: &str) -> Result<(), Error> {
    let ready = wal.join(format!("archive_status/{name}.ready"));
    fs::rename(&ready, ready.with_extension("done")).map_err(Error::io("rename", &ready))
}

/// Marks the segments before `end` as archived unless they have a status. `pg_basebackup` can leave one without it. A later
/// checkpoint of the promoted server would queue that segment, and a command that refuses to overwrite files would fail for ever.
/// [`complete`] queues the segments that the archive lacks.
pub(super) fn mark_inherited(wal: &Path, end: Position, segment_bytes: u64) -> Result<(), Error> {
    let current = history::segment_name(end, segment_bytes);
    let is_earlier = |name: &String| {
        name.len() == current.len()
            && name.bytes().all(|byte| byte.is_ascii_hexdigit())
            && name[TIMELINE_DIGITS..] < current[TIMELINE_DIGITS..]
    };
    let entries = fs::read_dir(wal).map_err(Error::io("read", wal))?.flatten();
    for name in entries.filter_map(|entry| entry.file_name().into_string().ok()).filter(is_earlier) {
        let [ready, done] =
            ["ready", "done"].map(|suffix| wal.join(format!("archive_status/{name}.{suffix}")));
        if !done.exists() && !ready.exists() {
            fs::write(&done, "").map_err(Error::io("create", &done))?;
        }
    }
    Ok(())
}

/// A position in each complete segment of a timeline's ancestors, newest first.
pub(super) fn inherited(ancestors: &[Position], segment_bytes: u64) -> impl Iterator<Item = Position> {
    let count = ancestors.last().map_or(0, |fork| fork.offset / segment_bytes);
    (0..count).rev().filter_map(move |number| {
        // A segment belongs to the timeline of its last byte.
        let owner = ancestors.iter().find(|end| end.offset / segment_bytes > number)?;
        Some(Position { timeline: owner.timeline, offset: number * segment_bytes })
    })
}

/// Queues the files that a restore needs and that the previous primary has not archived: history files, and its last complete
/// segments. PostgreSQL assumes that everything a standby has received is archived. The server keeps all WAL until this returns.
///
/// `backlog` is the start of the previous primary's backlog, as a segment name without the timeline. A segment from there on that
/// exists nowhere is an error. An earlier one may have expired, or precede the archive.
pub(super) async fn complete(
    layout: Layout,
    timeline: u64,
    segment_bytes: u64,
    backlog: Option<String>,
) -> Result<(), Error> {
    let Some((_, command)) = &layout.spec.archive else { return Ok(()) };
    let ancestors = history::ancestors(&layout.wal(), timeline)?;
    if let Some(fork) = ancestors.last() {
        keep_partial_segment(&layout, &history::segment_name(*fork, segment_bytes)).await.unwrap_or_else(say);
    }
    // While the store is unavailable, every file would appear to be missing. This wait ends with the run, and the probe
    // `archive` reports it.
    while is_queued(&layout.wal(), &history::file_name(timeline)) {
        tokio::time::sleep(ARCHIVER_INTERVAL).await;
    }
    let mut oldest = ancestors.last().map_or(timeline, |fork| fork.timeline);
    let (mut missing, mut gap) = (Vec::new(), Ok(None));
    for position in inherited(&ancestors, segment_bytes) {
        let name = history::segment_name(position, segment_bytes);
        let (number, is_local) = (&name[TIMELINE_DIGITS..], layout.wal().join(&name).exists());
        if !is_local && backlog.as_deref().is_none_or(|start| number < start) {
            break;
        }
        if is_local && is_queued(&layout.wal(), &name) {
            oldest = position.timeline;
            continue;
        }
        let follows_start = backlog.as_deref().is_some_and(|start| number > start);
        match is_missing(&layout, command, &name).await {
            Ok(true) if is_local => {
                oldest = position.timeline;
                missing.push(name);
            }
            Ok(false) if follows_start => {}
            result => {
                gap = result.map(|is_lost| is_lost.then_some(name));
                break;
            }
        }
    }
    // They are queued together and in order, so that an interruption leaves no archived segment after a missing one.
    missing.iter().rev().try_for_each(|name| enqueue(&layout.wal(), name))?;
    let gap = gap?;
    let first = ancestors.iter().rev().find(|end| end.timeline < oldest).map_or(1, |end| end.timeline) + 1;
    for earlier in first..timeline {
        let name = history::file_name(earlier);
        if !is_queued(&layout.wal(), &name) && is_missing(&layout, command, &name).await? {
            enqueue(&layout.wal(), &name)?;
        }
    }
    let Some(name) = gap else { return Ok(()) };
    Err(Error::Failed(format!("this instance lacks segment {name}, and restore_command cannot fetch it")))
}

/// With an archive, a promotion renames the last segment of the previous timeline. If that timeline began in the same segment, a
/// standby that is two timelines behind needs the file under its own name. The copy is marked as archived, because it is incomplete.
async fn keep_partial_segment(layout: &Layout, name: &str) -> Result<(), Error> {
    let wal = layout.wal();
    // The WAL can be on a file system of its own.
    let (partial, copy) = (wal.join(format!("{name}.partial")), wal.join("MUSTER_SEGMENT_COPY"));
    if !partial.exists() {
        return Ok(());
    }
    tokio::fs::copy(&partial, &copy).await.map_err(Error::io("copy", &partial))?;
    let file = tokio::fs::File::open(&copy).await.map_err(Error::io("read", &copy))?;
    file.sync_all().await.map_err(Error::io("write", &copy))?;
    write_durably(&wal.join(format!("archive_status/{name}.done")), b"")?;
    fs::rename(&copy, wal.join(name)).map_err(Error::io("rename", &copy))
}

/// Returns whether the archive lacks the file. The command's status does not distinguish that from a transient error, so it must
/// fail twice.
async fn is_missing(layout: &Layout, restore_command: &str, name: &str) -> Result<bool, Error> {
    Ok(fetch_fails(layout, restore_command, name).await?
        && fetch_fails(layout, restore_command, name).await?)
}

async fn fetch_fails(layout: &Layout, restore_command: &str, name: &str) -> Result<bool, Error> {
    const TARGET: &str = "pg_wal/MUSTER_ARCHIVE_CHECK";
    let expand = |part: &str| part.replace("%f", name).replace("%p", TARGET).replace("%r", &"0".repeat(24));
    let script = restore_command.split("%%").map(expand).collect::<Vec<_>>().join("%");
    let mut shell = process::command("/bin/sh");
    let output = process::run(shell.args(["-c", &script]).current_dir(&layout.data), RESTORE_TIME).await;
    // A command that is not atomic leaves a short segment if it is killed.
    let [fetched, own] =
        [layout.data.join(TARGET), layout.wal().join(name)].map(|path| fs::metadata(path).ok());
    let is_short =
        !name.contains('.') && fetched.zip(own).is_some_and(|(fetched, own)| fetched.len() < own.len());
    remove_file(&layout.data.join(TARGET))?;
    Ok(!output?.status.success() || is_short)
}

fn is_queued(wal: &Path, name: &str) -> bool {
    wal.join(format!("archive_status/{name}.ready")).exists()
}

fn enqueue(wal: &Path, name: &str) -> Result<(), Error> {
    say(format_args!("the archive lacks {name}; archiving it"));
    let ready = wal.join(format!("archive_status/{name}.ready"));
    remove_file(&ready.with_extension("done"))?;
    fs::write(&ready, "").map_err(Error::io("create", &ready))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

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

//! The WAL archive: when a standby may read it, and which files a new primary must add to it.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_core::promotion::{Fork, Position};

use super::{Layout, history, remove_file, replace_file};
use crate::replica::backend::Error;
use crate::replica::data_dir::write_durably;
use crate::replica::{process, say};

/// The time limit of one `restore_command`.
const RESTORE_TIME: Duration = Duration::from_secs(300);

/// `restore_command` runs only while this file exists, and only for segments that it does not list.
fn gate(layout: &Layout) -> PathBuf {
    layout.state.join("restore-gate")
}

pub(super) fn is_gate_open(layout: &Layout) -> bool {
    layout.spec.archive.is_some() && gate(layout).exists()
}

/// Wraps `restore_command`. The archive also holds abandoned timelines, and records of a failed primary that its successor
/// never received. A standby must replay neither, so it takes history files only from the primary (P8).
pub(super) fn gated(layout: &Layout, command: &str) -> String {
    let gate = gate(layout).to_string_lossy().replace('\'', r"'\''").replace('%', "%%");
    format!("case %f in *.history) exit 1;; esac; grep -qsx %f '{gate}'; [ $? = 1 ] || exit 1; {command}")
}

/// Lets a standby read the archive, except the segments in which a timeline was left. The next timeline has a copy of their
/// valid part.
pub(super) fn open_gate(layout: &Layout, forks: &[Fork], segment_bytes: u64) -> Result<(), Error> {
    let excluded: String = history::ancestry(forks)
        .map(|fork| history::segment_name(fork.parent, segment_bytes) + "\n")
        .collect();
    replace_file(&gate(layout), &excluded)
}

pub(super) fn close_gate(layout: &Layout) -> Result<(), Error> {
    remove_file(&gate(layout))
}

/// Marks the segments before `end` as archived unless they have a status. `pg_basebackup` can leave one without it. A later
/// checkpoint of the promoted server would queue that segment, and a command that refuses to overwrite files would fail for ever.
/// [`complete`] queues the segments that the archive lacks.
pub(super) fn mark_inherited(wal: &Path, end: Position, segment_bytes: u64) -> Result<(), Error> {
    const TIMELINE_DIGITS: usize = 8;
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

/// Queues the files that a restore needs and that the previous primary has not archived: history files, and its last complete
/// segments. PostgreSQL assumes that everything a standby has received is archived.
pub(super) async fn complete(layout: Layout, timeline: u64, segment_bytes: u64) -> Result<(), Error> {
    let Some((_, command)) = &layout.spec.archive else { return Ok(()) };
    let ancestors = history::ancestors(&layout.wal(), timeline)?;
    if let Some(fork) = ancestors.last() {
        keep_partial_segment(&layout, &history::segment_name(*fork, segment_bytes)).await.unwrap_or_else(say);
    }
    let mut offset = ancestors.last().map_or(0, |fork| fork.offset);
    let mut oldest = ancestors.last().map_or(timeline, |fork| fork.timeline);
    while let Some(previous) = offset.checked_sub(segment_bytes) {
        offset = previous;
        // A segment belongs to the timeline of its last byte.
        let Some(owner) = ancestors.iter().find(|end| end.offset / segment_bytes > offset / segment_bytes)
        else {
            break;
        };
        let name = history::segment_name(Position { timeline: owner.timeline, offset }, segment_bytes);
        if !layout.wal().join(&name).exists() || !queue_if_missing(&layout, command, &name).await? {
            break;
        }
        oldest = owner.timeline;
    }
    let first = ancestors.iter().rev().find(|end| end.timeline < oldest).map_or(1, |end| end.timeline) + 1;
    for earlier in first..timeline {
        queue_if_missing(&layout, command, &history::file_name(earlier)).await?;
    }
    Ok(())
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

/// Returns whether the archive lacks the file.
async fn queue_if_missing(layout: &Layout, restore_command: &str, name: &str) -> Result<bool, Error> {
    const TARGET: &str = "pg_wal/MUSTER_ARCHIVE_CHECK";
    let status = |suffix| layout.wal().join(format!("archive_status/{name}.{suffix}"));
    if status("ready").exists() {
        return Ok(true);
    }
    let expand = |part: &str| part.replace("%f", name).replace("%p", TARGET).replace("%r", &"0".repeat(24));
    let script = restore_command.split("%%").map(expand).collect::<Vec<_>>().join("%");
    let mut shell = process::command("/bin/sh");
    let output = process::run(shell.args(["-c", &script]).current_dir(&layout.data), RESTORE_TIME).await;
    remove_file(&layout.data.join(TARGET))?;
    if output?.status.success() {
        return Ok(false);
    }
    say(format_args!("the archive lacks {name}; archiving it"));
    remove_file(&status("done"))?;
    fs::write(status("ready"), "").map_err(Error::io("create", &status("ready")))?;
    Ok(true)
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

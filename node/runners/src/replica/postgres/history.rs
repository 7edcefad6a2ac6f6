//! Timeline history files (P2).
//!
//! A promoted server takes the first timeline that has no history file, and standbys and restores stop searching at the first
//! missing file. Therefore every number below the current timeline has a file. A timeline that is not an ancestor has a
//! *filler*, which contains only a comment.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use muster_core::promotion::{Fork, Position};

use super::remove_file;
use super::sql::parse_lsn;
use crate::replica::backend::Error;
use crate::replica::data_dir::write_durably;

const FILLER: &str = "# Muster skipped this timeline.\n";

pub(super) fn file_name(timeline: u64) -> String {
    format!("{timeline:08X}.history")
}

fn path(wal: &Path, timeline: u64) -> PathBuf {
    wal.join(file_name(timeline))
}

/// The name of the WAL segment that contains a position.
pub(super) fn segment_name(at: Position, segment_bytes: u64) -> String {
    format!("{:08X}{:08X}{:08X}", at.timeline, at.offset >> 32, (at.offset & 0xffff_ffff) / segment_bytes)
}

/// The forks that lead to the latest timeline, newest first.
pub(super) fn ancestry(forks: &[Fork]) -> impl Iterator<Item = &Fork> {
    let mut wanted = forks.last().map(|fork| fork.timeline);
    forks.iter().rev().filter(move |fork| {
        let is_ancestor = wanted == Some(fork.timeline);
        if is_ancestor {
            wanted = Some(fork.parent.timeline);
        }
        is_ancestor
    })
}

/// The timelines that have a history file.
fn list(wal: &Path) -> Result<BTreeSet<u64>, Error> {
    let timeline = |entry: fs::DirEntry| {
        u64::from_str_radix(entry.file_name().to_str()?.strip_suffix(".history")?, 16).ok()
    };
    Ok(fs::read_dir(wal).map_err(Error::io("read", wal))?.flatten().filter_map(timeline).collect())
}

/// The ends of a timeline's ancestors, oldest first. Empty for a filler.
pub(super) fn ancestors(wal: &Path, timeline: u64) -> Result<Vec<Position>, Error> {
    let path = path(wal, timeline);
    let entry = |line: &str| {
        let mut fields = line.split_whitespace();
        Some(Position { timeline: fields.next()?.parse().ok()?, offset: parse_lsn(fields.next()?)? })
    };
    let text = fs::read(&path).map_err(Error::io("read", &path))?;
    Ok(String::from_utf8_lossy(&text).lines().filter_map(entry).collect())
}

/// `from`, followed by the start of each later timeline that the server would follow.
pub(super) fn starts_from(wal: &Path, from: Position) -> Result<Vec<Position>, Error> {
    let Some(newest) = list(wal)?.last().copied() else { return Ok(vec![from]) };
    let ends = ancestors(wal, newest)?;
    let successors = ends.iter().skip(1).map(|end| end.timeline).chain([newest]);
    let starts = ends.iter().zip(successors).map(|(end, timeline)| Position { timeline, offset: end.offset });
    Ok([from].into_iter().chain(starts.filter(|start| start.timeline > from.timeline)).collect())
}

fn remove(wal: &Path, timeline: u64) -> Result<(), Error> {
    for status in ["ready", "done"] {
        remove_file(&wal.join(format!("archive_status/{}.{status}", file_name(timeline))))?;
    }
    remove_file(&path(wal, timeline))
}

/// Creates the missing files below `end`. A base backup has only the file of its own timeline.
fn fill(wal: &Path, end: u64) -> Result<(), Error> {
    let present = list(wal)?;
    let known = present.last().map(|newest| ancestors(wal, *newest)).transpose()?.unwrap_or_default();
    for timeline in (2..end).filter(|timeline| !present.contains(timeline)) {
        let line = |at: &Position| {
            format!(
                "{}\t{:X}/{:X}\tno recovery target specified\n",
                at.timeline,
                at.offset >> 32,
                at.offset & 0xffff_ffff
            )
        };
        let text = match known.iter().position(|ancestor| ancestor.timeline == timeline) {
            Some(index) if index > 0 => known.iter().take(index).map(line).collect(),
            Some(_) | None => FILLER.to_owned(),
        };
        write_durably(&path(wal, timeline), text.as_bytes())?;
    }
    Ok(())
}

/// Removes fillers without a real file after them, with which a standby refuses to start, and closes gaps.
pub(super) fn repair(wal: &Path) -> Result<(), Error> {
    for timeline in list(wal)?.into_iter().rev() {
        if !ancestors(wal, timeline)?.is_empty() {
            return fill(wal, timeline);
        }
        remove(wal, timeline)?;
    }
    Ok(())
}

/// Whether there is a file of a later timeline.
pub(super) fn has_later(wal: &Path, timeline: u64) -> Result<bool, Error> {
    Ok(list(wal)?.last().is_some_and(|newest| *newest > timeline))
}

/// Removes the files of later timelines.
pub(super) fn remove_later(wal: &Path, timeline: u64) -> Result<(), Error> {
    list(wal)?
        .into_iter()
        .rev()
        .take_while(|later| *later > timeline)
        .try_for_each(|later| remove(wal, later))
}

/// Makes `timeline` the one that the next promotion takes.
pub(super) fn reserve(wal: &Path, timeline: u64) -> Result<(), Error> {
    if has_later(wal, timeline.saturating_sub(1))? {
        return Err(Error::Fatal(format!(
            "cannot promote to timeline {timeline}: {} has a history file of that or a later timeline",
            wal.display()
        )));
    }
    fill(wal, timeline)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_get_the_history_of_an_ancestor_or_a_filler() {
        let root = tempfile::tempdir().unwrap();
        let wal = root.path();
        fs::write(path(wal, 5), "1\t0/10\treason\n\n3\t1/20\treason\n").unwrap();
        reserve(wal, 8).unwrap();
        assert_eq!(list(wal).unwrap(), (2..8).collect());
        assert_eq!(ancestors(wal, 3).unwrap(), [Position { timeline: 1, offset: 0x10 }]);
        assert_eq!(ancestors(wal, 4).unwrap(), []);

        repair(wal).unwrap();
        let at = |timeline, offset| Position { timeline, offset };
        assert_eq!(starts_from(wal, at(1, 8)).unwrap(), [at(1, 8), at(3, 0x10), at(5, 0x1_0000_0020)]);
        assert_eq!(list(wal).unwrap(), (2..6).collect());
        assert!(matches!(reserve(wal, 5), Err(Error::Fatal(_))));
        remove_later(wal, 3).unwrap();
        assert_eq!(list(wal).unwrap(), (2..4).collect());
    }

    #[test]
    fn segments_are_named_as_by_postgresql() {
        let at = Position { timeline: 10, offset: 0x2_FF00_0028 };
        assert_eq!(segment_name(at, 16 << 20), "0000000A00000002000000FF");
    }
}

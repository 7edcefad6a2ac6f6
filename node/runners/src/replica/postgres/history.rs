//! Timeline history files (P2).
//!
//! A promoted server takes the first timeline that has no history file, and standbys and restores stop searching at the first
//! missing file. Therefore every number below the current timeline has a file. A timeline that is not an ancestor has a
//! *filler*, which contains only a comment.

use std::collections::BTreeSet;
use std::fs;
use std::io::{ErrorKind, Read};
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

/// The start of a segment.
pub(super) fn segment_start(name: &str, segment_bytes: u64) -> Option<Position> {
    // The name has three hexadecimal numbers of 8 digits.
    let part =
        |index: usize| u32::from_str_radix(name.get(8 * index..8 * index + 8)?, 16).ok().map(u64::from);
    let timeline = part(0)?;
    let high = part(1)? << 32;
    let low = part(2)?.checked_mul(segment_bytes)?;
    Some(Position { timeline, offset: high.checked_add(low)? })
}

/// The start of each complete segment from the offset `from` on. `ends` has the end of each timeline of a history.
pub(super) fn segments(
    ends: &[Position],
    from: u64,
    segment_bytes: u64,
) -> impl DoubleEndedIterator<Item = Position> {
    let count = ends.last().map_or(0, |end| end.offset / segment_bytes);
    (from / segment_bytes..count).filter_map(move |number| {
        // A segment belongs to the timeline of its last byte.
        let owner = ends.iter().find(|end| end.offset / segment_bytes > number)?;
        Some(Position { timeline: owner.timeline, offset: number * segment_bytes })
    })
}

/// The names of the segment that contains `start`, and of the last segment of its timeline. `None` if the former is missing, or
/// is only preallocated.
pub(super) fn segment_range(
    wal: &Path,
    start: Position,
    segment_bytes: u64,
) -> Result<Option<[String; 2]>, Error> {
    let first = segment_name(start, segment_bytes);
    let path = wal.join(&first);

    let mut magic = [0; 2];
    match fs::File::open(&path).and_then(|mut file| file.read_exact(&mut magic)) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) => {
            return Ok(None);
        }
        result => result.map_err(Error::io("read", &path))?,
    }
    if magic == [0; 2] {
        return Ok(None);
    }

    let prefix = format!("{:08X}", start.timeline);
    let mut last = first.clone();
    for entry in fs::read_dir(wal).map_err(Error::io("read", wal))? {
        let name = entry.map_err(Error::io("read", wal))?.file_name().to_string_lossy().into_owned();
        let is_segment = name.len() == first.len() && name.bytes().all(|byte| byte.is_ascii_hexdigit());
        if is_segment && name.starts_with(&prefix) {
            last = last.max(name);
        }
    }
    Ok(Some([first, last]))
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
    let timeline_of = |entry: fs::DirEntry| {
        let name = entry.file_name();
        let digits = name.to_str()?.strip_suffix(".history")?;
        u64::from_str_radix(digits, 16).ok()
    };
    let entries = fs::read_dir(wal).map_err(Error::io("read", wal))?;
    Ok(entries.flatten().filter_map(timeline_of).collect())
}

/// The ends of a timeline's ancestors, oldest first. Empty for a filler.
pub(super) fn ancestors(wal: &Path, timeline: u64) -> Result<Vec<Position>, Error> {
    let path = path(wal, timeline);
    let text = fs::read(&path).map_err(Error::io("read", &path))?;
    Ok(String::from_utf8_lossy(&text).lines().filter_map(parse_entry).collect())
}

/// Parses a line of a history file. `None` for a comment or an empty line.
fn parse_entry(line: &str) -> Option<Position> {
    let mut fields = line.split_whitespace();
    let timeline = fields.next()?.parse().ok()?;
    let offset = parse_lsn(fields.next()?)?;
    Some(Position { timeline, offset })
}

fn format_entry(end: &Position) -> String {
    format!(
        "{}\t{:X}/{:X}\tno recovery target specified\n",
        end.timeline,
        end.offset >> 32,
        end.offset & 0xffff_ffff
    )
}

/// `from`, followed by the start of each later timeline that the server would follow.
pub(super) fn starts_from(wal: &Path, from: Position) -> Result<Vec<Position>, Error> {
    let mut starts = vec![from];
    let Some(newest) = list(wal)?.last().copied() else { return Ok(starts) };

    // Each timeline starts where its parent ends.
    let ends = ancestors(wal, newest)?;
    for (index, end) in ends.iter().enumerate() {
        let successor = ends.get(index + 1).map_or(newest, |next| next.timeline);
        if successor > from.timeline {
            starts.push(Position { timeline: successor, offset: end.offset });
        }
    }
    Ok(starts)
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
    let known = match present.last() {
        Some(newest) => ancestors(wal, *newest)?,
        None => Vec::new(),
    };

    // Timeline 1 has no history file.
    for timeline in (2..end).filter(|timeline| !present.contains(timeline)) {
        // An ancestor's history is the part of the newest history that precedes it.
        let text = match known.iter().position(|ancestor| ancestor.timeline == timeline) {
            Some(index) if index > 0 => known.iter().take(index).map(format_entry).collect(),
            Some(_) | None => FILLER.to_owned(),
        };
        write_durably(&path(wal, timeline), text.as_bytes())?;
    }
    Ok(())
}

/// Removes fillers without a real file after them, with which a standby refuses to start, and closes gaps.
pub(super) fn repair(wal: &Path) -> Result<(), Error> {
    for timeline in list(wal)?.into_iter().rev() {
        let is_filler = ancestors(wal, timeline)?.is_empty();
        if !is_filler {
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
    for later in list(wal)?.into_iter().rev().take_while(|later| *later > timeline) {
        remove(wal, later)?;
    }
    Ok(())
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

/// Renames the preallocated segments after `end` for the timeline of an imminent promotion. PostgreSQL would rename or remove
/// each of them durably, at about 10 ms a file, while clients wait. It syncs the directory before it writes to the new timeline.
pub(super) fn recycle_segments(
    wal: &Path,
    end: Position,
    timeline: u64,
    segment_bytes: u64,
) -> Result<(), Error> {
    // The next segment may have the rest of an incomplete record, and is left to PostgreSQL.
    let kept =
        segment_name(Position { offset: end.offset.saturating_add(segment_bytes), ..end }, segment_bytes);

    let prefix = format!("{:08X}", end.timeline);
    let names = fs::read_dir(wal).map_err(Error::io("read", wal))?.flatten().map(|entry| entry.file_name());
    let later: Vec<_> = names
        .filter_map(|name| name.into_string().ok())
        .filter(|name| name.len() == kept.len() && *name > kept)
        .collect();

    for number in later.iter().filter_map(|name| name.strip_prefix(&prefix)) {
        let old = wal.join(format!("{prefix}{number}"));
        fs::rename(&old, wal.join(format!("{timeline:08X}{number}"))).map_err(Error::io("rename", &old))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_segments_well_after_the_end_are_recycled() {
        let root = tempfile::tempdir().unwrap();
        let kept = [
            "000000010000000100000005",
            "0000000200000000000000FE",
            "0000000200000000000000FF",
            "000000020000000100000000",
            "000000020000000100000002.partial",
        ];
        for name in kept.iter().chain(&["000000020000000100000001"]) {
            fs::write(root.path().join(name), "").unwrap();
        }
        recycle_segments(root.path(), Position { timeline: 2, offset: 0xFF00_0028 }, 10, 16 << 20).unwrap();
        let names: BTreeSet<_> =
            fs::read_dir(root.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(names, kept.iter().chain(&["0000000A0000000100000001"]).map(Into::into).collect());
    }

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

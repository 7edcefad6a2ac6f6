//! The names of the files in the WAL archive of a pgBackRest repository (B13). No command of pgBackRest notices a missing one.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_core::promotion::Position;
use tokio::process::Command;

use super::copy;
use super::tools::MAX_LINE_BYTES;
use crate::backup::pgbackrest::{CANNOT_LIST, STANZA};
use crate::replica::backend::Error;
use crate::replica::process;
use crate::task_clock::timeout;

const NAME: &str = "pgbackrest repo-ls";
/// The time limit of a listing. It needs one request for every 256 segments.
const LIST_TIME: Duration = Duration::from_secs(1800);
/// The most files: 32 TiB of WAL, whose names take about 60 MB of memory.
const MAX_FILES: usize = 1 << 21;
const SEGMENT_DIGITS: usize = 24;

pub(super) struct Listing {
    segment_bytes: u64,
    /// The timeline and the number of each segment.
    segments: BTreeSet<(u64, u64)>,
    /// The timelines that have a history file, which may be a filler.
    pub histories: BTreeSet<u64>,
}

impl Listing {
    pub fn new(segment_bytes: u64) -> Self {
        Self { segment_bytes, segments: BTreeSet::new(), histories: BTreeSet::new() }
    }

    /// `pgbackrest` has the verb `repo-ls`.
    pub async fn read(pgbackrest: &mut Command, segment_bytes: u64) -> Result<Self, Error> {
        let mut job = process::spawn(pgbackrest.args(["--recurse", &format!("archive/{STANZA}")]))?;
        let mut listing = Self::new(segment_bytes);
        let mut count = 0;
        let mut errors = String::new();
        let mut is_object = false;
        let names = copy::read_lines(job.0.stdout.take(), NAME, |line| {
            count += 1;
            is_object |= line == ".";
            if count <= MAX_FILES {
                listing.add(line);
            }
        });
        let messages = copy::read_lines(job.0.stderr.take(), NAME, |line| {
            if line.contains("ERROR") && errors.len() < MAX_LINE_BYTES {
                errors += &format!("{line}\n");
            }
        });
        let late = |_| Error::Failed(format!("{NAME} did not finish within {} s", LIST_TIME.as_secs()));
        timeout(LIST_TIME, async { tokio::join!(names, messages).0 }).await.map_err(late)??;
        copy::finish(job, NAME, errors).await?;
        if is_object {
            return Err(Error::Failed(CANNOT_LIST.to_owned()));
        }
        if count > MAX_FILES {
            return Err(Error::Failed(format!(
                "the archive has more than {MAX_FILES} files; lower backup.keep"
            )));
        }
        Ok(listing)
    }

    /// Adds a path such as `15-1/0000000200000000/000000020000000000000003-CHECKSUM.zst`.
    pub fn add(&mut self, path: &str) {
        let file = path.rsplit('/').next().unwrap_or_default();
        if let Some(timeline) = file.strip_suffix(".history") {
            self.histories.extend(u64::from_str_radix(timeline, 16));
        } else if let Some((name, rest)) = file.split_once('-')
            && name.len() == SEGMENT_DIGITS
            && !rest.ends_with(".tmp")
            && let Some(start) = super::history::segment_start(name, self.segment_bytes)
        {
            self.segments.insert((start.timeline, start.offset / self.segment_bytes));
        }
    }

    /// Whether it has the segment with this position.
    pub fn contains(&self, at: Position) -> bool {
        self.segments.contains(&(at.timeline, at.offset / self.segment_bytes))
    }

    /// The start of the last segment of the latest timeline.
    pub fn newest(&self) -> Option<Position> {
        self.last(self.segments.last()?.0)
    }

    /// The start of the last segment of a timeline.
    pub fn last(&self, timeline: u64) -> Option<Position> {
        let (_, number) = self.segments.range((timeline, 0)..=(timeline, u64::MAX)).next_back()?;
        Some(Position { timeline, offset: number * self.segment_bytes })
    }

    /// The start of each complete segment that it lacks from the offset `from` on, oldest first. `ends` has the end of each
    /// timeline of a history.
    pub fn missing(&self, ends: &[Position], from: u64) -> impl DoubleEndedIterator<Item = Position> {
        super::history::segments(ends, from, self.segment_bytes).filter(|at| !self.contains(*at))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::history::segment_name;
    use super::*;

    const BYTES: u64 = 16 << 20;

    proptest! {
        #[test]
        fn only_a_complete_file_of_the_right_timeline_counts(
            absent in prop::collection::btree_set(250_u64..270, 0..5),
            fork in 250_u64..270,
            noise in ".*",
        ) {
            let at = |timeline, number| Position { timeline, offset: number * BYTES };
            let mut listing = Listing::new(BYTES);
            listing.add(&noise);
            for number in 250..270 {
                let timelines = if number < fork { [2, 4] } else { [4, 2] };
                let [own, other] = timelines.map(|timeline| segment_name(at(timeline, number), BYTES));
                listing.add(&format!("15-1/0/{other}-ab.zst"));
                let stored = (!absent.contains(&number)).then_some("-ab.zst");
                for suffix in [".partial-ab.zst", "-ab.zst.pgbackrest.tmp", ".00000028.backup"].into_iter().chain(stored) {
                    listing.add(&format!("15-1/0/{own}{suffix}"));
                }
            }
            let ends = [Position { timeline: 2, offset: fork * BYTES + 40 }, at(4, 270)];
            let missing: BTreeSet<_> = listing.missing(&ends, 250 * BYTES).map(|at| at.offset / BYTES).collect();
            prop_assert_eq!(missing, absent);
        }
    }
}

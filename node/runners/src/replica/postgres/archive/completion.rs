//! Adds the files that the previous primary has not archived, and finds those that no longer exist (A3). PostgreSQL assumes
//! that everything a standby has received is archived.

use std::time::Duration;

use muster_core::promotion::Position;

use super::super::{Layout, history};
use super::reading::Reader;
use super::{TIMELINE_DIGITS, enqueue, is_queued};
use crate::replica::backend::Error;

/// The pause between two tests whether the archiver has stored its first file.
const ARCHIVER_INTERVAL: Duration = Duration::from_millis(100);
/// The pause between two attempts to read the archive.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// The most earlier timelines whose history files are fetched.
const MAX_ANCESTORS: usize = 8;

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum Finding {
    Complete,
    /// The last segment that exists nowhere.
    Gap(Position),
    /// The archive must have this segment, and cannot be read.
    Unknown(Position),
}

/// The search of a new primary, in an archive that cannot be listed.
#[derive(Clone)]
pub(in super::super) struct Completion {
    pub layout: Layout,
    pub timeline: u64,
    pub ancestors: Vec<Position>,
    pub segment_bytes: u64,
    /// The start of the backlog that the previous primary has recorded, as a segment name without the timeline.
    pub backlog: Option<String>,
    /// Whether the data is new or adopted, so that the archive begins here.
    pub is_first: bool,
}

impl Completion {
    fn name(&self, at: Position) -> String {
        history::segment_name(at, self.segment_bytes)
    }

    /// Queues the missing files. The server keeps all WAL until this returns.
    pub async fn run(self) -> Result<Finding, Error> {
        let wal = self.layout.wal();
        let reader = Reader::for_search(&self.layout);
        // While the store is unavailable, every file would appear to be missing. This wait ends with the run, and the probe
        // `archive` reports it.
        while is_queued(&wal, &history::file_name(self.timeline)) {
            tokio::time::sleep(ARCHIVER_INTERVAL).await;
        }
        let mut oldest = self.ancestors.last().map_or(self.timeline, |fork| fork.timeline);
        let mut missing = Vec::new();
        let mut finding = Finding::Complete;
        for position in history::segments(&self.ancestors, 0, self.segment_bytes).rev() {
            let name = self.name(position);
            let is_local = wal.join(&name).exists();
            if is_local && is_queued(&wal, &name) {
                oldest = position.timeline;
                continue;
            }
            match reader.lacks(&name).await {
                Ok(true) if is_local => {
                    oldest = position.timeline;
                    missing.push(name);
                }
                Ok(false)
                    if self.backlog.as_deref().is_some_and(|start| &name[TIMELINE_DIGITS..] > start) => {}
                Ok(false) => break,
                Ok(true) | Err(_) => {
                    finding = self.judge(position, MAX_ANCESTORS).await.unwrap_or(Finding::Unknown(position));
                    break;
                }
            }
        }
        // They are queued together and in order, so that an interruption leaves no archived segment after a missing one.
        missing.iter().rev().try_for_each(|name| enqueue(&wal, name))?;
        let first =
            self.ancestors.iter().rfind(|end| end.timeline < oldest).map_or(1, |end| end.timeline) + 1;
        for name in (first..self.timeline).map(history::file_name) {
            if !is_queued(&wal, &name) && reader.lacks(&name).await? {
                enqueue(&wal, &name)?;
            }
        }
        Ok(finding)
    }

    /// Continues after [`Finding::Unknown`]. History files prove nothing any more, because [`Self::run`] has added some.
    pub async fn retry(self, segment: Position) -> Result<Finding, Error> {
        tokio::time::sleep(RETRY_PAUSE).await;
        Ok(self.judge(segment, 0).await.unwrap_or(Finding::Unknown(segment)))
    }

    /// A missing segment is a gap unless it precedes the archive. No primary of Muster has timeline 1.
    async fn judge(&self, segment: Position, ancestors: usize) -> Result<Finding, Error> {
        let reader = Reader::for_search(&self.layout);
        let own = history::file_name(self.timeline);
        if self.is_first || segment.timeline == 1 {
            return Ok(Finding::Complete);
        } else if reader.lacks(&own).await? {
            return Ok(Finding::Unknown(segment));
        }
        let is_gap =
            reader.lacks(&self.name(segment)).await? && self.began_before(segment, ancestors).await?;
        Ok(match (reader.lacks(&own).await?, is_gap) {
            (true, _) => Finding::Unknown(segment),
            (false, true) => Finding::Gap(segment),
            (false, false) => Finding::Complete,
        })
    }

    /// Whether the archive was in use before a segment. Every primary first archives its history file. Because that may have
    /// expired, segments at doubling distances count too.
    async fn began_before(&self, segment: Position, ancestors: usize) -> Result<bool, Error> {
        if self.backlog.as_deref().is_some_and(|start| start <= &self.name(segment)[TIMELINE_DIGITS..]) {
            return Ok(true);
        }
        let timelines = self.ancestors.iter().rev().map(|end| end.timeline);
        let timelines = timelines.filter(|timeline| (2..=segment.timeline).contains(timeline));
        let earlier = (0..u32::BITS).filter_map(|power| {
            let offset = segment.offset.checked_sub(self.segment_bytes << power)?;
            history::segments(&self.ancestors, offset, self.segment_bytes).next()
        });
        let names: Vec<_> = timelines
            .take(ancestors)
            .map(history::file_name)
            .chain(earlier.map(|at| self.name(at)))
            .collect();
        for name in names {
            if !Reader::for_search(&self.layout).lacks(&name).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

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

/// The result of the backward search through the segments of earlier timelines.
struct Search {
    finding: Finding,
    /// The local segments that the archive lacks and that are not queued, latest first.
    missing: Vec<String>,
    /// The earliest timeline with a local segment that is not archived yet, or else that of the previous primary.
    oldest_timeline: u64,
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

        let Search { finding, missing, oldest_timeline } = self.search_segments(&reader).await;

        // They are queued together and in order, so that an interruption leaves no archived segment after a missing one.
        for name in missing.iter().rev() {
            enqueue(&wal, name)?;
        }

        // The history files of the timelines since then may be missing too. Timeline 1 has none.
        let preceding = self.ancestors.iter().rfind(|end| end.timeline < oldest_timeline);
        let first_timeline = preceding.map_or(1, |end| end.timeline) + 1;
        for name in (first_timeline..self.timeline).map(history::file_name) {
            if !is_queued(&wal, &name) && reader.lacks(&name).await? {
                enqueue(&wal, &name)?;
            }
        }

        Ok(finding)
    }

    /// Searches backwards from the promotion, until a segment is archived or exists nowhere.
    async fn search_segments(&self, reader: &Reader<'_>) -> Search {
        let wal = self.layout.wal();
        let mut search = Search {
            finding: Finding::Complete,
            missing: Vec::new(),
            oldest_timeline: self.ancestors.last().map_or(self.timeline, |fork| fork.timeline),
        };

        for position in history::segments(&self.ancestors, 0, self.segment_bytes).rev() {
            let name = self.name(position);
            let is_local = wal.join(&name).exists();
            if is_local && is_queued(&wal, &name) {
                search.oldest_timeline = position.timeline;
                continue;
            }

            match reader.lacks(&name).await {
                Ok(true) if is_local => {
                    search.oldest_timeline = position.timeline;
                    search.missing.push(name);
                }
                Ok(false) => {
                    // Within a recorded backlog, an archived segment can follow a missing one.
                    let is_in_backlog =
                        self.backlog.as_deref().is_some_and(|start| &name[TIMELINE_DIGITS..] > start);
                    if !is_in_backlog {
                        break;
                    }
                }
                Ok(true) | Err(_) => {
                    search.finding =
                        self.judge(position, MAX_ANCESTORS).await.unwrap_or(Finding::Unknown(position));
                    break;
                }
            }
        }
        search
    }

    /// Continues after [`Finding::Unknown`]. History files prove nothing any more, because [`Self::run`] has added some.
    pub async fn retry(self, segment: Position) -> Result<Finding, Error> {
        tokio::time::sleep(RETRY_PAUSE).await;
        Ok(self.judge(segment, 0).await.unwrap_or(Finding::Unknown(segment)))
    }

    /// A missing segment is a gap unless it precedes the archive. No primary of Muster has timeline 1.
    async fn judge(&self, segment: Position, ancestors: usize) -> Result<Finding, Error> {
        if self.is_first || segment.timeline == 1 {
            return Ok(Finding::Complete);
        }

        // This primary's history file is archived. Fetching it before and after the test shows that the store was readable.
        let reader = Reader::for_search(&self.layout);
        let own_history = history::file_name(self.timeline);
        if reader.lacks(&own_history).await? {
            return Ok(Finding::Unknown(segment));
        }
        let is_gap =
            reader.lacks(&self.name(segment)).await? && self.began_before(segment, ancestors).await?;
        if reader.lacks(&own_history).await? {
            return Ok(Finding::Unknown(segment));
        }

        Ok(if is_gap { Finding::Gap(segment) } else { Finding::Complete })
    }

    /// Whether the archive was in use before a segment. Every primary first archives its history file. Because that may have
    /// expired, segments at doubling distances count too.
    async fn began_before(&self, segment: Position, ancestors: usize) -> Result<bool, Error> {
        if self.backlog.as_deref().is_some_and(|start| start <= &self.name(segment)[TIMELINE_DIGITS..]) {
            return Ok(true);
        }

        let timelines = self.ancestors.iter().rev().map(|end| end.timeline);
        let with_history = timelines.filter(|timeline| (2..=segment.timeline).contains(timeline));
        let mut names: Vec<_> = with_history.take(ancestors).map(history::file_name).collect();
        for power in 0..u32::BITS {
            if let Some(offset) = segment.offset.checked_sub(self.segment_bytes << power)
                && let Some(earlier) = history::segments(&self.ancestors, offset, self.segment_bytes).next()
            {
                names.push(self.name(earlier));
            }
        }

        let reader = Reader::for_search(&self.layout);
        for name in names {
            if !reader.lacks(&name).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

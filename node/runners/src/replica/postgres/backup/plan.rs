//! Chooses the backup, the timeline, the segments and the target of a restore from the listing of the archive (B13, B14).

use std::path::Path;

use muster_core::calendar::UtcTime;
use muster_core::promotion::Position;
use muster_core::repository::{Marker, WalEnd};
use muster_core::time::Timestamp;

use super::catalog::{Backup, Catalog};
use super::repository::Repository;
use crate::replica::backend::Error;
use crate::replica::log_line;
use crate::replica::postgres::history::{self, segment_name, segment_start};
use crate::replica::postgres::listing::Listing;

#[derive(Default)]
pub(super) struct Request {
    /// The backup that a test must use.
    pub label: Option<String>,
    /// A restore point up to which the archive should be complete. Later WAL is not used.
    pub marker: Option<Marker>,
    /// Without a marker, the archive should reach at least this point.
    pub wal_end: Option<WalEnd>,
    pub to: Option<Timestamp>,
    pub accept_loss: bool,
    /// Only so many of the oldest backups may be used, because a later one is damaged.
    pub usable_backups: Option<usize>,
}

/// The point at which a replay ends.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Target {
    /// The end of the last segment of the plan.
    End,
    /// The end of the backup.
    Consistent,
    /// A restore point.
    Marker(String),
    /// The first commit after this time.
    Time(Timestamp),
    /// The commit with this time, as PostgreSQL prints it. The server then exits, and can continue the replay.
    Before(String),
    /// The end of this transaction.
    Transaction(u32),
}

pub(super) struct Plan {
    pub backup: Backup,
    /// The major version of the database.
    pub version: Option<u32>,
    pub segment_bytes: u64,
    /// The timeline to follow.
    pub timeline: u64,
    /// Whether that is later than the timeline of the backup. Only then is its history file required.
    pub changes_timeline: bool,
    /// The names of the consecutive segments from the start of the backup. The replay reads no others.
    pub segments: Vec<String>,
    pub target: Target,
    /// The error, if these segments have no commit after the requested time and a gap follows them.
    pub gap_error: Option<String>,
}

/// A backup, and the archived WAL that follows it without a gap.
struct Chain<'a> {
    backup: &'a Backup,
    segments: Vec<String>,
    /// The name of the file at which it breaks.
    missing: Option<String>,
}

impl<'a> Chain<'a> {
    /// `ends` has the end of each timeline of a history. `None` if the backup is not part of it, or lacks its own WAL.
    fn of(backup: &'a Backup, listing: &Listing, ends: &[Position], bytes: u64) -> Option<Self> {
        let from = segment_start(&backup.archive.start, bytes)?.offset;
        let present = history::segments(ends, from, bytes).take_while(|at| listing.contains(*at));
        let segments: Vec<_> = present.map(|at| segment_name(at, bytes)).collect();
        let missing = listing.missing(ends, from).next().map(|at| segment_name(at, bytes));
        segments.contains(&backup.archive.stop).then_some(Self { backup, segments, missing })
    }
}

impl Request {
    /// The backups that may be used, in the order of preference. It is never empty.
    fn candidates<'a>(&self, catalog: &'a Catalog) -> Result<Vec<&'a Backup>, Error> {
        let fits = |backup: &&Backup| {
            self.label.as_ref().is_none_or(|label| *label == backup.label)
                && self.to.is_none_or(|to| backup.time() <= to)
        };
        let usable = catalog.backups.iter().take(self.usable_backups.unwrap_or(usize::MAX));
        let mut all: Vec<_> = usable.rev().filter(fits).collect();
        // The sort is stable, so the latest intact backup comes first.
        all.sort_by_key(|backup| backup.is_damaged());
        if !all.is_empty() {
            return Ok(all);
        }

        Err(Error::Failed(match (&self.label, catalog.backups.first()) {
            (Some(label), _) => format!("the repository lacks backup {label}; take a new backup"),
            (None, Some(oldest)) => {
                format!("the backups begin at {}; choose a later time", UtcTime(oldest.time().0))
            }
            (None, None) => "the repository has no backup of this database; check the store".to_owned(),
        }))
    }

    /// The last segment that the state knows, and that may have a commit before the target.
    fn last_needed_segment(&self) -> Option<&String> {
        let end = self.wal_end.as_ref()?;
        let needs_later_commits = self.to.is_none_or(|to| to > end.until);

        match &end.missing {
            Some(missing) if needs_later_commits => Some(missing.max(&end.segment)),
            Some(_) | None => Some(&end.segment),
        }
    }

    /// Checks that a chain whose last segment was archived at `end` reaches the target. Returns [`Plan::gap_error`].
    fn check_end(&self, missing: Option<&str>, end: Timestamp) -> Result<Option<String>, String> {
        // An idle database archives nothing, so a complete chain can reach beyond the time of its last segment.
        let end = match &self.wal_end {
            Some(known) if missing.is_none() => known.until.max(end),
            Some(_) | None => end,
        };

        let shown = UtcTime(end.0);
        let gap = missing.map(|name| {
            let remedy = match self.label {
                Some(_) => "take a new backup",
                None => "choose another time with --to, or add --accept-loss to end the restore there",
            };
            format!("the WAL archive has a gap after {shown}: it lacks {name}; {remedy}")
        });

        match (self.to, gap) {
            // Only the replay shows whether a commit after the target precedes the gap.
            (Some(to), gap) if to <= end => Ok(gap),
            (_, Some(gap)) => Err(gap),
            (Some(_), None) => {
                Err(format!("the WAL archive ends at {shown}; choose an earlier time, or omit --to"))
            }
            (None, None) => Ok(None),
        }
    }
}

/// The segment up to which a restore follows the archive.
struct ArchiveEnd {
    last: Position,
    /// The missing history file that keeps it from following a later timeline.
    lost_history: Option<String>,
}

impl ArchiveEnd {
    /// `backup_timeline` is that of the preferred backup, and `bytes` the size of a segment.
    fn find(request: &Request, listing: &Listing, backup_timeline: u64, bytes: u64) -> Self {
        // The listing does not show that its last segments are missing, but the marker or the state does (B14).
        let marked = request.marker.as_ref().and_then(|marker| segment_start(&marker.segment, bytes));
        let known = request.last_needed_segment().and_then(|name| segment_start(name, bytes));
        let wanted = marked.or(listing.newest().max(known)).unwrap_or_default();
        if wanted.timeline <= backup_timeline || listing.histories.contains(&wanted.timeline) {
            return Self { last: wanted, lost_history: None };
        }

        // A replay cannot enter a timeline without its history file, so it ends on the latest one that it can reach.
        let with_history = listing.histories.range(backup_timeline..wanted.timeline).rev();
        let last = with_history.chain([&backup_timeline]).find_map(|timeline| listing.last(*timeline));
        Self { last: last.unwrap_or_default(), lost_history: Some(history::file_name(wanted.timeline)) }
    }
}

impl Plan {
    /// The history file of [`Self::timeline`] is left in `work`.
    pub async fn read(
        repository: &Repository,
        catalog: &Catalog,
        request: &Request,
        work: &Path,
    ) -> Result<Self, Error> {
        let candidates = request.candidates(catalog)?;
        let bytes = catalog.segment_bytes();
        let timeline_of =
            |backup: &Backup| segment_start(&backup.archive.start, bytes).unwrap_or_default().timeline;

        let listing = repository.listing(bytes).await?;
        let backup_timeline = candidates.first().map_or(0, |backup| timeline_of(backup));
        let ArchiveEnd { last, lost_history } = ArchiveEnd::find(request, &listing, backup_timeline, bytes);

        // The end of each timeline on the way to that segment.
        let mut ends = if listing.histories.contains(&last.timeline) {
            repository.history(catalog, last.timeline, work).await?
        } else {
            Vec::new()
        };
        ends.push(Position { offset: last.offset.saturating_add(bytes), ..last });

        let chain = candidates.iter().find_map(|backup| Chain::of(backup, &listing, &ends, bytes));
        let Some(Chain { backup, segments, missing }) = chain else {
            let cause = "the archive lacks the WAL that makes the backup consistent";
            return Err(Error::Failed(format!("{cause}; choose a later time, or take a new backup")));
        };
        let missing = missing.or(lost_history);

        // A complete chain up to the marker has every commit. Any other chain must be shown to reach the target.
        let reached_marker = if missing.is_none() { request.marker.as_ref() } else { None };
        let mut gap_error = None;
        if request.accept_loss {
            if let Some(name) = &missing {
                log_line(format_args!("the WAL archive lacks {name}; the restore ends there at the latest"));
            }
        } else if reached_marker.is_none()
            && let Some(last_segment) = segments.last()
        {
            let end = repository.archived_at(catalog, last_segment).await?;
            gap_error = request.check_end(missing.as_deref(), end).map_err(Error::Failed)?;
        }

        let target = match (request.to, reached_marker) {
            (Some(time), _) => Target::Time(time),
            (None, Some(marker)) => Target::Marker(marker.name.clone()),
            (None, None) => Target::End,
        };
        Ok(Self {
            backup: backup.clone(),
            version: catalog.version(),
            segment_bytes: bytes,
            timeline: last.timeline,
            changes_timeline: last.timeline != timeline_of(backup),
            segments,
            target,
            gap_error,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::catalog::tests::{catalog, day};
    use super::*;

    const BYTES: u64 = 16 << 20;

    fn at(timeline: u64, number: u64) -> Position {
        Position { timeline, offset: number * BYTES + 40 }
    }

    #[test]
    fn a_chain_follows_the_history_up_to_the_first_gap() {
        let name = |(timeline, number)| segment_name(at(timeline, number), BYTES);
        let mut listing = Listing::new(BYTES);
        for segment in [(2, 1), (2, 2), (2, 3), (4, 3), (4, 5), (4, 6)] {
            listing.add(&format!("{}-ab.zst", name(segment)));
        }
        let all = catalog(&[("full", 2, 1), ("incr", 2, 3), ("incr", 4, 4), ("incr", 4, 5)]);
        let chain = |index: usize| {
            Chain::of(&all.backups[index], &listing, &[at(2, 3), at(4, 7)], BYTES)
                .map(|it| (it.segments, it.missing))
        };
        assert_eq!(chain(0), Some(([(2, 1), (2, 2), (4, 3)].map(name).to_vec(), Some(name((4, 4))))));
        assert_eq!(chain(1), None, "a former primary took it after the fork");
        assert_eq!(chain(2), None, "its own segment is missing");
        assert_eq!(chain(3), Some(([(4, 5), (4, 6)].map(name).to_vec(), None)));
    }

    #[test]
    fn dropped_segments_are_needed_only_after_the_recovery_point() {
        let end = WalEnd { segment: "05".to_owned(), until: day(7), missing: Some("09".to_owned()) };
        for (to, expected) in [(Some(7), "05"), (Some(8), "09"), (None, "09")] {
            let request = Request { to: to.map(day), wal_end: Some(end.clone()), ..Request::default() };
            assert_eq!(request.last_needed_segment().unwrap(), expected);
        }
    }

    #[test]
    fn a_time_must_lie_between_a_backup_and_the_end_of_its_chain() {
        let to = |number| Request { to: Some(day(number)), ..Request::default() };
        let all = catalog(&[("full", 1, 2), ("diff", 1, 4), ("diff", 1, 6)]);
        assert!(to(1).candidates(&all).is_err());
        assert_eq!(to(5).candidates(&all).unwrap()[0].label, "4");
        assert_eq!(to(7).check_end(None, day(7)), Ok(None));
        assert!(to(8).check_end(None, day(7)).is_err());
        assert!(to(6).check_end(Some("a"), day(7)).unwrap().is_some(), "only the replay can decide");
        assert!(to(8).check_end(Some("a"), day(7)).is_err());
        assert!(Request::default().check_end(Some("a"), day(7)).is_err());
        assert_eq!(Request::default().check_end(None, day(7)), Ok(None));

        let idle =
            |number| Request { wal_end: Some(WalEnd { until: day(9), ..WalEnd::default() }), ..to(number) };
        assert_eq!(idle(9).check_end(None, day(7)), Ok(None));
        assert!(idle(9).check_end(Some("a"), day(7)).is_err() && idle(10).check_end(None, day(7)).is_err());
    }
}

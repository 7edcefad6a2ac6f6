//! A primary that archives to the cluster's repository: it creates the stanza, bounds its backlog (B10), and compares the
//! archive with its history (B13).

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use muster_base::clock;
use muster_core::promotion::Position;
use muster_core::repository::{Access, ArchiveReport, Gap};
use nix::sys::signal::{Signal, kill};

use super::super::pgbackrest::Choice;
use super::super::{Background, Postgres, history};
use super::recovery_point::RecoveryPoint;
use super::schedule::Schedule;
use super::stanza::{self, Contents};
use super::status::Queue;
use super::{dequeue, enqueue};
use crate::replica::backend::Error;
use crate::replica::log_line;
use crate::replica::probes::Test;
use crate::task_clock::{self, Instant};

/// The pause between two listings.
const LIST_INTERVAL: Duration = Duration::from_secs(3600);
/// The same after files were queued again, because a checkpoint may have just removed one.
const REPAIR_INTERVAL: Duration = Duration::from_secs(30);
/// A backup is due after this many segments, which bounds the replay of a restore.
const BACKUP_SEGMENTS: u64 = 120;
/// No backup is requested for this long after one has ended that is not listed yet.
const UNLISTED_TIME: Duration = Duration::from_secs(60);
/// The archiver is woken this often while files wait. After three failures, it would sleep for a minute.
const WAKE_INTERVAL: Duration = Duration::from_secs(10);
/// The time for the rolling restart that turns `archive_mode` on.
const RESTART_TIME: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct State {
    pub has_stanza: bool,
    /// Whether the stanza was found since the last failure.
    is_verified: bool,
    schedule: Schedule,
    creation: Option<Background<()>>,
    /// Yields the queue from before the listing too.
    listing: Option<Background<(Contents, Queue)>>,
    is_listed: bool,
    latest_backup: Option<Choice>,
    gap: Option<Gap>,
    /// Removes dropped WAL.
    checkpoint: Option<Background<()>>,
    woken: Option<Instant>,
    off_since: Option<Instant>,
}

impl Postgres {
    /// `queue` is `None` while `archive_mode` is off.
    pub(super) async fn watch_repository(&mut self, queue: Option<Queue>) -> Option<ArchiveReport> {
        let Some(queue) = queue else {
            self.note_archive_mode_off();
            return None;
        };

        self.limit_backlog(&queue).await;
        if !queue.files.is_empty()
            && self.archive.repository.woken.is_none_or(|at| at.elapsed() >= WAKE_INTERVAL)
        {
            self.wake_archiver();
        }

        let access = self.lineage.access.borrow().clone();
        let flushed = queue.flushed;
        if let Some(access) = access
            && let Err(error) = self.examine_stanza(&access, queue).await
        {
            self.archive.repository.is_verified = false;
            if self.archive.repository.schedule.note_failure() {
                self.outcomes.record(Test::BaseBackup, Some(stanza::describe(&access, &error)));
            }
        }

        self.lineage_report(flushed)
    }

    fn note_archive_mode_off(&mut self) {
        self.archiver.keeps_all_wal = false;

        let off_since = self.archive.repository.off_since.get_or_insert_with(task_clock::now);
        if off_since.elapsed() > RESTART_TIME {
            let failure = "archive_mode is off, so nothing is backed up; run ALTER SYSTEM RESET archive_mode, \
                           and restart the service";
            self.outcomes.record(Test::BaseBackup, Some(failure.to_owned()));
        }
    }

    fn lineage_report(&self, flushed: u64) -> Option<ArchiveReport> {
        let State { has_stanza, schedule, gap, is_listed, latest_backup, .. } = &self.archive.repository;
        // A report without the lineage would describe another archive.
        if !has_stanza && gap.is_none() {
            return None;
        }

        // The latest commits can be restored only from a backup that follows the gap.
        let backup_start = schedule.backup_start.clone();
        let is_restorable =
            backup_start.as_ref().is_some_and(|start| gap.as_ref().is_none_or(|gap| gap.precedes(start)));
        let until = if is_restorable { self.archive.point.until } else { None };
        let until_segment = self.archive.point.last_offset.map(|offset| {
            let position = Position { timeline: self.archive.timeline, offset };
            history::segment_name(position, self.running.segment_bytes)
        });

        let is_due =
            !is_restorable || latest_backup.as_ref().is_some_and(|latest| self.is_outdated(latest, flushed));
        let has_just_ended_backup = schedule.unlisted_for().is_some_and(|age| age <= UNLISTED_TIME);

        Some(ArchiveReport {
            lineage: self.lineage.path.clone(),
            until,
            until_segment,
            gap: gap.clone(),
            backup_start,
            needs_backup: *is_listed && is_due && !has_just_ended_backup,
        })
    }

    /// A restore beside the service cannot replay `CREATE TABLESPACE`, so a new tablespace needs a backup too.
    fn is_outdated(&self, latest: &Choice, flushed: u64) -> bool {
        let segments_since = flushed.saturating_sub(latest.end.offset) / self.running.segment_bytes;
        if segments_since >= BACKUP_SEGMENTS {
            return true;
        }

        let since_backup = latest.backup.timestamp.start..=clock::wall_now().0 / 1000;
        let links = fs::read_dir(self.layout.data.join("pg_tblspc")).into_iter().flatten().flatten();
        let mut link_times = links.filter_map(|link| u64::try_from(link.metadata().ok()?.mtime()).ok());
        link_times.any(|time| since_backup.contains(&time))
    }

    fn wake_archiver(&mut self) {
        self.archive.repository.woken = Some(task_clock::now());
        for (archiver, _) in self.processes("archiver") {
            let _already_gone = kill(archiver, Signal::SIGHUP);
        }
    }

    /// Drops a backlog that has taken half of the free space. pgBackRest's own limit would need a command that runs and ends.
    async fn limit_backlog(&mut self, queue: &Queue) {
        let wal = self.layout.wal();
        let state = &mut self.archive.repository;
        if let Some(Err(error)) = Background::take(&mut state.checkpoint).await {
            log_line(format_args!("cannot remove the dropped WAL: {error}"));
        }

        let Ok(disk) = nix::sys::statvfs::statvfs(&wal) else { return };
        let free = disk.blocks_available().saturating_mul(disk.fragment_size());
        let promoted_at = self.archive.ancestors.last().map_or(0, |fork| fork.offset);

        let segments = || queue.files.iter().filter(|name| !name.contains('.'));
        let bytes: u64 = segments().map(|_| self.running.segment_bytes).sum();
        if self.archiver.keeps_all_wal {
            // The checkpoint must follow the reload that lowers `wal_keep_size`.
            self.archiver.keeps_all_wal = bytes.max(queue.flushed.saturating_sub(promoted_at)) <= free;
            return;
        }
        if bytes <= free {
            return;
        }

        let mut dropped = Vec::new();
        for name in segments() {
            if dequeue(&wal, name).is_ok() {
                dropped.push(name);
            }
        }
        let Some(last) = dropped.last() else { return };
        log_line(format_args!(
            "dropped {} unarchived WAL segments up to {last}, because only {} MiB are free; check the backup repository",
            dropped.len(),
            free >> 20
        ));

        // The first gap since the latest backup determines how far that can be restored.
        let backup_start = state.schedule.backup_start.as_ref();
        let intact_until = match &state.gap {
            Some(open) if backup_start.is_none_or(|start| !open.precedes(start)) => open.intact_until,
            Some(_) | None => self.archive.report.as_ref().and_then(|report| report.until),
        };
        state.gap = Some(Gap { segment: (*last).clone(), intact_until });
        state.schedule.make_due();

        let mut session = self.layout.session();
        if state.checkpoint.is_none() {
            state.checkpoint = Some(Background::spawn(async move { session.checkpoint().await }));
        }
    }

    /// Takes the result of the previous request, or begins one that is due.
    async fn examine_stanza(&mut self, access: &Access, queue: Queue) -> Result<(), Error> {
        let state = &mut self.archive.repository;
        state.schedule.watch_backups(&self.layout.wal());

        if Background::take(&mut state.creation).await.transpose()?.is_some() {
            state.has_stanza = true;
            state.is_verified = true;
        }
        if let Some((contents, queue)) = Background::take(&mut state.listing).await.transpose()? {
            return self.compare_contents(contents, &queue);
        }

        if state.creation.is_some() || state.listing.is_some() || !state.schedule.is_due() {
            return Ok(());
        }
        if !state.is_verified {
            state.creation = Some(Background::spawn(stanza::create(self.layout.clone(), access.clone())));
        } else if let Some(primary) = self.own_history().await {
            let contents = stanza::read(access.clone(), primary);
            self.archive.repository.listing = Some(Background::spawn(async { Ok((contents.await?, queue)) }));
        }
        Ok(())
    }

    /// Queues the missing files that this instance has, and records the last other one as a gap.
    fn compare_contents(
        &mut self,
        Contents { listing, mut backups }: Contents,
        queue: &Queue,
    ) -> Result<(), Error> {
        let wal = self.layout.wal();
        let bytes = self.running.segment_bytes;
        let state = &mut self.archive.repository;
        let name_of = |at: &Position| history::segment_name(*at, bytes);

        // The archive needs this primary's history from the start of the oldest backup on.
        let end = Position { timeline: self.archive.timeline, offset: queue.flushed };
        let ends: Vec<_> = self.archive.ancestors.iter().copied().chain([end]).collect();
        let from = backups.first().map_or(end, |oldest| oldest.start);

        let mut repairs = Vec::new();
        for timeline in from.timeline..=end.timeline {
            let name = history::file_name(timeline);
            if !listing.histories.contains(&timeline) && !queue.files.contains(&name) {
                repairs.push(name);
            }
        }

        // The search runs backwards, and ends at the known gap.
        let mut missing =
            listing.missing(&ends, from.offset).rev().filter(|at| !queue.files.contains(&name_of(at)));
        while let Some(last) = missing.next() {
            let segment = name_of(&last);
            if state.gap.as_ref().is_some_and(|known| !known.precedes(&segment)) {
                break;
            }
            if wal.join(&segment).exists() {
                repairs.push(segment);
                continue;
            }

            log_line(format_args!("the WAL archive has a gap up to {segment}"));
            // The gap begins with the first of the consecutive missing segments.
            let mut first = last;
            for earlier in missing.by_ref() {
                if earlier.offset + bytes == first.offset {
                    first = earlier;
                }
            }
            let backup_before = backups.iter().rfind(|choice| choice.end.offset <= first.offset);
            let intact_until = backup_before.map(|choice| choice.backup.timestamp.end());
            state.gap = Some(Gap { segment, intact_until });
        }

        for name in repairs.iter().rev() {
            enqueue(&wal, name)?;
        }

        state.is_listed = true;
        state.latest_backup = backups.pop();
        let backup_start = state.latest_backup.as_ref().map(|latest| name_of(&latest.start));
        let interval = if repairs.is_empty() { LIST_INTERVAL } else { REPAIR_INTERVAL };
        state.schedule.note_success(backup_start, interval);
        self.archiver.keeps_all_wal = false;
        self.outcomes.record(Test::BaseBackup, None);

        if !repairs.is_empty() {
            // The recovery point has counted those files as archived.
            self.archive.point = RecoveryPoint::default();
            self.wake_archiver();
        }
        Ok(())
    }
}

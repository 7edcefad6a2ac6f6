//! The primary's report on its archive: the recovery point, gaps and base backups (A2 to A4).

use std::collections::BTreeSet;
use std::time::Duration;

use muster_base::clock;
use muster_core::promotion::{Directive, Order, Position};
use muster_core::repository::{ArchiveReport, Gap};

use super::super::pgbackrest::{self, Primary};
use super::super::{Background, Postgres, history};
use super::completion::{Completion, Finding};
use super::recovery_point::RecoveryPoint;
use super::schedule::Schedule;
use crate::replica::backend::{Backend, Error};
use crate::replica::log_line;
use crate::replica::probes::Test;
use crate::task_clock::{self, Instant};

/// The least pause between two measurements.
const INTERVAL: Duration = Duration::from_millis(900);
/// The pause between two tests of the latest base backup.
const BACKUP_INTERVAL: Duration = Duration::from_secs(300);
/// A commit that is not archived this long after `archive_timeout` is a problem.
const LATE_TIME: Duration = Duration::from_secs(60);
const QUERY: &str = "SELECT pg_current_snapshot() AS snapshot, pg_current_wal_insert_lsn() AS inserted, \
    pg_current_wal_flush_lsn() AS flushed, current_setting('archive_mode') = 'off' AS is_off, \
    extract(epoch FROM current_setting('archive_timeout')::interval)::bigint AS timeout";

#[derive(Default)]
pub(in super::super) struct State {
    pub report: Option<ArchiveReport>,
    due: Option<Instant>,
    pub(super) timeline: u64,
    pub(super) ancestors: Vec<Position>,
    _partial_copy: Option<Background<()>>,
    /// The search for missing files, until it has a result.
    completion: Option<Completion>,
    search: Option<Background<Finding>>,
    gap: Option<Gap>,
    pub(super) point: RecoveryPoint,
    schedule: Schedule,
    backup: Option<Background<Position>>,
    pub(super) repository: super::repository::State,
}

/// The WAL at one measurement.
pub(super) struct Queue {
    /// The flushed offset.
    pub flushed: u64,
    /// The files that wait for the archiver. Every other segment before `flushed` has passed it.
    pub files: BTreeSet<String>,
}

impl Queue {
    /// The offset before which no WAL waits for the archiver.
    fn archived_offset(&self, segment_bytes: u64) -> u64 {
        let first_offset = |name: &String| match name.split_once('.') {
            None => history::segment_start(name, segment_bytes).map(|start| start.offset),
            // A restore cannot follow a timeline without its history file.
            Some((_, "history")) => Some(0),
            Some(_) => None,
        };
        self.files.iter().filter_map(first_offset).fold(self.flushed, u64::min)
    }
}

impl Postgres {
    /// Begins the work of a new primary.
    pub(in super::super) async fn take_over_archive(
        &mut self,
        directive: &Directive,
        ancestors: Vec<Position>,
    ) {
        let layout = self.layout.clone();
        let timeline = directive.timeline;
        let segment_bytes = self.running.segment_bytes;

        let partial_copy = ancestors.last().map(|fork| {
            let copy = super::keep_partial_segment(layout.wal(), history::segment_name(*fork, segment_bytes));
            Background::spawn(async { copy.await.inspect_err(|error| log_line(error)) })
        });
        self.archive = State {
            // The first measurement is kept out of the failover.
            due: Some(task_clock::now() + INTERVAL),
            timeline,
            ancestors: ancestors.clone(),
            _partial_copy: partial_copy,
            ..State::default()
        };

        // A lineage needs no search, because it is listed (B13).
        if self.layout.spec.archive.is_some() && self.lineage.path.is_none() {
            let is_first = matches!(directive.order, Order::Lead { is_first: true, .. });
            let backlog = self.inherit_backlog(directive, &ancestors).await;
            let completion = Completion { layout, timeline, ancestors, segment_bytes, backlog, is_first };
            self.archive.search = Some(Background::spawn(completion.clone().run()));
            self.archive.completion = Some(completion);
        }
    }

    /// Updates the report. No fault of the archive is a problem of the instance, because all instances share the store.
    pub(in super::super) async fn watch_archive(&mut self, directive: &Directive) {
        let now = task_clock::now();
        let has_finding = self.take_finding().await;
        let is_due = has_finding || self.archive.due.is_none_or(|due| now >= due);
        if self.layout.spec.archive.is_none() || !is_due {
            return;
        }
        self.archive.due = Some(now + INTERVAL);

        let Ok(queue) = self.measure_archive(now).await else { return };
        if self.lineage.path.is_some() {
            self.archive.report = self.watch_repository(queue).await;
        } else if queue.is_some() {
            self.watch_own_archive(directive).await;
        }
    }

    async fn watch_own_archive(&mut self, directive: &Directive) {
        self.test_base_backup(directive).await;

        let State { completion, point, gap, schedule, .. } = &self.archive;
        // Until the search has a result, the archive may lack earlier commits.
        let until = if completion.is_none() { point.until } else { None };
        self.archive.report = Some(ArchiveReport {
            until,
            gap: gap.clone(),
            backup_start: schedule.backup_start.clone(),
            ..ArchiveReport::default()
        });
    }

    /// Returns whether a search has ended.
    async fn take_finding(&mut self) -> bool {
        let Some(result) = Background::take(&mut self.archive.search).await else { return false };
        let Some(completion) = self.archive.completion.take() else { return false };
        self.archiver.keeps_all_wal = false;

        let lost = match result {
            Ok(Finding::Complete) => None,
            Ok(Finding::Gap(segment)) => Some(segment),
            Ok(Finding::Unknown(segment)) => {
                self.archive.search = Some(Background::spawn(completion.clone().retry(segment)));
                self.archive.completion = Some(completion);
                None
            }
            // Only a later base backup is then known to be restorable.
            Err(error) => {
                log_line(format_args!("cannot add the WAL of the previous primary to the archive: {error}"));
                history::segments(&completion.ancestors, 0, completion.segment_bytes).next_back()
            }
        };

        if let Some(segment) = lost.map(|at| history::segment_name(at, self.running.segment_bytes)) {
            log_line(format_args!("the WAL archive has a gap up to {segment}; take a new base backup"));
            self.archive.gap = Some(Gap { segment, intact_until: None });
        }
        true
    }

    /// Advances the recovery point. Returns `None` if `archive_mode` is off.
    async fn measure_archive(&mut self, now: Instant) -> Result<Option<Queue>, Error> {
        let time = clock::wall_now();
        let bytes = self.running.segment_bytes;
        let row = self.session.row(QUERY).await?;
        if row.is_true("is_off") {
            return Ok(None);
        }
        let Some(inserted) = row.lsn("inserted") else { return Ok(None) };
        let Some(flushed) = row.lsn("flushed") else { return Ok(None) };
        let queue = Queue { flushed, files: super::with_status(&self.layout.wal(), ".ready") };

        let point = &mut self.archive.point;
        point.sample((time, row.text("snapshot"), inserted), bytes, now);
        // The archive may still lack inherited segments, which are not in the queue.
        if !self.archiver.keeps_all_wal {
            point.note_archived(queue.archived_offset(bytes));
        }

        let timeout = row.number("timeout").filter(|seconds| *seconds > 0).map(Duration::from_secs);
        let late = match timeout.map(|timeout| timeout + LATE_TIME) {
            Some(limit) if point.age_after(0, now) > limit => Some(format!(
                "a commit has not reached the WAL archive within {} s; check the store, and see the task's log",
                limit.as_secs()
            )),
            Some(_) | None => None,
        };
        self.outcomes.record(Test::RecoveryPoint, late);

        // A commit just before a switch may be attributed to the next segment, which PostgreSQL regards as unused.
        if timeout.is_some_and(|timeout| point.age_after(flushed, now) > timeout + INTERVAL) {
            self.session.rows("SELECT pg_switch_wal()").await?;
        }
        Ok(Some(queue))
    }

    /// The history that a usable backup belongs to.
    pub(super) async fn own_history(&mut self) -> Option<Primary> {
        let current = Position { timeline: self.archive.timeline, offset: u64::MAX };
        let ends = self.archive.ancestors.iter().copied().chain([current]).collect();
        Some(Primary {
            identity: self.identity().await?.parse().ok()?,
            segment_bytes: self.running.segment_bytes,
            ends,
        })
    }

    /// Tests the repository that the key `pgbackrest` names.
    async fn test_base_backup(&mut self, directive: &Directive) {
        let State { schedule, backup, .. } = &mut self.archive;
        let Some(repository) = &directive.settings.copy.pgbackrest else {
            *schedule = Schedule::default();
            *backup = None;
            return self.outcomes.forget(Test::BaseBackup);
        };
        schedule.watch_backups(&self.layout.wal());

        match Background::take(backup).await {
            Some(Ok(start)) => {
                let backup_start = history::segment_name(start, self.running.segment_bytes);
                schedule.note_success(Some(backup_start), BACKUP_INTERVAL);
                self.outcomes.record(Test::BaseBackup, None);
            }
            Some(Err(error)) => {
                let is_confirmed = schedule.note_failure();
                if is_confirmed {
                    let failure = format!(
                        "no base backup can be restored: {error}; check the repository, and run 'pgbackrest backup'"
                    );
                    self.outcomes.record(Test::BaseBackup, Some(failure));
                }
            }
            None => {}
        }

        if backup.is_none()
            && schedule.is_due()
            && let Some(primary) = self.own_history().await
        {
            self.archive.backup =
                Some(Background::spawn(pgbackrest::test_latest(repository.clone(), primary)));
        }
    }
}

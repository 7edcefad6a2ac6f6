//! The generated jobs of a database: backups, restore tests and restores (B7 to B14).

mod catalog;
mod marker;
mod plan;
mod private_server;
mod repository;
mod restore;

use std::time::Duration;

use muster_base::clock;
use muster_core::calendar::UtcTime;
use muster_core::repository::{DataSource, JobOrder, JobOutcome, TakenBackup, Work};
use muster_core::spec::PostgresSpec;
use muster_core::time::Timestamp;

use self::catalog::{Catalog, Kind};
use self::plan::{Plan, Request};
use self::repository::Repository;
use self::restore::Restore;
use super::Layout;
use crate::backup::expiry_problem;
use crate::backup::pgbackrest::retry_throttled;
use crate::replica::backend::{Error, Progress};
use crate::replica::log_line;
use crate::replica::parked::{self, Staging};
use crate::task_clock;

/// The most backups that one restore tries.
const MAX_RESTORE_ATTEMPTS: usize = 5;

/// Does the work of one attempt.
pub(crate) async fn run(order: &JobOrder, progress: &Progress) -> Result<JobOutcome, Error> {
    let DataSource::Postgres(spec) = &order.data else {
        return Err(Error::Fatal(format!("{} is not a PostgreSQL service", order.service)));
    };
    let layout_of = |spec: &PostgresSpec| Layout::without_passwords(spec, spec.data.as_ref());
    let job = Job { layout: layout_of(spec)?, repository: Repository::new(&order.access)?, progress };

    match &order.work {
        Work::Backup { keep, tested, is_regular, is_independent } => {
            job.report("reading the list of backups");
            let usual = job.repository.catalog(None).await?.next_kind(clock::wall_now(), *is_regular);
            // B19: only a full backup depends on no earlier objects.
            let kind = if *is_independent { Kind::Full } else { usual };
            job.back_up(kind, *keep, tested.as_deref()).await
        }
        Work::Test(backup) => job.test(backup).await,
        Work::Restore { data, to, accept_loss, is_copy, primary, wal_end } => {
            let primary = primary.as_deref().map(layout_of).transpose()?;
            let request = Request {
                to: *to,
                accept_loss: *accept_loss,
                wal_end: wal_end.clone(),
                ..Request::default()
            };
            job.restore(data, request, *is_copy, primary).await
        }
    }
}

struct Job<'a> {
    /// The service's own instance on this host. It need not exist.
    layout: Layout,
    repository: Repository,
    progress: &'a Progress,
}

impl Job<'_> {
    fn report(&self, step: impl Into<String>) {
        let step = Some(step.into());
        if *self.progress.borrow() != step {
            self.progress.send_replace(step);
        }
    }

    async fn back_up(&self, kind: Kind, keep: Duration, tested: Option<&str>) -> Result<JobOutcome, Error> {
        let Self { layout, repository, .. } = self;
        let report = |share| self.report(format!("taking {}: {share}%", kind.description()));
        retry_throttled(|| repository.back_up(layout, kind, report)).await?;

        self.report("archiving a restore point");
        let marker = Some(marker::write(layout).await?);

        let catalog = repository.catalog(None).await?;
        let latest = catalog.backups.last().ok_or_else(|| {
            Error::Failed("the repository does not list the new backup; check the store".to_owned())
        })?;
        let label = latest.label.clone();

        let kept = catalog.retained(clock::wall_now().minus(keep), tested);
        let mut problem = None;
        if kept.len() < catalog.backups.len() {
            self.report("deleting expired backups");
            if let Err(error) = repository.expire(layout, kept).await {
                problem = Some(expiry_problem(&error));
            }
        }
        // The job succeeds, because each repetition would store the same damage again.
        if latest.is_damaged() {
            problem = Some(format!(
                "backup {label} has pages with invalid checksums, so the primary's data is damaged; switch over, run \
                 'musterctl service reinit' for that instance, and take another backup"
            ));
        }

        let backup = TakenBackup { label, time: latest.time(), bytes: latest.bytes(), marker };
        Ok(JobOutcome::BackedUp { backup, oldest: kept.first().unwrap_or(latest).time(), problem })
    }

    async fn test(&self, backup: &TakenBackup) -> Result<JobOutcome, Error> {
        let began = task_clock::now();
        let staging = match self.stage(parked::TEST).await {
            Ok(staging) => staging,
            Err(error) => return Ok(JobOutcome::Untested(error.to_string())),
        };

        let label = backup.label.clone();
        let request =
            Request { label: Some(label.clone()), marker: backup.marker.clone(), ..Request::default() };
        let work = async {
            self.report("reading the list of backups");
            let catalog = self.repository.catalog(None).await?;
            let plan = Plan::read(&self.repository, &catalog, &request, &staging.work()).await?;
            let restore = Restore::new(self, &staging, &plan);
            let version = restore.check().await?;
            restore.fetch().await?;
            restore.finish(version, true).await
        };

        let result = work.await;
        let duration_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        staging.discard().await;

        match result {
            Err(Error::Full(reason)) => Ok(JobOutcome::Untested(reason)),
            Err(error) => Err(error),
            Ok(_) => Ok(JobOutcome::Tested { label, duration_ms }),
        }
    }

    async fn restore(
        &self,
        set: &str,
        mut request: Request,
        is_copy: bool,
        primary: Option<Layout>,
    ) -> Result<JobOutcome, Error> {
        if let Some(to) = request.to.filter(|to| *to > clock::wall_now()) {
            let remedy = "choose an earlier time, or omit --to";
            return Err(Error::Failed(format!("{} is in the future; {remedy}", UtcTime(to.0))));
        }

        // Every backup in this list ends before the marker.
        self.report("reading the list of backups");
        let catalog = self.repository.catalog(None).await?;
        if let Some(primary) = primary {
            self.report("archiving the current WAL segment");
            // The fault of the primary may be the reason for the restore.
            request.marker = match marker::write(&primary).await {
                Ok(marker) => Some(marker),
                Err(error) => {
                    log_line(format_args!("continuing without the primary's latest WAL: {error}"));
                    None
                }
            };
        }

        let staging = self.stage(set).await?;
        match self.restore_any(&staging, &catalog, request, is_copy).await {
            Ok(point) => {
                self.report("writing the data to disk");
                staging.complete(point).await.map(|()| JobOutcome::Restored { point })
            }
            Err(error) => {
                staging.discard().await;
                Err(error)
            }
        }
    }

    /// Restores the best backup whose files are intact. An earlier one must have the WAL up to the same end (B20).
    async fn restore_any(
        &self,
        staging: &Staging,
        catalog: &Catalog,
        mut request: Request,
        is_copy: bool,
    ) -> Result<Timestamp, Error> {
        self.report("listing the WAL archive");
        let mut plan = Plan::read(&self.repository, catalog, &request, &staging.work()).await?;

        let mut attempts = 0;
        loop {
            let restore = Restore::new(self, staging, &plan);
            let version = restore.check().await?;
            let failure = match restore.fetch().await {
                Ok(()) => return restore.finish(version, is_copy).await,
                Err(failure @ Error::Failed(_)) => failure,
                Err(error) => return Err(error),
            };

            attempts += 1;
            request.usable_backups = catalog.fallback(&plan.backup, attempts);
            if request.usable_backups.is_none() || attempts == MAX_RESTORE_ATTEMPTS {
                return Err(failure);
            }
            let earlier = match Plan::read(&self.repository, catalog, &request, &staging.work()).await {
                Ok(earlier) if earlier.segments.last() >= plan.segments.last() => earlier,
                Ok(_) | Err(_) => return Err(failure),
            };

            log_line(format_args!("restoring backup {} instead: {failure}", earlier.backup.label));
            staging.clear().await?;
            plan = earlier;
        }
    }

    async fn stage(&self, set: &str) -> Result<Staging, Error> {
        Staging::begin(&self.layout.data, set, self.layout.external.clone()).await
    }
}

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

use self::plan::{Plan, Request};
use self::repository::Repository;
use self::restore::Restore;
use super::Layout;
use crate::replica::backend::{Error, Progress};
use crate::replica::log_line;
use crate::replica::parked::{self, Staging};
use crate::task_clock;

/// Does the work of one attempt.
pub(crate) async fn run(order: &JobOrder, progress: &Progress) -> Result<JobOutcome, Error> {
    let DataSource::Postgres(spec) = &order.data else {
        return Err(Error::Fatal(format!("{} is not a PostgreSQL service", order.service)));
    };
    let layout_of = |spec: &PostgresSpec| Layout::without_passwords(spec, spec.data.as_ref());
    let job = Job { layout: layout_of(spec)?, repository: Repository::new(&order.access)?, progress };
    match &order.work {
        Work::Backup { keep, tested, is_regular } => job.back_up(*keep, tested.as_deref(), *is_regular).await,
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

    async fn back_up(
        &self,
        keep: Duration,
        tested: Option<&str>,
        is_regular: bool,
    ) -> Result<JobOutcome, Error> {
        let Self { layout, repository, .. } = self;
        self.report("reading the list of backups");
        let kind = repository.catalog(None).await?.next_kind(clock::wall_now(), is_regular);
        let report = |share| self.report(format!("taking {}: {share}%", kind.description()));
        repository.back_up(layout, kind, report).await?;
        self.report("archiving a restore point");
        let marker = Some(marker::write(layout).await?);
        let catalog = repository.catalog(None).await?;
        let latest = catalog.backups.last().ok_or_else(|| {
            Error::Failed("the repository does not list the new backup; check the store".to_owned())
        })?;
        let label = latest.label.clone();
        if latest.is_damaged() {
            return Err(Error::Failed(format!(
                "backup {label} has pages with invalid checksums, so the primary's data is damaged; switch over, and run \
                 'musterctl service reinit' for this instance"
            )));
        }
        let kept = catalog.retained(clock::wall_now().minus(keep), tested);
        let mut expiry_failure = None;
        if kept.len() < catalog.backups.len() {
            self.report("deleting expired backups");
            expiry_failure = repository.expire(layout, kept).await.err().map(|error| error.to_string());
        }
        let backup = TakenBackup { label, time: latest.time(), bytes: latest.bytes(), marker };
        Ok(JobOutcome::BackedUp { backup, oldest: kept.first().unwrap_or(latest).time(), expiry_failure })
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
            Restore::new(self, &staging, &plan).run(true).await
        };
        let result = work.await;
        let duration_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        staging.discard().await;
        match result {
            Err(Error::Full(reason)) => Ok(JobOutcome::Untested(reason)),
            result => result.map(|_| JobOutcome::Tested { label, duration_ms }),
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
            let skip = |error| log_line(format_args!("continuing without the primary's latest WAL: {error}"));
            request.marker = marker::write(&primary).await.map_err(skip).ok();
        }
        let staging = self.stage(set).await?;
        let work = async {
            self.report("listing the WAL archive");
            let plan = Plan::read(&self.repository, &catalog, &request, &staging.work()).await?;
            Restore::new(self, &staging, &plan).run(is_copy).await
        };
        match work.await {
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

    async fn stage(&self, set: &str) -> Result<Staging, Error> {
        Staging::begin(&self.layout.data, set, self.layout.external.clone()).await
    }
}

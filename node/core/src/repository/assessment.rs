//! Whether each service's data can be restored, and the problems that follow (A3, A5, B12, B13).

use std::collections::BTreeSet;
use std::time::Duration;

use super::jobs::TEST_INTERVAL;
use super::{JobKind, Lineage, RestoreStage, STATE_INTERVAL};
use crate::calendar::UtcTime;
use crate::id::ServiceName;
use crate::probe;
use crate::problem::{Problem, kind};
use crate::spec::ServiceSpec;
use crate::spec::backup::Method;
use crate::state::State;
use crate::state::job::{HistoryEntry, RunOutcome};
use crate::time::Timestamp;

/// The recovery point of a running PostgreSQL primary is stale after two and a half periods of `archive_timeout`.
const ARCHIVE_AGE: Duration = Duration::from_secs(150);
/// The time within which a backup or a test must begin after it is due.
const START_TIME: Duration = Duration::from_secs(900);
/// The time within which it must have ended.
const RUN_TIME: Duration = Duration::from_secs(24 * 3600);

/// The state of one service's backups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// It has a recent backup, and a recent restore test has passed.
    Ok,
    /// Its first backup or test is in progress.
    Pending,
    /// It has a backup, but no recent test.
    Untested,
    /// Its recovery point is too old.
    Stale,
    /// Its latest backup or test has failed, or its archive fails.
    Failing,
    /// Its WAL archive has a gap that no base backup follows.
    Gap,
    /// It has `backup = false`.
    Disabled,
    /// It has its own `archive_command`, whose restores Muster does not test.
    External,
    /// It has data that is not backed up.
    Uncovered,
    /// It was removed, and its backups have not expired.
    Closed,
}

impl Condition {
    /// All conditions.
    pub const ALL: [Self; 10] = [
        Self::Ok,
        Self::Pending,
        Self::Untested,
        Self::Stale,
        Self::Failing,
        Self::Gap,
        Self::Disabled,
        Self::External,
        Self::Uncovered,
        Self::Closed,
    ];

    /// The stable name in output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Pending => "pending",
            Self::Untested => "untested",
            Self::Stale => "stale",
            Self::Failing => "failing",
            Self::Gap => "gap",
            Self::Disabled => "disabled",
            Self::External => "external",
            Self::Uncovered => "uncovered",
            Self::Closed => "closed",
        }
    }
}

/// The backups of one service.
#[derive(Debug)]
pub struct Assessment<'a> {
    pub service: &'a ServiceName,
    /// The name of its [`Method`], or `archive_command`.
    pub method: Option<&'static str>,
    pub condition: Condition,
    /// The cause of the condition, with the remedy.
    pub reason: Option<String>,
    /// The earliest and the latest time to which it can be restored, in any lineage.
    pub window: Option<(Timestamp, Timestamp)>,
    /// The periods within the window to which it cannot be restored.
    pub gaps: Vec<(Timestamp, Timestamp)>,
    /// Its latest lineage.
    pub lineage: Option<&'a Lineage>,
}

type Verdict = (Condition, Option<String>);

fn because(condition: Condition, reason: impl Into<String>) -> Verdict {
    (condition, Some(reason.into()))
}

const HOST_DATA: &str =
    "Muster cannot back up the data of pinned instances, container volumes, host directories or shared disks";

impl State {
    /// Assesses every service that has data or backups, in the order of their names.
    #[must_use]
    pub fn assess_backups(&self, now: Timestamp) -> Vec<Assessment<'_>> {
        let tables = &self.data_backups;
        let with_data =
            self.services.iter().filter(|(_, it)| !it.removing && it.spec.has_data()).map(|(name, _)| name);
        let backed_up =
            tables.lineages.iter().filter(|(_, it)| it.window.is_some()).map(|((name, _), _)| name);
        with_data
            .chain(backed_up)
            .collect::<BTreeSet<_>>()
            .into_iter()
            .map(|name| self.assess_backups_of(name, now))
            .collect()
    }

    /// Assesses the backups of one service.
    #[must_use]
    pub fn assess_backups_of<'a>(&'a self, service: &'a ServiceName, now: Timestamp) -> Assessment<'a> {
        let mut window = None::<(Timestamp, Timestamp)>;
        let mut gaps = Vec::new();
        for lineage in self.data_backups.lineages_of(service) {
            let Some((from, until)) = lineage.window else { continue };
            let is_continuous = lineage.spec.backup_method() == Some(Method::Postgres);
            gaps.extend(window.map(|(_, end)| (end, from)).filter(|_| is_continuous));
            gaps.extend(&lineage.gaps);
            window = Some((window.map_or(from, |(first, _)| first), until));
        }
        let lineage = self.data_backups.lineages_of(service).next_back().map(AsRef::as_ref);
        let spec =
            self.services.get(service).filter(|it| !it.removing && it.spec.has_data()).map(|it| &it.spec);
        let (condition, reason) =
            spec.map_or((Condition::Closed, None), |spec| self.assess_service(spec, now));
        let method = spec.or(lineage.map(|it| &it.spec)).and_then(|spec| {
            spec.backup_method().map(Method::as_str).or(spec.has_own_archive().then_some("archive_command"))
        });
        Assessment { service, method, condition, reason, window, gaps, lineage }
    }

    fn assess_service(&self, spec: &ServiceSpec, now: Timestamp) -> Verdict {
        let name = &spec.name;
        if let Some(gap) = self.open_gap(name) {
            let remedy = match spec.postgres().filter(|it| it.archive.is_some()) {
                None => "Muster takes a backup as soon as the store works".to_owned(),
                Some(postgres) if postgres.settings.copy.pgbackrest.is_some() => {
                    "take a base backup".to_owned()
                }
                Some(_) => format!("take a base backup, and then run 'musterctl backup dismiss-gap {name}'"),
            };
            let segment = &gap.gap.segment;
            return because(
                Condition::Gap,
                format!(
                    "the WAL archive lacks segment {segment}, so later commits cannot be restored; {remedy}"
                ),
            );
        }
        if let Some(fault) = self.archive_fault(name) {
            return because(Condition::Failing, fault);
        }
        if let Some(lineage) = self.data_backups.open_lineage(name) {
            return self.assess_lineage(lineage, now);
        }
        let uncovered =
            |reason: &str| because(Condition::Uncovered, format!("{reason}, or set backup = false"));
        match spec.backup_method() {
            _ if spec.backup.is_disabled => (Condition::Disabled, None),
            None if spec.has_own_archive() => (Condition::External, None),
            None if spec.mode.is_promotable() => {
                uncovered("its role has no commands dump and load; add them")
            }
            None => uncovered(&format!("{HOST_DATA}; use a replicated volume")),
            Some(_) if self.data_backups.enabled().is_none() => {
                uncovered("backups are not enabled; run 'musterctl backup enable'")
            }
            Some(_) if self.covered_data(name).is_none() => because(Condition::Pending, "it has no data yet"),
            Some(_) => because(
                Condition::Failing,
                format!("the repository has {} lineages; lower backup.keep", super::MAX_LINEAGES),
            ),
        }
    }

    /// A failed probe of the archive on any instance, that of the primary first.
    fn archive_fault(&self, name: &ServiceName) -> Option<String> {
        let members = self.replica_sets.get(name)?.members.values().filter_map(|member| member.node);
        let probe = probe::Probe::of(probe::kind::ARCHIVE_READ, name);
        self.primary_node(name).into_iter().chain(members).find_map(|node| {
            Some(format!(
                "the archive fails on {}: {}",
                self.name_of(node),
                self.probe(node, &probe)?.failure()?
            ))
        })
    }

    fn assess_lineage(&self, lineage: &Lineage, now: Timestamp) -> Verdict {
        let name = &lineage.spec.name;
        let backup_job = JobKind::Backup.job_name(name);
        // A stopped PostgreSQL has archived its WAL. Other data may have changed between its last backup and its stop.
        let is_continuous = lineage.spec.backup_method() == Some(Method::Postgres);
        let is_running = self.services.get(name).is_some_and(|service| service.wanted);
        let explain = |job: &ServiceName| format!("see 'musterctl job history {job}'");
        if let Some(cause) = self.job_failure(lineage, JobKind::Backup, lineage.backup_failure.as_ref()) {
            return because(Condition::Failing, format!("the latest backup job has failed: {cause}"));
        }
        let Some((backup, (_, until))) = lineage.backup.as_ref().zip(lineage.window) else {
            return match self.is_overdue(&backup_job, lineage.since, now) {
                true => because(
                    Condition::Stale,
                    format!(
                        "it still has no backup; check that it runs, restart it, and {}",
                        explain(&backup_job)
                    ),
                ),
                false => because(Condition::Pending, "waiting for the first backup of its present data"),
            };
        };
        let obstacle = lineage.test_obstacle.as_ref().filter(|_| lineage.test_failure.is_none());
        let failure = self.job_failure(lineage, JobKind::Test, lineage.test_failure.as_ref());
        if let Some(cause) = failure.filter(|_| obstacle.is_none()) {
            return because(Condition::Failing, format!("the latest restore test has failed: {cause}"));
        }
        if is_running && is_continuous && now.since(until) > ARCHIVE_AGE {
            return because(
                Condition::Stale,
                format!(
                    "commits after {} are not known to be archived; check the store, and see 'musterctl service logs {name}'",
                    UtcTime(until.0)
                ),
            );
        } else if (is_running || !is_continuous)
            && self
                .first_tick_after(&backup_job, backup.time)
                .is_some_and(|due| self.is_overdue(&backup_job, due, now))
        {
            return because(
                Condition::Stale,
                format!(
                    "a scheduled backup is overdue, and the latest is from {}; {}",
                    UtcTime(backup.time.0),
                    explain(&backup_job)
                ),
            );
        }
        match obstacle {
            Some(obstacle) => {
                because(Condition::Untested, format!("the restore test cannot run: {obstacle}"))
            }
            None => self.assess_test(lineage, now),
        }
    }

    fn is_overdue(&self, job: &ServiceName, due: Timestamp, now: Timestamp) -> bool {
        let has_begun = self.job(job).and_then(|job| job.current()?.open_attempt()).is_some();
        now.since(due) > if has_begun { RUN_TIME } else { START_TIME }
    }

    /// The condition of a lineage with a recent backup.
    fn assess_test(&self, lineage: &Lineage, now: Timestamp) -> Verdict {
        let test_job = JobKind::Test.job_name(&lineage.spec.name);
        let saved = self.data_backups.enabled().and_then(|it| it.state_saved);
        let untested_since =
            lineage.gaps.last().map(|(_, end)| *end).or(lineage.window.map(|(from, _)| from));
        let due = lineage.current_test().map(|test| test.time.plus(TEST_INTERVAL)).or(untested_since);
        if due.is_some_and(|due| self.is_overdue(&test_job, due, now)) {
            because(
                Condition::Untested,
                format!("its restore test is overdue; see 'musterctl job history {test_job}'"),
            )
        } else if lineage.current_test().is_none() {
            because(Condition::Pending, "waiting for the restore test")
        } else if !saved.is_some_and(|(revision, _)| lineage.is_in_state(revision)) {
            because(Condition::Pending, "waiting for the backup of the cluster's state")
        } else {
            (Condition::Ok, None)
        }
    }

    /// The reported failure, or else that of a run which could not report.
    fn job_failure(&self, lineage: &Lineage, kind: JobKind, reported: Option<&String>) -> Option<String> {
        let name = kind.job_name(&lineage.spec.name);
        if !self.data_backups.jobs.contains_key(&name) {
            return Some(format!(
                "the job {name} cannot be created; remove the service of that name, or any other if the cluster is full"
            ));
        }
        reported.cloned().or_else(|| {
            let result = &self
                .job(&name)?
                .last_run
                .as_ref()
                .filter(|run| run.id >= lineage.created)?
                .end
                .as_ref()?
                .result;
            (result.outcome == RunOutcome::Failed)
                .then(|| format!("{}; see 'musterctl service logs {name}'", result.message))
        })
    }

    /// The earliest scheduled time after `time`. The job's history has every tick, also while the job is stopped.
    fn first_tick_after(&self, job: &ServiceName, time: Timestamp) -> Option<Timestamp> {
        let job = self.job(job)?;
        let past = job.history.iter().flat_map(|entry| match entry {
            // The clock of the job's host may be behind the leader's.
            HistoryEntry::Run(run) => [run.tick.filter(|_| job.last_success < Some(run.queued)), None],
            HistoryEntry::Skipped { ticks, .. } => [Some(ticks.first), Some(ticks.last)],
            HistoryEntry::Unknown { .. } => [None; 2],
        });
        let time = time.max(job.last_success.unwrap_or_default());
        past.chain(job.queue.iter().map(|run| run.tick))
            .flatten()
            .map(|tick| tick.at)
            .filter(|at| *at > time)
            .min()
    }

    /// All problems of the repository, of the services' backups, and of restores.
    #[must_use]
    pub fn backup_problems(&self, now: Timestamp) -> Vec<Problem> {
        let mut problems = Vec::from_iter(self.repository_problem(now));
        for Assessment { service, condition, reason, .. } in self.assess_backups(now) {
            let (kind, text) = match condition {
                Condition::Gap => (kind::ARCHIVE_GAP, "has a gap in its backups"),
                Condition::Failing => (kind::BACKUP_FAILING, "may not be restorable"),
                Condition::Stale => (kind::BACKUP_STALE, "has no recent backup"),
                Condition::Untested => (kind::BACKUP_UNTESTED, "has an untested backup"),
                Condition::Uncovered => (kind::NO_BACKUP, "has data without a backup"),
                Condition::Ok if self.services.get(service).is_some_and(|it| it.spec.has_data_on_hosts()) => {
                    let message = format!(
                        "only the replicated volumes of service {service} have a backup: {HOST_DATA}; move that data to a volume"
                    );
                    problems.push(Problem::new(kind::NO_BACKUP, message).of(service));
                    continue;
                }
                Condition::Ok
                | Condition::Pending
                | Condition::Disabled
                | Condition::External
                | Condition::Closed => continue,
            };
            problems.push(
                Problem::new(kind, format!("service {service} {text}: {}", reason.unwrap_or_default()))
                    .of(service),
            );
        }
        for (service, restore) in &self.data_backups.restores {
            if restore.lacks_data && restore.stage == RestoreStage::Failed {
                let message = format!(
                    "service {service} has no data, because its restore has failed: {}",
                    restore.message
                );
                problems.push(Problem::new(kind::RESTORE_FAILED, message).of(service));
            } else if let Some(obstacle) = self.restore_wait(service) {
                let message = format!(
                    "the restore of service {service} is {obstacle}, or cancel it with 'musterctl service restore {service} --rollback'"
                );
                problems.push(Problem::new(kind::RESTORE_BLOCKED, message).of(service));
            } else if restore.stage.keeps_data() {
                let message = format!("service {service} keeps unused data of its last restore");
                problems.push(Problem::new(kind::RESTORE_KEEPS_DATA, message).of(service));
            }
        }
        problems.extend(self.undone_release_problems());
        problems
    }

    fn repository_problem(&self, now: Timestamp) -> Option<Problem> {
        let repository = self.data_backups.enabled().filter(|_| !self.is_held())?;
        if let Some(cause) = &repository.failure {
            return Some(Problem::new(kind::BACKUP_FAILING, format!("the backup repository fails: {cause}")));
        }
        let saved = repository.state_saved.map_or(repository.since, |(_, time)| time);
        let message =
            || format!("the cluster's state has not been saved to the repository since {}", UtcTime(saved.0));
        (now.since(saved) > STATE_INTERVAL + START_TIME).then(|| Problem::new(kind::BACKUP_STALE, message()))
    }
}

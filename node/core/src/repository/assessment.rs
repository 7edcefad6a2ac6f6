//! Whether each service's data can be restored (A3, A5, B12, B13).

use std::collections::BTreeSet;
use std::time::Duration;

use super::jobs::TEST_INTERVAL;
use super::{Gap, JobKind, Lineage, MAX_LINEAGES};
use crate::calendar::UtcTime;
use crate::id::ServiceName;
use crate::probe::{self, Probe};
use crate::spec::ServiceSpec;
use crate::spec::backup::Method;
use crate::state::State;
use crate::state::job::{HistoryEntry, RunOutcome};
use crate::time::Timestamp;

/// The recovery point of a running PostgreSQL primary is stale after two and a half periods of `archive_timeout`.
const ARCHIVE_AGE: Duration = Duration::from_secs(150);
/// The time within which a backup or a test must begin after it is due.
pub(super) const START_TIME: Duration = Duration::from_secs(900);
/// The time within which it must have ended.
const RUN_TIME: Duration = Duration::from_secs(24 * 3600);

/// The explanation for data that no [`Method`] covers.
pub(super) const HOST_DATA: &str =
    "Muster cannot back up the data of pinned instances, container volumes, host directories or shared disks";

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

/// A [`Condition`], with its cause and the remedy.
struct Verdict {
    condition: Condition,
    reason: Option<String>,
}

impl Condition {
    fn because(self, reason: impl Into<String>) -> Verdict {
        Verdict { condition: self, reason: Some(reason.into()) }
    }

    fn without_reason(self) -> Verdict {
        Verdict { condition: self, reason: None }
    }
}

/// The times to which a service can be restored, over all its lineages.
#[derive(Default)]
struct Coverage {
    window: Option<Period>,
    gaps: Vec<(Timestamp, Timestamp)>,
}

struct Period {
    from: Timestamp,
    until: Timestamp,
}

impl Coverage {
    /// Adds a lineage that is later than all previous ones.
    fn add(&mut self, lineage: &Lineage) {
        let Some((from, until)) = lineage.window else { return };

        match &mut self.window {
            None => self.window = Some(Period { from, until }),
            Some(earlier) => {
                // Only a WAL archive promises every moment, so only it has a gap between two lineages.
                if is_continuous(lineage) {
                    self.gaps.push((earlier.until, from));
                }
                earlier.until = until;
            }
        }
        self.gaps.extend(&lineage.gaps);
    }
}

/// Whether a lineage has a WAL archive, and so covers the times between its backups too.
fn is_continuous(lineage: &Lineage) -> bool {
    lineage.spec.backup_method() == Some(Method::Postgres)
}

/// See [`Assessment::method`].
fn method_name(spec: &ServiceSpec) -> Option<&'static str> {
    match spec.backup_method() {
        Some(method) => Some(method.as_str()),
        None if spec.has_own_archive() => Some("archive_command"),
        None => None,
    }
}

/// The verdict on an archive with a gap that no base backup follows (A3).
fn assess_gap(spec: &ServiceSpec, gap: &Gap) -> Verdict {
    let self_archiving_server = spec.postgres().filter(|postgres| postgres.archive.is_some());
    let remedy = match self_archiving_server {
        None => "Muster takes a backup as soon as the store works".to_owned(),
        // With the key `pgbackrest`, the primary lists the backups and notices the new one.
        Some(postgres) if postgres.settings.copy.pgbackrest.is_some() => "take a base backup".to_owned(),
        Some(_) => format!("take a base backup, and then run 'musterctl backup dismiss-gap {}'", spec.name),
    };

    Condition::Gap.because(format!(
        "the WAL archive lacks segment {}, so later commits cannot be restored; {remedy}",
        gap.segment
    ))
}

fn history_hint(job: &ServiceName) -> String {
    format!("see 'musterctl job history {job}'")
}

impl State {
    /// Assesses every service that has data or backups, in the order of their names.
    #[must_use]
    pub fn assess_backups(&self, now: Timestamp) -> Vec<Assessment<'_>> {
        let mut names = BTreeSet::new();
        for (name, service) in &self.services {
            if !service.removing && service.spec.has_data() {
                names.insert(name);
            }
        }
        // Backups outlive their service (B11).
        for ((name, _), lineage) in &self.data_backups.lineages {
            if lineage.window.is_some() {
                names.insert(name);
            }
        }

        names.into_iter().map(|name| self.assess_backups_of(name, now)).collect()
    }

    /// Assesses the backups of one service.
    #[must_use]
    pub fn assess_backups_of<'a>(&'a self, service: &'a ServiceName, now: Timestamp) -> Assessment<'a> {
        let mut coverage = Coverage::default();
        let mut latest_lineage = None;
        for lineage in self.data_backups.lineages_of(service) {
            coverage.add(lineage);
            latest_lineage = Some(lineage.as_ref());
        }

        let (method, verdict) = match self.services.get(service) {
            Some(present) if !present.removing && present.spec.has_data() => {
                (method_name(&present.spec), self.assess_service(&present.spec, now))
            }
            Some(_) | None => {
                let last_method = latest_lineage.and_then(|lineage| method_name(&lineage.spec));
                (last_method, Condition::Closed.without_reason())
            }
        };

        Assessment {
            service,
            method,
            condition: verdict.condition,
            reason: verdict.reason,
            window: coverage.window.map(|window| (window.from, window.until)),
            gaps: coverage.gaps,
            lineage: latest_lineage,
        }
    }

    fn assess_service(&self, spec: &ServiceSpec, now: Timestamp) -> Verdict {
        // These two apply to every WAL archive, also to one without a lineage (A3, A4).
        if let Some(open) = self.open_gap(&spec.name) {
            return assess_gap(spec, &open.gap);
        }
        if let Some(fault) = self.archive_fault(&spec.name) {
            return Condition::Failing.because(fault);
        }

        match self.data_backups.open_lineage(&spec.name) {
            Some(lineage) => self.assess_lineage(lineage, now),
            None => self.assess_without_lineage(spec),
        }
    }

    /// A failed probe of the archive on any instance, that of the primary first.
    fn archive_fault(&self, name: &ServiceName) -> Option<String> {
        let set = self.replica_sets.get(name)?;
        let member_nodes = set.members.values().filter_map(|member| member.node);
        let probe = Probe::of(probe::kind::ARCHIVE_READ, name);

        for node in self.primary_node(name).into_iter().chain(member_nodes) {
            if let Some(outcome) = self.probe(node, &probe)
                && let Some(failure) = outcome.failure()
            {
                return Some(format!("the archive fails on {}: {failure}", self.name_of(node)));
            }
        }
        None
    }

    /// Explains why a service with data has no open lineage (A5, B7).
    fn assess_without_lineage(&self, spec: &ServiceSpec) -> Verdict {
        let uncovered =
            |reason: &str| Condition::Uncovered.because(format!("{reason}, or set backup = false"));

        if spec.backup.is_disabled {
            return Condition::Disabled.without_reason();
        }

        if spec.backup_method().is_none() {
            return if spec.has_own_archive() {
                Condition::External.without_reason()
            } else if spec.mode.is_promotable() {
                uncovered("its role has no commands dump and load; add them")
            } else {
                uncovered(&format!("{HOST_DATA}; use a replicated volume"))
            };
        }

        if self.data_backups.enabled().is_none() {
            return uncovered("backups are not enabled; run 'musterctl backup enable'");
        }
        if self.covered_data(&spec.name).is_none() {
            return Condition::Pending.because("it has no data yet");
        }

        // Covered data gets a lineage at once, unless the limit is reached.
        Condition::Failing.because(format!("the repository has {MAX_LINEAGES} lineages; lower backup.keep"))
    }

    /// Assesses an open lineage. Failed jobs come first, then the age of the backups, and then their test.
    fn assess_lineage(&self, lineage: &Lineage, now: Timestamp) -> Verdict {
        if let Some(cause) = self.job_failure(lineage, JobKind::Backup, lineage.backup_failure.as_deref()) {
            return Condition::Failing.because(format!("the latest backup job has failed: {cause}"));
        }

        let Some(backup) = &lineage.backup else { return self.assess_first_backup(lineage, now) };
        let Some((_, recovery_point)) = lineage.window else { return self.assess_first_backup(lineage, now) };

        // A test that cannot be attempted ends as a failed run too, but says nothing about the backup. A failure that an
        // earlier test has reported still counts.
        let is_only_obstructed = lineage.test_obstacle.is_some() && lineage.test_failure.is_none();
        if !is_only_obstructed
            && let Some(cause) = self.job_failure(lineage, JobKind::Test, lineage.test_failure.as_deref())
        {
            return Condition::Failing.because(format!("the latest restore test has failed: {cause}"));
        }

        if let Some(reason) = self.staleness(lineage, backup.time, recovery_point, now) {
            return Condition::Stale.because(reason);
        }

        if is_only_obstructed && let Some(obstacle) = &lineage.test_obstacle {
            return Condition::Untested.because(format!("the restore test cannot run: {obstacle}"));
        }

        self.assess_test(lineage, now)
    }

    /// The condition of a lineage without a backup, which has been due since the lineage began (B9).
    fn assess_first_backup(&self, lineage: &Lineage, now: Timestamp) -> Verdict {
        let job = JobKind::Backup.job_name(&lineage.spec.name);
        if !self.is_overdue(&job, lineage.since, now) {
            return Condition::Pending.because("waiting for the first backup of its present data");
        }

        let hint = history_hint(&job);
        Condition::Stale
            .because(format!("it still has no backup; check that it runs, restart it, and {hint}"))
    }

    /// Why the backups of a lineage are too old, if they are (B13).
    fn staleness(
        &self,
        lineage: &Lineage,
        latest_backup: Timestamp,
        recovery_point: Timestamp,
        now: Timestamp,
    ) -> Option<String> {
        let name = &lineage.spec.name;

        // Only PostgreSQL is exempt while it is stopped, because it has archived its WAL. Other data may have changed between
        // its last backup and its stop.
        if is_continuous(lineage) {
            let is_started = self.services.get(name).is_some_and(|service| service.wanted);
            if !is_started {
                return None;
            }
            if now.since(recovery_point) > ARCHIVE_AGE {
                return Some(format!(
                    "commits after {} are not known to be archived; check the store, and see \
                     'musterctl service logs {name}'",
                    UtcTime(recovery_point.0)
                ));
            }
        }

        let job = JobKind::Backup.job_name(name);
        let due = self.first_tick_after(&job, latest_backup)?;
        if !self.is_overdue(&job, due, now) {
            return None;
        }
        Some(format!(
            "a scheduled backup is overdue, and the latest is from {}; {}",
            UtcTime(latest_backup.0),
            history_hint(&job)
        ))
    }

    /// The condition of a lineage with a recent backup.
    fn assess_test(&self, lineage: &Lineage, now: Timestamp) -> Verdict {
        let job = JobKind::Test.job_name(&lineage.spec.name);
        let passed_test = lineage.current_test();

        // B12: a test is due weekly, after a gap, and after the first backup.
        let due = if let Some(test) = passed_test {
            Some(test.time.plus(TEST_INTERVAL))
        } else if let Some((_, gap_end)) = lineage.gaps.last() {
            Some(*gap_end)
        } else {
            lineage.window.map(|(from, _)| from)
        };
        if due.is_some_and(|due| self.is_overdue(&job, due, now)) {
            return Condition::Untested
                .because(format!("its restore test is overdue; {}", history_hint(&job)));
        }
        if passed_test.is_none() {
            return Condition::Pending.because("waiting for the restore test");
        }

        // B5: a rebuilt cluster finds only the backups that its saved state knows.
        let saved_state = self.data_backups.enabled().and_then(|repository| repository.state_saved);
        if !saved_state.is_some_and(|(revision, _)| lineage.is_in_state(revision)) {
            return Condition::Pending.because("waiting for the backup of the cluster's state");
        }

        Condition::Ok.without_reason()
    }

    /// Whether the run that was due at `due` has not begun in time, or has not ended in time.
    fn is_overdue(&self, job: &ServiceName, due: Timestamp, now: Timestamp) -> bool {
        let current_run = self.job(job).and_then(|job| job.current());
        let has_begun = current_run.is_some_and(|run| run.open_attempt().is_some());

        let limit = if has_begun { RUN_TIME } else { START_TIME };
        now.since(due) > limit
    }

    /// Why a job has no result: it cannot be created, it has reported a failure, or its last run failed without a report.
    fn job_failure(&self, lineage: &Lineage, kind: JobKind, reported: Option<&str>) -> Option<String> {
        let name = kind.job_name(&lineage.spec.name);
        if !self.data_backups.jobs.contains_key(&name) {
            return Some(format!(
                "the job {name} cannot be created; remove the service of that name, or any other if the \
                 cluster is full"
            ));
        }
        if let Some(reported) = reported {
            return Some(reported.to_owned());
        }

        let last_run = self.job(&name)?.last_run.as_ref()?;
        // The job outlives a lineage, so that run may have worked for the previous one. Both numbers are log revisions.
        if last_run.id < lineage.created {
            return None;
        }

        let result = &last_run.end.as_ref()?.result;
        if result.outcome != RunOutcome::Failed {
            return None;
        }
        Some(format!("{}; see 'musterctl service logs {name}'", result.message))
    }

    /// The earliest scheduled time after `time` and after the job's last success. The job's history has every tick, also
    /// while the job is stopped.
    fn first_tick_after(&self, job: &ServiceName, time: Timestamp) -> Option<Timestamp> {
        let job = self.job(job)?;

        let mut ticks = Vec::new();
        for entry in &job.history {
            match entry {
                // `time` comes from the clock of the job's host, which may be behind the leader's, so a backup can seem to
                // precede its own tick. The leader's own times show whether the run has been served.
                HistoryEntry::Run(run) => {
                    let has_succeeded_since = job.last_success.is_some_and(|success| success >= run.queued);
                    if !has_succeeded_since && let Some(tick) = run.tick {
                        ticks.push(tick);
                    }
                }
                // Only the ends of a series are stored, so the result may be later than the true tick, but never earlier.
                HistoryEntry::Skipped { ticks: skipped, .. } => ticks.extend([skipped.first, skipped.last]),
                HistoryEntry::Unknown { .. } => {}
            }
        }
        ticks.extend(job.queue.iter().filter_map(|run| run.tick));

        let covered_until = time.max(job.last_success.unwrap_or_default());
        ticks.into_iter().map(|tick| tick.at).filter(|at| *at > covered_until).min()
    }
}

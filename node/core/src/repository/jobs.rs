//! The generated jobs: their specs, their hosts, and the runs that are due outside their schedules (B8, B9, B12).

use std::time::Duration;

use super::Lineage;
use crate::backoff::Backoff;
use crate::id::{NodeId, ServiceName, TaskName};
use crate::spec::backup::Method;
use crate::spec::driver::postgres::DEFAULT_USER;
use crate::spec::job::{DEFAULT_ZONE, Missed, ScheduleSpec, generated_name};
use crate::spec::mount::Device;
use crate::spec::volume::VolumeId;
use crate::spec::{Driver, ExecSpec, JobSpec, KillMode, Limits, Mode, Mount, Restart, ServiceSpec, TaskSpec};
use crate::state::job::RunOutcome;
use crate::state::node::Node;
use crate::state::{State, labels};
use crate::time::Timestamp;

/// The command of a generated job. Agents run their own program for it.
pub const JOB_COMMAND: [&str; 2] = ["muster", "run-backup"];
/// A backup of volumes finds their snapshots below this directory.
pub const SNAPSHOT_DIRECTORY: &str = "/run/muster-snapshots";
/// The time between two restore tests.
pub(super) const TEST_INTERVAL: Duration = Duration::from_secs(7 * 24 * 3600);
/// The pauses after failed backups.
const BACKUP_RETRIES: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(900));
/// The pauses after failed tests, each of which may download all data.
const TEST_RETRIES: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(6 * 3600));
/// The time that a primary may need to notice a new backup. Until then, it still asks for one.
const LISTING_TIME: Duration = Duration::from_secs(120);
/// The jobs lose nothing if they are killed, and a drain waits for them.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The purpose of a generated job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobKind {
    Backup,
    Test,
    Restore,
}

impl JobKind {
    /// All kinds. Positions in this list are stored.
    pub const ALL: [Self; 3] = [Self::Backup, Self::Test, Self::Restore];

    /// The stable name in output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Backup => "backup",
            Self::Test => "test",
            Self::Restore => "restore",
        }
    }

    /// The name of this job of a service.
    #[must_use]
    pub fn job_name(self, service: &ServiceName) -> ServiceName {
        generated_name(self.as_str(), service)
    }

    /// The spec of this job of a service.
    pub(crate) fn spec(self, of: &ServiceSpec) -> ServiceSpec {
        let schedule = match self {
            Self::Backup => Some(backup_schedule(of)),
            Self::Test | Self::Restore => None,
        };

        ServiceSpec {
            job: Some(JobSpec { schedule, ..JobSpec::default() }),
            enforcement: of.enforcement,
            stop_timeout: STOP_TIMEOUT,
            ..ServiceSpec::with_defaults(self.job_name(&of.name), Mode::Job, vec![self.task(of)])
        }
    }

    fn task(self, of: &ServiceSpec) -> TaskSpec {
        let database = of.replicated_task();
        let server = database.and_then(|task| task.driver.as_exec()).cloned().unwrap_or_default();
        let user = match of.postgres() {
            Some(postgres) => Some(postgres.user.as_deref().unwrap_or(DEFAULT_USER).to_owned()),
            None => server.user,
        };

        // The role commands need the server's user, variables and secrets, but not the settings of its life cycle.
        let exec = ExecSpec {
            command: JOB_COMMAND.map(str::to_owned).into(),
            user,
            limits: Limits { open_files: server.limits.open_files, ..Limits::default() },
            runtime_directory: None,
            clean_up: None,
            reload: None,
            stop_signal: None,
            kill_mode: KillMode::default(),
            ..server
        };
        let mounts = match self {
            Self::Backup => snapshot_mounts(of),
            Self::Test | Self::Restore => Vec::new(),
        };

        TaskSpec {
            restart: Restart::Once,
            needs: database.map(TaskSpec::all_needs).unwrap_or_default(),
            mounts,
            ..TaskSpec::new(TaskName::new(self.as_str()).expect("a valid name"), Driver::Exec(exec))
        }
    }
}

/// The service's own schedule, or else a nightly one.
fn backup_schedule(of: &ServiceSpec) -> ScheduleSpec {
    let cron = of.backup.schedule.clone().unwrap_or_else(|| {
        // The minute depends on the name, so that the services of a cluster do not all begin at once.
        let minute = blake3::hash(of.name.as_str().as_bytes()).as_bytes()[0] % 60;
        format!("{minute} 2 * * *")
    });
    ScheduleSpec { cron, zone: DEFAULT_ZONE.to_owned(), missed: Missed::Last }
}

/// A snapshot of each volume of a service, below [`SNAPSHOT_DIRECTORY`].
fn snapshot_mounts(of: &ServiceSpec) -> Vec<Mount> {
    let mounts = of.volumes.iter().map(|volume| Mount {
        device: Device::Snapshot(VolumeId { service: of.name.clone(), volume: volume.name.clone() }),
        path: format!("{SNAPSHOT_DIRECTORY}/{}", volume.name),
        kind: String::new(),
        options: String::new(),
        is_local: false,
    });
    mounts.collect()
}

impl ExecSpec {
    /// Whether it has the command of a generated job.
    #[must_use]
    pub fn is_backup_job(&self) -> bool {
        self.command == JOB_COMMAND
    }
}

impl State {
    /// The node on which a database accepts writes.
    pub(crate) fn primary_node(&self, service: &ServiceName) -> Option<NodeId> {
        let set = self.replica_sets.get(service)?;
        let primary = set.primary().filter(|primary| primary.is_open && !primary.is_stopping)?;
        set.members.get(&primary.member)?.node
    }

    /// The node on which a service's data is written, and all nodes that have a copy.
    pub(crate) fn data_hosts(&self, service: &ServiceName) -> (Option<NodeId>, Vec<NodeId>) {
        let Some(set) = self.replica_sets.get(service) else {
            return (self.volume_snapshot_host(service), self.volume_hosts(service));
        };
        let ordinary = set.members.values().filter(|member| member.read_only.is_none());
        (self.primary_node(service), ordinary.filter_map(|member| member.node).collect())
    }

    /// The node that can take a backup now. PostgreSQL must already archive to the lineage.
    fn backup_node(&self, service: &ServiceName) -> Option<NodeId> {
        let lineage = self.data_backups.open_lineage(service)?;
        if lineage.spec.backup_method() == Some(Method::Postgres) && self.archive_report(service).is_none() {
            return None;
        }

        let (writer, _) = self.data_hosts(service);
        writer
    }

    /// Why a job cannot run on a node because of the data that it needs. The subject of the text is the node.
    pub(crate) fn data_objection(&self, job: &ServiceSpec, node: &Node) -> Option<&'static str> {
        let Some((service, kind)) = self.data_backups.jobs.get(&job.name) else {
            return self.only_primary_objection(job, node.id);
        };
        let Some(spec) = self.services.get(service).map(|service| &service.spec) else {
            return Some("has no data of the service");
        };

        match kind {
            JobKind::Backup => self.backup_job_objection(service, node.id),
            JobKind::Test => self.test_job_objection(service, node.id),
            JobKind::Restore => self.restore_job_objection(service, spec, node),
        }
    }

    /// The objection to an operator's job that must run beside the primaries of the databases in `placement.with`.
    fn only_primary_objection(&self, job: &ServiceSpec, node: NodeId) -> Option<&'static str> {
        let has_primary_elsewhere =
            |name| self.replica_sets.contains_key(name) && self.primary_node(name) != Some(node);
        if job.placement.only_primary && job.placement.with.iter().any(has_primary_elsewhere) {
            return Some("does not run the primary");
        }
        None
    }

    fn backup_job_objection(&self, service: &ServiceName, node: NodeId) -> Option<&'static str> {
        if self.is_held_for_restore(service) {
            return Some("waits for the end of a restore");
        }
        if self.backup_node(service) != Some(node) {
            return Some("runs no primary that is ready for a backup");
        }
        None
    }

    fn test_job_objection(&self, service: &ServiceName, node: NodeId) -> Option<&'static str> {
        let (primary, mut hosts) = self.data_hosts(service);
        if self.local_volume_host(service).is_some() {
            hosts.extend(
                self.hosts_for_local_restore(service).into_iter().filter(|host| Some(*host) != primary),
            );
        }
        hosts.retain(|host| self.can_run_data_jobs(*host));
        if !hosts.contains(&node) {
            return Some("has no data of the service");
        }
        if self.data_backups.open_lineage(service).is_none_or(|lineage| lineage.backup.is_none()) {
            return Some("waits for the first backup");
        }
        // B12: a test runs on another host of the service if one is available.
        if primary == Some(node) && hosts.len() > 1 {
            return Some("runs the primary");
        }
        None
    }

    fn restore_job_objection(
        &self,
        service: &ServiceName,
        spec: &ServiceSpec,
        node: &Node,
    ) -> Option<&'static str> {
        // The service starts on the node that has prepared its data (B15).
        if !labels::suits(node, &node.all_labels(), self.guards_secrets(spec), spec)
            || spec.read_only_standbys.contains_key(&node.name)
        {
            return Some("does not meet the service's placement constraints");
        }
        if !spec.volumes.is_empty() {
            return self.volume_restore_objection(spec, node.id);
        }

        // Beside the primary that writes the lineage, the job can archive the latest commits first.
        let (primary, mut hosts) = self.data_hosts(service);
        if let Some(writer) = primary.or_else(|| self.restore_source_writer(service))
            && self.can_run_data_jobs(writer)
        {
            return (writer != node.id).then_some("does not run the primary");
        }

        hosts.retain(|host| self.can_run_data_jobs(*host));
        if !hosts.is_empty() && !hosts.contains(&node.id) {
            return Some("has no data of the service");
        }
        None
    }

    /// The node whose primary writes the lineage that a service is restored from, unless that node is cordoned.
    fn restore_source_writer(&self, service: &ServiceName) -> Option<NodeId> {
        let restore = self.data_backups.restores.get(service)?;
        let lineage = self.written_lineage(&restore.source.path)?;
        let writer = self.primary_node(&lineage.spec.name)?;

        if self.nodes.get(&writer)?.cordoned { None } else { Some(writer) }
    }

    fn can_run_data_jobs(&self, id: NodeId) -> bool {
        self.reports_probes(id)
            && self.nodes.get(&id).is_some_and(|node| !node.maintenance && node.drain.is_none())
    }

    /// The generated jobs that need a run at `now`.
    pub(crate) fn due_backup_jobs(&self, now: Timestamp) -> impl Iterator<Item = &ServiceName> {
        self.data_backups.jobs.iter().filter_map(move |(job, (service, kind))| {
            let due = self.next_run(job, self.data_backups.open_lineage(service)?, *kind)?;
            (due <= now && !self.is_held() && !self.is_held_for_restore(service)).then_some(job)
        })
    }

    /// Whether [`super::RepositoryCommand::Advance`] would queue a run.
    #[must_use]
    pub fn has_due_backup_runs(&self, now: Timestamp) -> bool {
        self.due_backup_jobs(now).next().is_some()
    }

    /// When a job needs a run outside its schedule; `None` if it needs none, or already has one.
    fn next_run(&self, name: &ServiceName, lineage: &Lineage, kind: JobKind) -> Option<Timestamp> {
        let job_service = self.services.get(name)?;
        let job = job_service.job.as_deref()?;
        if !job_service.wanted || !job.queue.is_empty() {
            return None;
        }

        // The runs for this lineage, latest first.
        let own_runs = job.runs().rev().filter(|run| run.id >= lineage.created);
        let mut ends = own_runs.filter_map(|run| run.end.as_ref()).peekable();
        let last_end = ends.peek().map(|end| end.at).unwrap_or_default();
        let failures: u32 =
            ends.take_while(|end| end.result.outcome != RunOutcome::Succeeded).map(|_| 1).sum();
        let retry_time = |pauses: Backoff| last_end.plus(pauses.doubled(failures - 1));

        match kind {
            JobKind::Backup if self.backup_node(&lineage.spec.name).is_none() => None,
            JobKind::Backup if failures > 0 => Some(retry_time(BACKUP_RETRIES)),
            JobKind::Backup => self.next_unscheduled_backup(lineage, last_end),

            JobKind::Test if lineage.backup.is_none() => None,
            JobKind::Test if failures > 0 => Some(retry_time(TEST_RETRIES)),
            JobKind::Test => {
                Some(lineage.current_test().map_or(last_end, |test| test.time.plus(TEST_INTERVAL)))
            }

            // A restore queues its own attempt, and has only one (B14).
            JobKind::Restore => None,
        }
    }

    /// B9: when a new lineage, a gap or the primary's report calls for a backup. `last_end` is 0 before the first run.
    fn next_unscheduled_backup(&self, lineage: &Lineage, last_end: Timestamp) -> Option<Timestamp> {
        let service = &lineage.spec.name;

        let gap = self.open_gap(service);
        if let Some(gap) = gap
            && gap.noticed > last_end
        {
            return Some(gap.noticed);
        }

        let is_wanted = lineage.backup.is_none()
            || gap.is_some()
            || self.archive_report(service).is_some_and(|report| report.needs_backup);
        if !is_wanted {
            return None;
        }

        let pause = if last_end == Timestamp(0) { Duration::ZERO } else { LISTING_TIME };
        Some(last_end.plus(pause))
    }
}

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
use crate::spec::{Driver, ExecSpec, JobSpec, Limits, Mode, Mount, Restart, ServiceSpec, TaskSpec};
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
        // The minute depends on the name, so that the services of a cluster do not all begin at once.
        let nightly = || format!("{} 2 * * *", blake3::hash(of.name.as_str().as_bytes()).as_bytes()[0] % 60);
        let schedule = (self == Self::Backup).then(|| ScheduleSpec {
            cron: of.backup.schedule.clone().unwrap_or_else(nightly),
            zone: DEFAULT_ZONE.to_owned(),
            missed: Missed::Last,
        });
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
        let user =
            of.postgres().map(|it| it.user.as_deref().unwrap_or(DEFAULT_USER).to_owned()).or(server.user);
        let command = JOB_COMMAND.map(str::to_owned).into();
        let limits = Limits { open_files: server.limits.open_files, ..Limits::default() };
        let (runtime_directory, clean_up, reload, stop_signal, kill_mode) = Default::default();
        let exec = ExecSpec {
            command,
            user,
            limits,
            runtime_directory,
            clean_up,
            reload,
            stop_signal,
            kill_mode,
            ..server
        };
        let snapshots = of.volumes.iter().filter(|_| self == Self::Backup).map(|volume| Mount {
            device: Device::Snapshot(VolumeId { service: of.name.clone(), volume: volume.name.clone() }),
            path: format!("{SNAPSHOT_DIRECTORY}/{}", volume.name),
            kind: String::new(),
            options: String::new(),
            is_local: false,
        });
        TaskSpec {
            restart: Restart::Once,
            needs: database.map(TaskSpec::all_needs).unwrap_or_default(),
            mounts: snapshots.collect(),
            ..TaskSpec::new(TaskName::new(self.as_str()).expect("a valid name"), Driver::Exec(exec))
        }
    }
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
        let is_ready =
            lineage.spec.backup_method() != Some(Method::Postgres) || self.archive_report(service).is_some();
        self.data_hosts(service).0.filter(|_| is_ready)
    }

    /// Why a job cannot run on a node because of the data that it needs. The subject of the text is the node.
    pub(crate) fn data_objection(&self, job: &ServiceSpec, node: &Node) -> Option<&'static str> {
        let Some((service, kind)) = self.data_backups.jobs.get(&job.name) else {
            let is_elsewhere =
                |name| self.replica_sets.contains_key(name) && self.primary_node(name) != Some(node.id);
            return (job.placement.only_primary && job.placement.with.iter().any(is_elsewhere))
                .then_some("does not run the primary");
        };
        let Some(spec) = self.services.get(service).map(|it| &it.spec) else {
            return Some("has no data of the service");
        };
        let is_usable = |id: &NodeId| {
            self.reports_probes(*id)
                && self.nodes.get(id).is_some_and(|it| !it.maintenance && it.drain.is_none())
        };
        let (primary, mut hosts) = self.data_hosts(service);
        hosts.retain(is_usable);
        let is_primary = primary == Some(node.id);
        match kind {
            JobKind::Backup if self.is_held_for_restore(service) => Some("waits for the end of a restore"),
            JobKind::Backup => (self.backup_node(service) != Some(node.id))
                .then_some("runs no primary that is ready for a backup"),
            JobKind::Test if !hosts.contains(&node.id) => Some("has no data of the service"),
            JobKind::Test if self.data_backups.open_lineage(service).is_none_or(|it| it.backup.is_none()) => {
                Some("waits for the first backup")
            }
            JobKind::Test => (is_primary && hosts.len() > 1).then_some("runs the primary"),
            JobKind::Restore
                if !labels::suits(node, &node.all_labels(), self.guards_secrets(spec), spec)
                    || spec.read_only_standbys.contains_key(&node.name) =>
            {
                Some("does not meet the service's placement constraints")
            }
            JobKind::Restore if !spec.volumes.is_empty() => self.volume_restore_objection(spec, node.id),
            JobKind::Restore => {
                // Beside the primary that writes the lineage, the job can archive the latest commits first.
                let source = self
                    .data_backups
                    .restores
                    .get(service)
                    .and_then(|it| self.written_lineage(&it.source.path));
                match primary
                    .or_else(|| {
                        self.primary_node(&source?.spec.name)
                            .filter(|id| self.nodes.get(id).is_some_and(|it| !it.cordoned))
                    })
                    .filter(is_usable)
                {
                    Some(writer) => (writer != node.id).then_some("does not run the primary"),
                    None => (!hosts.is_empty() && !hosts.contains(&node.id))
                        .then_some("has no data of the service"),
                }
            }
        }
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

    fn next_run(&self, name: &ServiceName, lineage: &Lineage, kind: JobKind) -> Option<Timestamp> {
        let service = &lineage.spec.name;
        let job = self
            .services
            .get(name)
            .filter(|it| it.wanted)?
            .job
            .as_deref()
            .filter(|job| job.queue.is_empty())?;
        let ends =
            || job.runs().rev().filter(|run| run.id >= lineage.created).filter_map(|run| run.end.as_ref());
        let failures: u32 =
            ends().take_while(|end| end.result.outcome != RunOutcome::Succeeded).map(|_| 1).sum();
        let last = ends().next().map(|end| end.at).unwrap_or_default();
        let retry = |pauses: Backoff| Some(last.plus(pauses.doubled(failures.checked_sub(1)?)));
        match kind {
            JobKind::Backup => {
                self.backup_node(service)?;
                let gap = self.open_gap(service).map(|gap| gap.noticed);
                let is_wanted = lineage.backup.is_none()
                    || gap.is_some()
                    || self.archive_report(service).is_some_and(|it| it.needs_backup);
                let new_gap = gap.filter(|noticed| *noticed > last);
                let pause = if last == Timestamp(0) { Duration::ZERO } else { LISTING_TIME };
                retry(BACKUP_RETRIES).or(new_gap).or(is_wanted.then(|| last.plus(pause)))
            }
            JobKind::Test => {
                lineage.backup.as_ref()?;
                let regular = lineage.current_test().map_or(last, |test| test.time.plus(TEST_INTERVAL));
                retry(TEST_RETRIES).or(Some(regular))
            }
            JobKind::Restore => None,
        }
    }
}

//! The structure of a service file, which is the same in TOML, JSON and YAML. The tables hold the values as written; [`read`]
//! converts them to a [`ServiceSpec`](super::ServiceSpec), and [`print`] converts back, omitting defaults.

pub mod amount;
pub mod command;
pub mod env;
pub mod paths;
pub mod print;
pub mod read;
pub mod schema;
pub(super) mod table;

use std::collections::BTreeSet;

pub use super::driver::claim::ClaimEntry;
pub use super::driver::container::file::ContainerEntry;
pub use super::driver::exec::file::{CleanUpEntry, ExecEntry, LimitsEntry};
pub use super::driver::ocf::OcfEntry;
pub use super::driver::postgres::{PostgresEntry, TlsEntry};
pub use super::driver::unit::UnitEntry;
pub use super::driver::vip::VipEntry;
use super::duration::{Time, TimeRange};
use super::job::{Missed, OnLost, Overlap};
pub use super::mount::file::MountEntry;
pub use super::port::PortEntry;
pub use super::read_only::ReadOnlyEntry;
pub use super::replication::RoleEntry;
use super::replication::{Only, WhenAlone};
pub use super::route::{CertificateEntry, HostsEntry};
pub use super::scale::ScaleEntry;
use super::selector::Requirement;
pub use super::shorthand::engine::EngineEntry;
pub use super::task_file::FileEntry;
pub use super::volume::VolumeEntry;
use super::{Enforcement, Failback, Fence, OnQuorumLoss, OnTaskFailure, OnUpdateFailure, Restart};
use crate::id::{ServiceName, TaskName};
pub use amount::{Percent, Size};
pub use command::CommandEntry;
pub use env::{EnvEntry, SecretEntry};
pub use paths::Paths;
use table::table;
pub use table::{Choice, Named, nearest_known_key};

table!(
    /// A Muster service file.
    ServiceFile, "service file" {
        /// The services that the file defines. Required.
        service: Vec<ServiceEntry>,
    }
);

table!(
    /// A service: its tasks, the number of instances and their placement.
    ServiceEntry, "service" {
        /// The name, unique in the cluster. Required.
        name: Option<ServiceName>,
        /// Labels for `--selector`, such as the owner of the service. Changing them restarts nothing.
        labels: super::Labels,
        /// `exclusive`: one instance, never two. `replicated`: `count` instances. `everywhere`: one on each eligible node.
        /// `promotable`: a database with a primary and standbys. `job`: runs to completion. Default: `promotable` with a database task,
        /// and otherwise `exclusive`.
        mode: Option<Choice<ModeName>>,
        /// The number of instances: up to 1000 if replicated, up to 9 if promotable. Default: `scale.min` or 1, and 3 if
        /// promotable.
        count: Option<u32>,
        /// Replicated services: each instance keeps its index and its node, and is never replaced automatically.
        pinned: bool,
        /// The number of ready instances that drains, updates, moves and preemption must leave. Default: no limit.
        min_ready: Option<u32>,
        /// Promotable services: the number of standbys that must have a write before it is acknowledged. With 0, a failover
        /// can lose acknowledged writes. Default: 1, and 0 while the service has one instance.
        confirmed_by: Option<u32>,
        /// Promotable services: with fewer standbys than `confirmed_by`, commits `wait`, or `go-on` with fewer confirmations.
        /// Default: `wait`.
        when_alone: Option<Choice<WhenAlone>>,
        /// With `confirmed_by = 0`: how far a standby may be behind and still be promoted. Default: `1MiB`.
        max_lag: Option<Size>,
        /// Jobs: a cron expression, such as `0 3 * * *`. Default: the job runs only on request.
        schedule: Option<String>,
        /// Jobs: the IANA time zone of `schedule`. Default: `UTC`.
        zone: Option<String>,
        /// Jobs: the scheduled runs that are made up after an outage. Default: `last`.
        missed: Option<Choice<Missed>>,
        /// Jobs: the time limit of each attempt. Default: none.
        timeout: Option<Time>,
        /// Jobs: whether a run that is due during another one is skipped, is queued, or replaces it. Default: `skip`.
        overlap: Option<Choice<Overlap>>,
        /// Jobs: whether an attempt with an unknown outcome is repeated. Default: `give-up`.
        on_lost: Option<Choice<OnLost>>,
        /// Jobs: the maximum number of attempts of a run, up to 10. Default: 1, or 3 with `on_lost = "retry"`.
        attempts: Option<u32>,
        /// From 0 to 100. A service with a higher priority is placed first, and can preempt others. Default: 50.
        priority: Option<u32>,
        /// The time allowed for a graceful stop before the tasks are killed. Default: `30s`.
        stop_timeout: Option<Time>,
        /// Whether instances stop or continue when their host loses the quorum. Exclusive instances always stop. Default:
        /// `continue` for the others.
        on_quorum_loss: Option<Choice<OnQuorumLoss>>,
        /// Exclusive and promotable services and jobs: how long the tasks stay frozen on a host that has lost its lease,
        /// before they are killed. At most `1h`; `0s` kills them at once. Default: `60s` if the service can be suspended.
        suspend_for: Option<Time>,
        /// Exclusive and promotable services and jobs: `user` also allows nodes and containers whose tasks only the guard,
        /// not the kernel, kills. Default: `kernel`.
        enforcement: Option<Choice<Enforcement>>,
        /// Exclusive services: declares that your own fencing stops work that the tasks delegate to a daemon.
        fenced_by_operator: bool,
        /// Exclusive services: how a lost host must be fenced before the instance starts elsewhere. Default: the expired
        /// lease is sufficient.
        fence: Option<Choice<Fence>>,
        /// How long to wait for a lost host before its instance or copy is replaced. Default: `5s`, or `30m` if promotable or
        /// with volumes.
        replace_after: Option<Time>,
        /// With `auto`, an instance, or the primary role, moves back to a node that `placement.prefer` ranks higher. Default: `manual`.
        failback: Option<Choice<Failback>>,
        /// The recovery time objective, with which each failover is compared. Default: none.
        rto: Option<Time>,
        /// PostgreSQL: the recovery point objective of the WAL archive, and of each read-only standby without a delay. Default: none.
        rpo: Option<Time>,
        /// `false` excludes the service's data from backups. A table sets their schedule and retention.
        backup: Option<super::backup::BackupEntry>,
        /// The constraints and preferences that select the nodes.
        placement: PlacementEntry,
        /// The CPU, memory and host ports that each instance reserves.
        resources: ResourcesEntry,
        /// The restart policy for failed tasks.
        restart: RestartEntry,
        /// The settings of rolling updates.
        update: UpdateEntry,
        /// Replicated services: adjusts the number of instances to the load.
        scale: Option<ScaleEntry>,
        /// PostgreSQL standbys that win no election and confirm no writes; at most 4.
        read_only_standby: Vec<ReadOnlyEntry>,
        /// The named TCP ports at which clients reach the service.
        port: Vec<PortEntry>,
        /// Exclusive services: the replicated volumes; at most 8.
        volume: Vec<VolumeEntry>,
        /// The 1 to 16 tasks of each instance. They run on one host, and by default start in this order. Required.
        task: Vec<TaskEntry>,
    }
);

/// The modes by name; the count stands beside it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ModeName {
    /// One, never two.
    #[default]
    Exclusive,
    /// `count` instances.
    Replicated,
    /// One on each eligible node.
    Everywhere,
    /// `count` copies of a database.
    Promotable,
    /// Runs to completion.
    Job,
}

impl Named for ModeName {
    const KEY: &'static str = "mode";
    const NAMES: &'static [&'static str] = &["exclusive", "replicated", "everywhere", "promotable", "job"];
    const VALUES: &'static [Self] =
        &[Self::Exclusive, Self::Replicated, Self::Everywhere, Self::Promotable, Self::Job];
}

impl Named for OnQuorumLoss {
    const KEY: &'static str = "on_quorum_loss";
    const NAMES: &'static [&'static str] = &["stop", "continue"];
    const VALUES: &'static [Self] = &[Self::Stop, Self::Continue];
}

impl Named for Enforcement {
    const KEY: &'static str = "enforcement";
    const NAMES: &'static [&'static str] = &["kernel", "user"];
    const VALUES: &'static [Self] = &[Self::Kernel, Self::User];
}

impl Named for Fence {
    const KEY: &'static str = "fence";
    const NAMES: &'static [&'static str] = &["power", "storage", "watchdog"];
    const VALUES: &'static [Self] = &[Self::Power, Self::Storage, Self::Watchdog];
}

/// `restart` of a task. What runs once has a key of its own.
impl Named for Restart {
    const KEY: &'static str = "restart";
    const NAMES: &'static [&'static str] = &["always", "on-failure", "never"];
    const VALUES: &'static [Self] = &[Self::Always, Self::OnFailure, Self::Never];
}

impl Named for OnTaskFailure {
    const KEY: &'static str = "on_failure";
    const NAMES: &'static [&'static str] = &["restart", "restart-all", "move"];
    const VALUES: &'static [Self] = &[Self::Restart, Self::RestartAll, Self::Move];
}

impl Named for Failback {
    const KEY: &'static str = "failback";
    const NAMES: &'static [&'static str] = &["manual", "auto"];
    const VALUES: &'static [Self] = &[Self::Manual, Self::Auto];
}

impl Named for OnUpdateFailure {
    const KEY: &'static str = "on_failure";
    const NAMES: &'static [&'static str] = &["pause", "revert"];
    const VALUES: &'static [Self] = &[Self::Pause, Self::Revert];
}

table!(
    /// The constraints and preferences that select the nodes of a service.
    PlacementEntry, "placement" {
        /// Conditions on node labels that must all hold, such as `disk == ssd` or `zone in (a, b)`.
        require: Vec<Requirement>,
        /// Conditions on node labels that raise or lower the rank of a node.
        prefer: Vec<PreferEntry>,
        /// Replicated services: a node label, such as `zone`, across whose values the instances are spread.
        spread: Option<String>,
        /// Replicated services: the maximum number of instances on one node. Default: no limit.
        max_per_node: Option<u32>,
        /// Affinity: the service runs on the same node as these services.
        with: Vec<ServiceName>,
        /// Jobs: runs beside the primary of each promotable service in `with`. Default: beside any instance.
        only: Option<Choice<Only>>,
        /// Anti-affinity: the service never runs on the same node as these services.
        apart: Vec<ServiceName>,
        /// Ordering: the service is placed only once these services run. A new version also waits for their release commands.
        after: Vec<ServiceName>,
        /// The volume sources and mount paths whose data does not bind the service to a host.
        portable_data: Vec<String>,
    }
);

table!(
    /// A preference for nodes with certain labels.
    PreferEntry, "prefer" {
        /// A condition on node labels, such as `zone == a`. Required.
        label: Option<Requirement>,
        /// The score of a matching node, from -100 to 100. Required.
        weight: Option<i32>,
    }
);

table!(
    /// The resources that each instance reserves for placement. They do not limit a task.
    ResourcesEntry, "resources" {
        /// The reserved CPU, in thousandths of a core. Default: 0.
        cpu_millis: u32,
        /// The reserved memory, in MiB. Default: 0.
        memory_mib: u32,
        /// The host ports that each instance opens. Instances that list the same port never share a node.
        ports: BTreeSet<u16>,
    }
);

table!(
    /// The restart policy, which applies when a task exits or becomes unhealthy.
    RestartEntry, "restart" {
        /// The number of restarts within `window` after which the instance is rescheduled on another node. Default: 3.
        attempts: Option<u32>,
        /// The period in which `attempts` are counted. Default: `5m`.
        window: Option<Time>,
        /// The shortest and the longest delay between restarts. Default: `1s..30s`.
        backoff: Option<TimeRange>,
    }
);

table!(
    /// The settings of rolling updates.
    UpdateEntry, "update" {
        /// The number of instances that may be stopped or not yet healthy at the same time. Default: 1.
        max_parallel: Option<u32>,
        /// How long a new instance must stay healthy before the next one is updated. Default: `5s`.
        min_healthy: Option<Time>,
        /// When a new instance fails, `pause` the update or `revert` to the previous spec. Default: `pause`.
        on_failure: Option<Choice<OnUpdateFailure>>,
        /// The number of new instances after which the update waits for approval. Default: 0, no wait.
        canary: Option<u32>,
        /// The time limit of the `release` command. Default: `1h`.
        release_timeout: Option<Time>,
    }
);

table!(
    /// A task. It has exactly one driver table: `exec`, `container`, `unit`, `ocf`, `vip`, `claim`, `postgres`, `redis`, `valkey` or
    /// `mariadb`.
    TaskEntry, "task" {
        /// The name, unique in the service. Default for the only task: `server` if it is a database, and otherwise `main`.
        name: Option<TaskName>,
        /// Makes this an init task, which runs to completion before the tasks that depend on it start.
        once: bool,
        /// A command, such as a migration, that runs once for each new version before any of its instances starts. It replaces
        /// the `command` of this `exec` or `container` task, and has its other settings.
        release: Option<CommandEntry>,
        /// The earlier tasks that must be up before this one starts; `[]` starts it at once. Default: all.
        after: Option<BTreeSet<TaskName>>,
        /// The exits after which the task is restarted. Default: `always`.
        restart: Option<Choice<Restart>>,
        /// When the task fails, `restart` it and its dependents, `restart-all` tasks, or `move` the instance to another node.
        /// Default: `restart`.
        on_failure: Option<Choice<OnTaskFailure>>,
        /// Promotable services: runs the task only beside the primary. Default: in every instance.
        only: Option<Choice<Only>>,
        /// One or more paths that must exist before the task starts.
        requires_path: Paths,
        /// One or more paths at which a file system must be mounted before the task starts.
        requires_mount: Paths,
        /// File systems that are mounted for the task, and move with the service.
        mounts: Vec<MountEntry>,
        /// Driver: runs a program.
        exec: Option<ExecEntry>,
        /// Driver: runs an OCF resource agent.
        ocf: Option<OcfEntry>,
        /// Driver: runs a systemd unit.
        unit: Option<UnitEntry>,
        /// Driver: runs a Podman or Docker container.
        container: Option<ContainerEntry>,
        /// Driver: holds a virtual IP address.
        vip: Option<VipEntry>,
        /// Driver: moves an address through the API of a cloud provider or a DNS server.
        claim: Option<ClaimEntry>,
        /// Driver: runs a replicated PostgreSQL server.
        postgres: Option<PostgresEntry>,
        /// Driver: runs a replicated Redis server.
        redis: Option<EngineEntry>,
        /// Driver: runs a replicated Valkey server.
        valkey: Option<EngineEntry>,
        /// Driver: runs a replicated MariaDB server.
        mariadb: Option<EngineEntry>,
        /// The commands that promote and replicate a database that the `exec` driver runs.
        role: Option<RoleEntry>,
        /// The health check. Default: the task is healthy while it runs.
        health: Option<HealthEntry>,
        /// Configuration files and templates that are written for the task.
        files: Vec<FileEntry>,
    }
);

table!(
    /// A health check. It has exactly one of `path`, `tcp`, `http`, `exec` and `notify`.
    HealthEntry, "health" {
        /// Healthy if the service's port responds to this path with a 2xx or 3xx status. The request has the route's `Host`.
        path: Option<String>,
        /// Healthy if a TCP connection to this `HOST:PORT` succeeds.
        tcp: Option<String>,
        /// Healthy if this URL responds with a 2xx or 3xx status.
        http: Option<String>,
        /// Healthy if this command exits with status 0.
        exec: Option<CommandEntry>,
        /// Healthy once the task has sent `READY=1` to `NOTIFY_SOCKET`.
        notify: bool,
        /// The time between checks. Default: `1s`, or `5s` for a command in a container.
        interval: Option<Time>,
        /// The time limit of one check. Default: `1s`, or `5s` for a command in a container.
        timeout: Option<Time>,
        /// The number of consecutive failed checks after which the task is unhealthy. Default: 3.
        failures: Option<u32>,
        /// The time allowed until the first check succeeds. Default: `5m`.
        start_timeout: Option<Time>,
        /// How long the task may stay unhealthy before it is restarted. Default: `60s` for `replicated` and `everywhere`, else `0s`.
        restart_after: Option<Time>,
    }
);

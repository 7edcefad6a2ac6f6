//! The structure of a service file, which is the same in TOML, JSON and YAML. The tables hold the values as written; [`read`]
//! converts them to a [`ServiceSpec`](super::ServiceSpec), and [`print`] converts back, omitting defaults.

pub mod amount;
pub mod command;
pub mod env;
pub mod paths;
pub mod print;
pub mod read;
pub(super) mod table;

use std::collections::BTreeSet;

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
pub use super::replication::RoleEntry;
use super::replication::{Only, WhenAlone};
pub use super::scale::ScaleEntry;
use super::selector::Requirement;
pub use super::task_file::FileEntry;
use super::{Enforcement, Failback, Fence, OnQuorumLoss, OnTaskFailure, OnUpdateFailure, Restart};
use crate::id::{ServiceName, TaskName};
pub use amount::{Percent, Size};
pub use command::CommandEntry;
pub use env::{EnvEntry, SecretEntry};
pub use paths::Paths;
use table::table;
pub use table::{Choice, Named, nearest_known_key};

table!(
    /// A whole file.
    ServiceFile, "service file" {
        /// Its services.
        service: Vec<ServiceEntry>,
    }
);

table!(
    /// `[[service]]`.
    ServiceEntry, "service" {
        /// Must be there.
        name: Option<ServiceName>,
        /// Default: exclusive.
        mode: Option<Choice<ModeName>>,
        /// Default: `scale.min` or 1 for a replicated service, 3 for a promotable one.
        count: Option<u32>,
        /// Of a promotable service; default: 1.
        confirmed_by: Option<u32>,
        /// Of a promotable service; default: wait.
        when_alone: Option<Choice<WhenAlone>>,
        /// Of a promotable service with `confirmed_by = 0`; default: 1 MiB.
        max_lag: Option<Size>,
        /// Of a job: a cron expression; default: it runs only on request.
        schedule: Option<String>,
        /// Of a schedule; default: UTC.
        zone: Option<String>,
        /// Of a schedule; default: last.
        missed: Option<Choice<Missed>>,
        /// Of a job; default: none.
        timeout: Option<Time>,
        /// Of a job; default: skip.
        overlap: Option<Choice<Overlap>>,
        /// Of a job; default: give-up.
        on_lost: Option<Choice<OnLost>>,
        /// Of a job; default: 1, or 3 with `on_lost = "retry"`.
        attempts: Option<u32>,
        /// Default: 50.
        priority: Option<u32>,
        /// Default: 30s.
        stop_timeout: Option<Time>,
        /// Default: stop for exclusive services, continue for others.
        on_quorum_loss: Option<Choice<OnQuorumLoss>>,
        /// Of an exclusive service; default: kernel.
        enforcement: Option<Choice<Enforcement>>,
        /// Of an exclusive service: what its tasks have others do is ended by its operator's own means.
        fenced_by_operator: bool,
        /// Of an exclusive service; default: the expired lease is enough.
        fence: Option<Choice<Fence>>,
        /// Default: 5s.
        replace_after: Option<Time>,
        /// Default: manual.
        failback: Option<Choice<Failback>>,
        /// Default: no target.
        rto: Option<Time>,
        /// `[service.placement]`.
        placement: PlacementEntry,
        /// `[service.resources]`.
        resources: ResourcesEntry,
        /// `[service.restart]`.
        restart: RestartEntry,
        /// `[service.update]`.
        update: UpdateEntry,
        /// `[service.scale]`.
        scale: Option<ScaleEntry>,
        /// `[[service.port]]`.
        port: Vec<PortEntry>,
        /// `[[service.task]]`.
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
    /// `[service.placement]`.
    PlacementEntry, "placement" {
        /// Conditions that must hold.
        require: Vec<Requirement>,
        /// Wishes with weights.
        prefer: Vec<PreferEntry>,
        /// A label.
        spread: Option<String>,
        /// Of a replicated service; default: any number.
        max_per_node: Option<u32>,
        /// Services on the same node.
        with: Vec<ServiceName>,
        /// Services never on the same node.
        apart: Vec<ServiceName>,
        /// Services that must run first.
        after: Vec<ServiceName>,
        /// Volume sources and mount paths that do not bind the service to a host.
        portable_data: Vec<String>,
    }
);

table!(
    /// One of `prefer`.
    PreferEntry, "prefer" {
        /// Must be there.
        label: Option<Requirement>,
        /// Must be there; -100 to 100.
        weight: Option<i32>,
    }
);

table!(
    /// `[service.resources]`.
    ResourcesEntry, "resources" {
        /// Thousandths of a core; 0: none reserved.
        cpu_millis: u32,
        /// Mebibytes; 0: none reserved.
        memory_mib: u32,
        /// Ports of the host that nobody else may have there.
        ports: BTreeSet<u16>,
    }
);

table!(
    /// `[service.restart]`.
    RestartEntry, "restart" {
        /// Default: 3.
        attempts: Option<u32>,
        /// Default: 5m.
        window: Option<Time>,
        /// Default: 1s..30s.
        backoff: Option<TimeRange>,
    }
);

table!(
    /// `[service.update]`.
    UpdateEntry, "update" {
        /// Default: 1.
        max_parallel: Option<u32>,
        /// Default: 5s.
        min_healthy: Option<Time>,
        /// Default: pause.
        on_failure: Option<Choice<OnUpdateFailure>>,
        /// Default: 0, no wait.
        canary: Option<u32>,
    }
);

table!(
    /// `[[service.task]]`: the name of the driver's table is the driver.
    TaskEntry, "task" {
        /// Must be there.
        name: Option<TaskName>,
        /// Whether it runs to its end before the tasks after it are started.
        once: bool,
        /// The earlier tasks that it waits for; default: all.
        after: Option<BTreeSet<TaskName>>,
        /// Default: always.
        restart: Option<Choice<Restart>>,
        /// Default: restart.
        on_failure: Option<Choice<OnTaskFailure>>,
        /// In a promotable service; default: on every instance.
        only: Option<Choice<Only>>,
        /// Paths that must exist before it is started.
        requires_path: Paths,
        /// The same, where something must be mounted.
        requires_mount: Paths,
        /// File systems that are mounted for it.
        mounts: Vec<MountEntry>,
        /// `[service.task.exec]`.
        exec: Option<ExecEntry>,
        /// `[service.task.ocf]`.
        ocf: Option<OcfEntry>,
        /// `[service.task.unit]`.
        unit: Option<UnitEntry>,
        /// `[service.task.container]`.
        container: Option<ContainerEntry>,
        /// `[service.task.vip]`.
        vip: Option<VipEntry>,
        /// `[service.task.postgres]`.
        postgres: Option<PostgresEntry>,
        /// `[service.task.role]`.
        role: Option<RoleEntry>,
        /// `[service.task.health]`.
        health: Option<HealthEntry>,
        /// `[[service.task.files]]`.
        files: Vec<FileEntry>,
    }
);

table!(
    /// `[service.task.health]`: exactly one of `tcp`, `http`, `exec` and `notify`.
    HealthEntry, "health" {
        /// HOST:PORT.
        tcp: Option<String>,
        /// A URL.
        http: Option<String>,
        /// A command.
        exec: Option<CommandEntry>,
        /// Whether the task itself says that it is ready.
        notify: bool,
        /// Default: 1s.
        interval: Option<Time>,
        /// Default: 1s.
        timeout: Option<Time>,
        /// Default: 3.
        failures: Option<u32>,
        /// Default: 5m.
        start_timeout: Option<Time>,
    }
);

//! Service specs: a service, its tasks and its placement constraints. Values of these types have been validated.
//!
//! The file format (TOML, JSON, YAML) is [`file`]; the grammar of `require` and `prefer` is [`selector`].

pub mod backup;
pub mod clients;
pub mod delegate;
pub mod driver;
pub mod duration;
pub mod file;
mod host_path;
pub mod job;
pub mod labels;
pub mod lint;
pub mod local_data;
pub(crate) mod min_ready;
pub mod mount;
pub mod pinned;
pub mod port;
pub mod prerequisite;
pub mod read_only;
pub mod release;
pub mod reload;
pub mod replication;
pub mod route;
pub mod scale;
pub mod selector;
pub mod shorthand;
mod summary;
pub mod suspension;
pub mod task;
pub mod task_file;
mod update;
pub mod validate;
pub mod volume;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::id::{NodeName, SecretName, ServiceName};
use crate::state::features;
pub use driver::Driver;
pub use driver::claim::ClaimSpec;
pub use driver::container::ContainerSpec;
pub use driver::exec::{CleanUp, ExecSpec, KillMode, Limits};
pub use driver::mount::HeldMount;
pub use driver::ocf::OcfSpec;
pub use driver::postgres::PostgresSpec;
pub use driver::sandbox::SandboxSpec;
pub use driver::unit::UnitSpec;
pub use driver::vip::VipSpec;
pub use host_path::HostPath;
pub use job::JobSpec;
pub use mount::Mount;
pub use port::{PortSpec, ServedBy};
pub use reload::Reload;
pub use replication::{Confirmations, Replication, RoleSpec, WhenAlone};
pub use route::RouteSpec;
pub use scale::{ScaleMetric, ScaleSpec};
use selector::Requirement;
pub use task::{Check, HealthSpec, OnTaskFailure, Restart, TaskSpec};
pub use task_file::{FileSpec, OnFileChange};
pub use update::{OnUpdateFailure, UpdatePolicy};
pub use volume::VolumeSpec;

/// A service spec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceSpec {
    /// Its name, unique in the cluster.
    pub name: ServiceName,
    /// Labels for selectors, such as the owner. They affect neither tasks nor placement.
    pub labels: Labels,
    /// The number of instances, and whether two may ever overlap.
    pub mode: Mode,
    /// Whether each instance of a replicated service keeps its index and its node.
    pub pinned: bool,
    /// The number of ready instances that every planned stop must leave.
    pub min_ready: Option<u32>,
    /// 0 to 100. Higher priorities are placed first when capacity is short.
    pub priority: u32,
    /// How long a graceful stop may take before the instance is killed.
    pub stop_timeout: Duration,
    /// The behaviour of instances on hosts that lose the quorum. Exclusive services always stop.
    pub on_quorum_loss: OnQuorumLoss,
    /// The declared limit of a suspension; see [`Self::suspension_limit`] for the effective one.
    pub suspend_for: Option<Duration>,
    /// The enforcement that a placement of an exclusive slot requires.
    pub enforcement: Enforcement,
    /// Whether the operator fences the work that the tasks delegate, by means unknown to Muster ([`delegate`]).
    pub fenced_by_operator: bool,
    /// The evidence needed, in addition to the expired lease, before the instance of a lost host is placed again.
    pub fence: Option<Fence>,
    /// How long an instance or a copy of the volumes on a lost host may still come back before it is replaced.
    pub replace_after: Duration,
    /// Whether an instance moves back automatically when a better node returns.
    pub failback: Failback,
    /// The recovery time objective, with which each failover is compared.
    pub rto: Option<Duration>,
    /// The recovery point objective: the greatest acceptable lag of the WAL archive, and of a read-only standby without a delay.
    pub rpo: Option<Duration>,
    /// Whether and when its data is backed up.
    pub backup: backup::BackupPolicy,
    /// Placement constraints and preferences.
    pub placement: PlacementSpec,
    /// The resources that each instance reserves.
    pub resources: Resources,
    /// The host ports that each instance uses. Two instances with a common port never share a node.
    pub ports: BTreeSet<u16>,
    /// The ports at which clients reach it.
    pub named_ports: Vec<PortSpec>,
    /// Autoscaling, for a replicated service.
    pub scale: Option<ScaleSpec>,
    /// The settings of a job; present exactly in [`Mode::Job`].
    pub job: Option<JobSpec>,
    /// The policy for tasks that exit unexpectedly.
    pub restart: RestartPolicy,
    /// The policy for rolling updates.
    pub update: UpdatePolicy,
    /// The replicated volumes of an exclusive service.
    pub volumes: Vec<VolumeSpec>,
    /// The nodes of the read-only standbys of a promotable service, each with its delay.
    pub read_only_standbys: BTreeMap<NodeName, Duration>,
    /// Started in order, except as [`TaskSpec::after`] allows, and stopped in reverse order. Never empty.
    pub tasks: Vec<TaskSpec>,
}

/// How a service runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// One instance, never two.
    Exclusive,
    /// A given number of instances.
    Replicated { count: u32 },
    /// One on each eligible node.
    Everywhere,
    /// Copies of a database, of which one is the primary.
    Promotable(Replication),
    /// Runs to completion, on request or on a schedule, and never twice at once.
    Job,
}

impl Mode {
    /// The name in files and output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Exclusive => "exclusive",
            Self::Replicated { .. } => "replicated",
            Self::Everywhere => "everywhere",
            Self::Promotable(_) => "promotable",
            Self::Job => "job",
        }
    }

    /// Whether two instances of one slot may never overlap.
    #[must_use]
    pub fn is_exclusive(self) -> bool {
        matches!(self, Self::Exclusive | Self::Job)
    }

    /// Whether the instances are copies of a database, each bound to the node that holds its data.
    #[must_use]
    pub fn is_promotable(self) -> bool {
        matches!(self, Self::Promotable(_))
    }

    /// Whether an instance, or the primary, must be killed when its host's lease expires.
    #[must_use]
    pub fn needs_lease(self) -> bool {
        self.is_exclusive() || self.is_promotable()
    }
}

/// The behaviour of an instance when its host loses the quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnQuorumLoss {
    /// It is killed when the lease expires.
    Stop,
    /// It keeps running.
    Continue,
}

/// The evidence that a lost host no longer runs an exclusive instance (LEASES.md R21).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fence {
    /// A tested power device has switched the host off.
    Power,
    /// A storage or switch device has cut the host off, or it was switched off.
    Storage,
    /// The host's hardware watchdog has expired.
    Watchdog,
}

impl Fence {
    /// The name in files and output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Power => "power",
            Self::Storage => "storage",
            Self::Watchdog => "watchdog",
        }
    }
}

/// The mechanism that stops a task when its lease expires (LEASES.md, Enforcement).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Enforcement {
    /// A Muster process kills the task in time, unless that process is itself stopped.
    User,
    /// The kernel kills the task in time, regardless of the state of Muster's processes.
    Kernel,
}

impl Enforcement {
    /// The name in files and output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::Kernel => "kernel",
        }
    }
}

/// Whether instances move back to a better node automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failback {
    /// Only on an operator's request.
    Manual,
    /// As soon as a better node is available.
    Auto,
}

/// The placement constraints and preferences of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlacementSpec {
    /// A node must meet all of these.
    pub require: Vec<Requirement>,
    /// Each adds its weight to the nodes that match it.
    pub prefer: Vec<Preference>,
    /// The label over whose values instances are spread.
    pub spread: Option<String>,
    /// The maximum number of the service's instances on one node.
    pub max_per_node: Option<u32>,
    /// Affinity: on the same node as these services.
    pub with: Vec<ServiceName>,
    /// Whether a job needs the primary of each promotable service in `with`, not any instance.
    pub only_primary: bool,
    /// Anti-affinity: never on the same node as these services.
    pub apart: Vec<ServiceName>,
    /// Placed only once these are running.
    pub after: Vec<ServiceName>,
    /// The names of the [local data](local_data) that is shared by the hosts, or need not move with the service.
    pub portable_data: Vec<String>,
}

/// A weighted placement preference.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Preference {
    /// The condition on a node's labels.
    pub label: Requirement,
    /// From −100 to 100.
    pub weight: i32,
}

/// The resources that an instance reserves on a node; 0 reserves nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    /// Thousandths of a core.
    pub cpu_millis: u32,
    /// Mebibytes of memory.
    pub memory_mib: u32,
}

/// The policy for tasks that exit unexpectedly. The first restart is immediate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestartPolicy {
    /// The maximum number of restarts on one node within `window`. After that, the instance is rescheduled.
    pub attempts: u32,
    /// The period over which failures are counted.
    pub window: Duration,
    /// The delay before the second restart; doubled for each further one.
    pub backoff_min: Duration,
    /// The maximum delay.
    pub backoff_max: Duration,
}

impl Default for RestartPolicy {
    fn default() -> Self {
        Self {
            attempts: 3,
            window: Duration::from_secs(300),
            backoff_min: Duration::from_secs(1),
            backoff_max: Duration::from_secs(30),
        }
    }
}

impl ServiceSpec {
    /// A service with one task and defaults everywhere else.
    #[must_use]
    pub fn with_defaults(name: ServiceName, mode: Mode, tasks: Vec<TaskSpec>) -> Self {
        Self {
            name,
            labels: Labels::new(),
            mode,
            pinned: false,
            min_ready: None,
            priority: 50,
            stop_timeout: update::DEFAULT_STOP_TIMEOUT,
            on_quorum_loss: if mode.is_exclusive() { OnQuorumLoss::Stop } else { OnQuorumLoss::Continue },
            suspend_for: None,
            enforcement: Enforcement::Kernel,
            fenced_by_operator: false,
            fence: None,
            // Replacing a database copies all of its data, which must not follow every reboot.
            replace_after: Duration::from_secs(if mode.is_promotable() { 30 * 60 } else { 5 }),
            failback: Failback::Manual,
            rto: None,
            rpo: None,
            backup: backup::BackupPolicy::default(),
            placement: PlacementSpec::default(),
            resources: Resources::default(),
            ports: BTreeSet::new(),
            named_ports: Vec::new(),
            scale: None,
            job: (mode == Mode::Job).then(JobSpec::default),
            restart: RestartPolicy::default(),
            update: UpdatePolicy::default(),
            volumes: Vec::new(),
            read_only_standbys: BTreeMap::new(),
            tasks,
        }
    }

    /// Sets the volumes, and the default `replace_after` that goes with them.
    #[must_use]
    pub fn with_volumes(self, volumes: Vec<VolumeSpec>) -> Self {
        let replace_after =
            if volumes.is_empty() { self.replace_after } else { volume::DEFAULT_REPLACE_AFTER };
        Self { volumes, replace_after, ..self }
    }

    /// The secrets that its tasks name.
    pub fn secrets(&self) -> impl Iterator<Item = &SecretName> {
        self.tasks.iter().flat_map(TaskSpec::secrets)
    }

    /// Whether a host with this enforcement satisfies the service's requirement. Only exclusive and promotable services have one.
    /// Both `apply` and the scheduler use this check.
    #[must_use]
    pub fn is_enforced_by(&self, host: Enforcement) -> bool {
        !self.mode.needs_lease() || host.min(self.best_enforcement()) >= self.enforcement
    }

    /// The strongest enforcement that the tasks allow on any host.
    #[must_use]
    pub fn best_enforcement(&self) -> Enforcement {
        self.tasks.iter().map(TaskSpec::enforcement).min().unwrap_or(Enforcement::Kernel)
    }

    /// The requirements that a host must meet to be chosen: those of the tasks without dependencies, those of all drivers, and
    /// all images. The paths that other tasks require may be created by the tasks that they wait for.
    pub fn needs(&self) -> impl Iterator<Item = Cow<'_, HostPath>> {
        let independent = |task: &&TaskSpec| task.after.as_ref().is_some_and(BTreeSet::is_empty);
        let first = self.tasks.iter().take(1).chain(self.tasks.iter().skip(1).filter(independent));
        let of_first = first.clone().flat_map(|task| &task.needs);
        let of_drivers = self.tasks.iter().flat_map(|task| task.driver.needs());
        let folders = first.clone().flat_map(|task| task.folders());
        let devices = first.flat_map(TaskSpec::devices);
        let images = self.containers().map(|container| HostPath::Image(container.image.clone()));
        of_first
            .chain(devices)
            .chain(of_drivers)
            .map(Cow::Borrowed)
            .chain(folders.chain(images).map(Cow::Owned))
    }

    /// Its virtual IPs. They are not among [`Self::needs`], on which rules of `apply` depend at older feature levels.
    pub fn vips(&self) -> impl Iterator<Item = &VipSpec> {
        self.tasks
            .iter()
            .filter_map(|task| if let Driver::Vip(vip) = &task.driver { Some(vip) } else { None })
    }

    /// Whether a host's report can rule the service out, because it has a host requirement or a virtual IP.
    #[must_use]
    pub fn depends_on_host(&self) -> bool {
        self.needs().next().is_some() || self.vips().next().is_some()
    }

    /// Its containers.
    pub fn containers(&self) -> impl Iterator<Item = &ContainerSpec> {
        self.tasks.iter().filter_map(|task| task.driver.as_container())
    }

    /// The feature level that agents need to support this spec.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        let has_new_keys =
            self.volumes.iter().any(|volume| volume.source.is_some()) || self.has_unstated_portable_data();
        if has_new_keys { features::HIGHEST } else { features::PREVIOUS }
    }

    /// Whether a change from `self` to `new` requires restarting the instances. Changes to placement, counts and most
    /// timeouts do not.
    #[must_use]
    pub fn needs_rollout(&self, new: &Self) -> bool {
        // The guard learns at the start of an instance that the watchdog covers it, and how long it may be suspended.
        let has_watchdog = |spec: &Self| spec.fence == Some(Fence::Watchdog);
        !self
            .tasks
            .iter()
            .map(TaskSpec::without_live_settings)
            .eq(new.tasks.iter().map(TaskSpec::without_live_settings))
            || self.mode.is_exclusive() != new.mode.is_exclusive()
            || !self.has_same_automatic_ports(new)
            || has_watchdog(self) != has_watchdog(new)
            || self.suspend_for_or_default() != new.suspend_for_or_default()
    }
}

/// Labels of a node or a service.
pub type Labels = BTreeMap<String, String>;

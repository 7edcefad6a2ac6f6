//! A task: the unit of work that a driver runs on a node.

use std::collections::BTreeSet;
use std::time::Duration;

use super::shorthand::Shorthand;
use super::{Driver, Enforcement, FileSpec, HostPath, Mount, RoleSpec, ServiceSpec};
use crate::id::{SecretName, TaskName};

/// One task of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskSpec {
    /// Unique in its service.
    pub name: TaskName,
    /// The driver and its settings.
    pub driver: Driver,
    /// The configured health check, if any; see [`Self::check`].
    pub health: Option<HealthSpec>,
    /// The requirements that the host must meet before the task is started.
    pub needs: BTreeSet<HostPath>,
    /// File systems that are mounted before it is started.
    pub mounts: Vec<Mount>,
    /// How an exit is treated.
    pub restart: Restart,
    /// The action taken when it fails.
    pub on_failure: OnTaskFailure,
    /// Whether it runs only with the primary of a promotable service.
    pub only_primary: bool,
    /// The commands that make it replicate.
    pub role: Option<Box<RoleSpec>>,
    /// Files that are written before it is started.
    pub files: Vec<FileSpec>,
    /// The earlier tasks that must be up before it is started. `None`: all of them.
    pub after: Option<BTreeSet<TaskName>>,
    /// The command that runs once for each new version of the service, in place of this task's own.
    pub release: Option<Vec<String>>,
    /// The short forms of the service file from which other fields were derived.
    pub shorthand: Shorthand,
}

impl TaskSpec {
    /// A task with defaults everywhere else.
    #[must_use]
    pub fn new(name: TaskName, driver: Driver) -> Self {
        Self {
            name,
            driver,
            health: None,
            needs: BTreeSet::new(),
            mounts: Vec::new(),
            restart: Restart::Always,
            on_failure: OnTaskFailure::Restart,
            only_primary: false,
            role: None,
            files: Vec::new(),
            after: None,
            release: None,
            shorthand: Shorthand::default(),
        }
    }

    /// The secrets that its driver and its files use, one for each use.
    #[must_use]
    pub fn secrets(&self) -> Vec<&SecretName> {
        let mut secrets = self.driver.secrets();
        secrets.extend(self.files.iter().flat_map(|file| &file.secrets));
        secrets
    }

    /// The host paths that its mounts require, except those located on an earlier mount.
    pub(super) fn devices(&self) -> impl Iterator<Item = &HostPath> {
        let needs = self.mounts.iter().enumerate().filter_map(|(at, mount)| Some((at, mount.device.need()?)));
        let is_mounted = |at, need: &HostPath| self.mounts.iter().take(at).any(|m| m.covers(need.path()));
        needs.filter(move |(at, need)| !is_mounted(*at, need)).map(|(_, need)| need)
    }

    /// The strongest enforcement that both its driver and its mounts allow.
    #[must_use]
    pub fn enforcement(&self) -> Enforcement {
        self.mounts.iter().map(Mount::enforcement).fold(self.driver.enforcement(), Ord::min)
    }

    /// Whether it has mounts that must be passed to a container engine.
    #[must_use]
    pub fn lends_mounts(&self) -> bool {
        !self.mounts.is_empty() && self.driver.as_container().is_some()
    }

    /// The host paths that its container volumes require, except those located on its mounts.
    pub(super) fn folders(&self) -> impl Iterator<Item = HostPath> {
        let folders = self.driver.as_container().into_iter().flat_map(|container| container.folders());
        let of_host = folders.filter(|folder| !self.mounts.iter().any(|mount| mount.covers(folder)));
        of_host.map(|folder| HostPath::Exists(folder.to_owned()))
    }

    /// The effective health check: the configured one, or else the driver's default. Without a check, a running task is healthy.
    #[must_use]
    pub fn check(&self) -> Option<&HealthSpec> {
        self.health.as_ref().or_else(|| self.driver.own_check())
    }

    /// All requirements that the host must meet before the task is started.
    #[must_use]
    pub fn all_needs(&self) -> BTreeSet<HostPath> {
        self.needs.iter().chain(self.driver.needs()).cloned().chain(self.folders()).collect()
    }
}

/// How the exit of a task is treated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Restart {
    /// Every exit is a failure, and the task is restarted.
    #[default]
    Always,
    /// Exit status 0 is final. Any other exit is a failure, and the task is restarted.
    OnFailure,
    /// Every exit is final.
    Never,
    /// The task runs to completion before later tasks are started. A non-zero exit status is a failure, and the task is retried.
    Once,
}

/// The action taken when a task fails, until the instance is abandoned on its node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnTaskFailure {
    /// The task and those after it are restarted.
    #[default]
    Restart,
    /// All tasks of the instance are restarted.
    RestartAll,
    /// The instance moves to another node.
    Move,
}

/// A task's health check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthSpec {
    pub check: Check,
    /// The time between two attempts.
    pub interval: Duration,
    /// An attempt that takes longer fails.
    pub timeout: Duration,
    /// The number of consecutive failures that make the task unhealthy.
    pub failures: u32,
    /// Failures are ignored for this long after the start, until the first success. `None` means [`DEFAULT_START_TIMEOUT`].
    pub start_timeout: Option<Duration>,
    /// How long the task may stay unhealthy before it is restarted. `None`: see [`Self::restart_after_in`].
    pub restart_after: Option<Duration>,
}

impl HealthSpec {
    /// [`Self::restart_after`] in this service. A restart does not help a site whose workers are busy or that is in maintenance, and
    /// ends its requests. Other exclusive tasks and databases are restarted at once.
    #[must_use]
    pub fn restart_after_in(&self, service: &ServiceSpec) -> Duration {
        let is_site = service.routes().next().is_some() && !service.mode.is_promotable();
        let is_patient = is_site || !service.mode.needs_lease();
        self.restart_after.unwrap_or(if is_patient { DEFAULT_RESTART_AFTER } else { Duration::ZERO })
    }
}

/// The default of [`HealthSpec::restart_after`] for replicated instances and sites. It outlasts a burst of slow requests.
pub const DEFAULT_RESTART_AFTER: Duration = Duration::from_secs(60);

/// The default start timeout of a task with a health check. It is longer than a database's crash recovery.
pub const DEFAULT_START_TIMEOUT: Duration = Duration::from_secs(300);

/// The kind of a health check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Check {
    /// Connecting to HOST:PORT succeeds.
    Tcp(String),
    /// A GET request for the URL returns a status from 200 to 399.
    Http(String),
    /// The same for this path at [`super::ServiceSpec::checked_port`], with the headers of its route.
    Path(String),
    /// The command, run alongside the task, exits with status 0.
    Exec(Vec<String>),
    /// The task signals its own readiness, as with `sd_notify`.
    Notify,
}

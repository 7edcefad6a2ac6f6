//! The `container` driver: an image that podman or Docker runs inside a task of the host's guard.

mod check;
pub(in crate::spec) mod file;
mod links;
pub mod networks;
pub mod options;
mod port;

use std::collections::BTreeMap;
use std::time::Duration;

use super::DriverTable;
use super::LOG_REFERENCE;
use crate::id::SecretName;
use crate::spec::file::TaskEntry;
use crate::spec::file::read::{DEFAULT_HEALTH_FAILURES, DEFAULT_HEALTH_INTERVAL, DEFAULT_HEALTH_TIMEOUT};
use crate::spec::validate::{SpecError, wrong};
use crate::spec::{Check, Enforcement, HealthSpec, ServiceSpec, TaskSpec};
pub use file::{AttachmentEntry, NetworksEntry};
pub use links::{Link, LinkEntry};
pub use networks::{Attachment, Subnet};
pub use options::{ContainerOptions, PidNamespace, Ulimit};
pub use port::{HostAddress, Protocol, PublishedPort};

/// Exit status: the host has no container engine.
pub const NO_ENGINE: i32 = 240;
/// Exit status: Podman does not respond.
pub const PODMAN_SILENT: i32 = 241;
/// Exit status: Docker does not respond.
pub const DOCKER_SILENT: i32 = 242;
/// Exit status: the engine refuses to run the container.
pub const REFUSED: i32 = 243;
/// Exit status: the host does not have the image.
pub const NO_IMAGE: i32 = 244;
/// Exit status: Docker is not configured with Muster's runtime.
pub const NO_RUNTIME: i32 = 245;
/// Exit status: a step on the host failed, such as writing the container's secrets.
pub const NOT_PREPARED: i32 = 246;

const COMMAND_CHECK_TIME: Duration = Duration::from_secs(5);
/// The task signals when the container is running, so that later tasks can reach it.
static IS_STARTED: HealthSpec = HealthSpec {
    check: Check::Notify,
    interval: DEFAULT_HEALTH_INTERVAL,
    timeout: DEFAULT_HEALTH_TIMEOUT,
    failures: DEFAULT_HEALTH_FAILURES,
    start_timeout: None,
    restart_after: None,
};

/// A container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerSpec {
    /// The image reference.
    pub image: String,
    /// The arguments of the entry point; empty means the image's default.
    pub command: Vec<String>,
    /// The program; empty means the image's default.
    pub entrypoint: Vec<String>,
    /// Added to the image's own environment.
    pub env: BTreeMap<String, String>,
    /// Maps further environment variables to the secrets that they contain.
    pub secret_env: BTreeMap<String, SecretName>,
    /// Maps the files in `/run/secrets` to the secrets that they contain.
    pub secrets: BTreeMap<String, SecretName>,
    /// The host ports that are forwarded to the container.
    pub ports: Vec<PublishedPort>,
    /// `SOURCE:TARGET`, optionally followed by a colon and options.
    pub volumes: Vec<String>,
    /// The engine's name of a network; `None` selects one that the containers of an instance share.
    pub network: Option<String>,
    /// A user name or ID in the image, optionally followed by a colon and a group; `None` means the image's default.
    pub user: Option<String>,
    /// Default: the image's.
    pub directory: Option<String>,
    /// Default: the image's, or else TERM.
    pub stop_signal: Option<String>,
    /// The memory limit of all its processes together, in bytes.
    pub memory_max_bytes: Option<u64>,
    /// The CPU limit of all its processes together, in percent of one core.
    pub cpu_max_percent: Option<u32>,
    pub engine: Engine,
    /// When hosts pull the image.
    pub pull: Pull,
    /// The secret with `USER:PASSWORD` for the image's registry.
    pub registry_login: Option<SecretName>,
    /// Privileges, kernel parameters, limits and names.
    pub options: ContainerOptions,
}

/// Checks the settings that concern several containers, or a container and its service.
///
/// # Errors
/// The first setting that is wrong.
pub fn check_service(spec: &ServiceSpec) -> Result<(), SpecError> {
    let is_outside = |task: &&TaskSpec| {
        task.driver
            .as_container()
            .is_some_and(|container| container.options.pid_namespace == PidNamespace::Engine)
    };
    if !spec.volumes.is_empty()
        && let Some(task) = spec.tasks.iter().find(is_outside)
    {
        return Err(wrong(
            format!("task.{}.container.pid_namespace", task.name),
            "with \"engine\", the container can outlive the lease, and see writes to a volume succeed that only one copy has",
            "use \"nested\" on Linux 6.11 and later, or \"task\"",
        ));
    }
    let needs_kernel = spec.mode.needs_lease() && spec.enforcement == Enforcement::Kernel;
    if needs_kernel && let Some(task) = spec.tasks.iter().find(is_outside) {
        return Err(wrong(
            format!("task.{}.container.pid_namespace", task.name),
            "with \"engine\", the guard kills the container when the lease expires, not the kernel; if the guard hangs, \
             the service can run on two hosts",
            "use \"nested\" on Linux 6.11 and later, or accept this with enforcement = \"user\" in [[service]]",
        ));
    }
    networks::check_service(spec)
}

/// The container engine of a host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Engine {
    /// Podman if it is available, otherwise Docker.
    #[default]
    Auto,
    Podman,
    Docker,
}

/// When the eligible hosts pull the image. An image is never pulled during a failover.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pull {
    /// When a host does not have it.
    #[default]
    Missing,
    /// For each new spec of the service.
    Always,
    /// The image is provided by other means.
    Never,
}

impl ContainerSpec {
    /// The host paths of its volumes and devices. An engine would create an empty directory for a missing volume.
    pub fn folders(&self) -> impl Iterator<Item = &str> {
        let sources = self.volumes.iter().filter_map(|volume| volume.split(':').next());
        let devices = self.options.devices.iter().map(|device| options::device_parts(device).0);
        sources.filter(|source| source.starts_with('/')).chain(devices)
    }

    /// Whether it shares one network namespace with the other containers of its instance that name no network.
    #[must_use]
    pub fn shares_network(&self) -> bool {
        self.network.is_none() && self.options.networks.is_empty()
    }
}

impl ServiceSpec {
    /// The secrets with registry credentials. Hosts need them before any placement, and tasks never receive them, so they are not
    /// among [`Self::secrets`].
    pub fn registry_secrets(&self) -> impl Iterator<Item = &SecretName> {
        self.containers().filter_map(|container| container.registry_login.as_ref())
    }
}

impl DriverTable for ContainerSpec {
    fn name(&self) -> &'static str {
        "container"
    }

    fn enforcement(&self) -> Enforcement {
        match self.options.pid_namespace {
            PidNamespace::Auto | PidNamespace::Task | PidNamespace::Nested => Enforcement::Kernel,
            PidNamespace::Engine => Enforcement::User,
        }
    }

    fn print(&self, task: &mut TaskEntry) {
        task.container = Some(self.into());
    }

    fn check(&self, at: &str) -> Result<(), SpecError> {
        check::check(self, at)?;
        networks::check(self, at)?;
        links::check(self, at)?;
        self.options.check(at, self.network.as_deref())
    }

    fn own_check(&self) -> Option<&'static HealthSpec> {
        Some(&IS_STARTED)
    }

    fn meaning(&self, status: i32) -> Option<String> {
        let silent = |engine: &str| format!("{engine} on its host does not respond");
        match status {
            NO_ENGINE => Some(match self.engine {
                Engine::Docker => "Docker is not listening on its host".to_owned(),
                Engine::Podman => "podman is not listening on its host; run: systemctl enable --now podman.socket".to_owned(),
                Engine::Auto => {
                    "neither podman nor Docker is listening on its host; run: systemctl enable --now podman.socket".to_owned()
                }
            }),
            PODMAN_SILENT => Some(silent("podman")),
            DOCKER_SILENT => Some(silent("Docker")),
            REFUSED => Some(format!("the container engine rejected it; see {LOG_REFERENCE} for the reason")),
            NOT_PREPARED => Some(format!("its container could not be set up; see {LOG_REFERENCE} for the reason")),
            NO_IMAGE => Some(format!("its host has no image {}", self.image)),
            NO_RUNTIME => Some(
                "Docker on its host has no runtime named 'muster'; add it to /etc/docker/daemon.json".to_owned(),
            ),
            _ => None,
        }
    }

    /// An engine needs up to half a second of CPU time to run one check.
    fn command_check_time(&self) -> Duration {
        COMMAND_CHECK_TIME
    }

    fn secrets(&self) -> Vec<&SecretName> {
        let of_links = self.options.links.iter().filter_map(|link| link.redis_password.as_ref());
        self.secrets.values().chain(self.secret_env.values()).chain(of_links).collect()
    }
}

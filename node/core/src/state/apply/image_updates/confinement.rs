//! Decides whether a container confines its image, so that a scoped token may replace the image.
//!
//! The settings are compared with lists of those that are allowed. A new key is refused until it is added here.

use crate::spec::driver::container::{ContainerOptions, ContainerSpec};
use crate::spec::mount::{Device, Mount};
use crate::spec::volume::is_plain_name;
use crate::spec::{Driver, TaskSpec};

/// The capabilities that both Podman and Docker grant by default.
const DEFAULT_CAPABILITIES: [&str; 10] = [
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
];
/// The file systems that contain no file of the host.
const FOREIGN_FILE_SYSTEMS: [&str; 6] = ["ceph", "cifs", "glusterfs", "nfs", "nfs4", "tmpfs"];
const HOST_NETWORK: &str = "host";

/// A setting through which the code in a task's container could become root on its host.
pub(super) fn host_access(task: &TaskSpec) -> Option<&'static str> {
    let container = task.driver.as_container()?;
    let mut networks = container.network.iter().chain(container.options.networks.keys());
    let mut sources = container.volumes.iter().filter_map(|volume| volume.split(':').next());
    if let Some(known) = known_host_access(container) {
        Some(known)
    } else if !task.mounts.iter().all(is_foreign_storage) || !sources.all(is_plain_name) {
        Some("a mounted host path")
    } else if !networks.all(|name| is_plain_name(name) && name != HOST_NETWORK) {
        Some("the options of its network")
    } else if with_allowed_keys(task, container) == *task {
        None
    } else {
        Some("a setting that is not allowed for scoped tokens")
    }
}

/// The part of [`host_access`] that applies below feature level 15.
pub(super) fn known_host_access(container: &ContainerSpec) -> Option<&'static str> {
    let options = &container.options;
    if options.cap_add.iter().any(|capability| !DEFAULT_CAPABILITIES.contains(&capability.as_str())) {
        Some("added capabilities")
    } else if !options.devices.is_empty() {
        Some("devices")
    } else if container.network.as_deref().is_some_and(is_foreign_network) {
        Some("a shared network namespace")
    } else {
        container.volumes.iter().any(|volume| volume.starts_with('/')).then_some("a mounted host path")
    }
}

/// Whether a network mode joins the namespace of the host or of another process. Its abstract sockets and loopback ports may
/// trust a peer with user ID 0.
fn is_foreign_network(network: &str) -> bool {
    network == HOST_NETWORK || network.starts_with("ns:") || network.starts_with("container:")
}

fn is_foreign_storage(mount: &Mount) -> bool {
    match mount.device {
        Device::Volume(_) | Device::Snapshot(_) => true,
        Device::Other(_) => FOREIGN_FILE_SYSTEMS.contains(&mount.kind.as_str()),
        Device::OfHost(_) => false,
    }
}

/// Returns the task with the default for every key that is not listed here.
fn with_allowed_keys(task: &TaskSpec, container: &ContainerSpec) -> TaskSpec {
    macro_rules! keep {
        ($from:expr => $type:ident { $($key:ident)* } $rest:expr) => { $type { $($key: $from.$key.clone(),)* ..$rest } };
    }
    let options = keep!(container.options => ContainerOptions {
        aliases cap_add cap_drop dns extra_hosts hostname labels links networks no_new_privileges pid_namespace pids_max read_only
        shm_size_bytes sysctls tmpfs ulimits
    } ContainerOptions::default());
    let container = keep!(container => ContainerSpec {
        command cpu_max_percent directory engine entrypoint env image memory_max_bytes network ports pull registry_login
        secret_env secrets stop_signal user volumes
    } ContainerSpec { options, ..ContainerSpec::default() });
    keep!(task => TaskSpec { after files health mounts needs on_failure only_primary release restart shorthand }
        TaskSpec::new(task.name.clone(), Driver::Container(Box::new(container))))
}

//! A task's `mounts`: file systems that are mounted for an instance and move with it. Agents turn each into a
//! [`mount`](super::driver::mount) task, which starts before the first task that uses it.

mod check;
pub(super) mod file;

use std::sync::Arc;

use super::driver::mount::HeldMount;
use super::volume::VolumeId;
use super::{Driver, Enforcement, HostPath, ServiceSpec, TaskSpec};
use crate::id::{TaskName, VolumeName};
pub(super) use check::{check, check_volumes};

/// The type of a bind mount of a host directory.
const BIND: &str = "bind";
/// The type of an in-memory file system.
const TMPFS: &str = "tmpfs";
/// The file system type that detects whether another host has it mounted.
const GUARDED_TYPE: &str = "ext4";
/// The options that Muster evaluates, each with its opposite. The last occurrence applies.
const READ_ONLY: (&str, &str) = ("ro", "rw");
const SYNC: (&str, &str) = ("sync", "async");
/// The name prefix of a task that holds a file system; a number follows.
const HOLDER: &str = "mount-";
/// Volumes and snapshots that only containers use are mounted below this directory.
const CONTAINER_VOLUMES: &str = "/run/muster-volumes";

/// A file system that a task uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    pub device: Device,
    /// The directory at which its tasks see it.
    pub path: String,
    /// Its type, as the kernel names it, or `bind`. Empty for a volume or a snapshot.
    pub kind: String,
    /// Comma-separated options, as for mount(8).
    pub options: String,
    /// Whether no other host can reach the device.
    pub is_local: bool,
}

/// The source of a mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Device {
    /// A block device or a directory of the host, which must exist.
    OfHost(HostPath),
    /// A source that only the file system type interprets, such as an export of a file server.
    Other(String),
    /// A replicated volume of the service.
    Volume(VolumeName),
    /// A new read-only snapshot of a volume, for a job.
    Snapshot(VolumeId),
}

impl Device {
    /// Classifies the text of a `device`.
    #[must_use]
    pub fn new(text: String) -> Self {
        // Windows shares begin with two slashes.
        let is_path = text.starts_with('/') && !text.starts_with("//");
        if is_path { Self::OfHost(HostPath::Exists(text)) } else { Self::Other(text) }
    }

    /// The source as written in the service file.
    #[must_use]
    pub fn as_str(&self) -> &str {
        match self {
            Self::OfHost(path) => path.path(),
            Self::Other(text) => text,
            Self::Volume(volume) | Self::Snapshot(VolumeId { volume, .. }) => volume.as_str(),
        }
    }

    /// The resulting requirement on the host.
    #[must_use]
    pub fn need(&self) -> Option<&HostPath> {
        match self {
            Self::OfHost(path) => Some(path),
            Self::Other(_) | Self::Volume(_) | Self::Snapshot(_) => None,
        }
    }

    /// Whether Muster provides it: a volume or a snapshot.
    #[must_use]
    pub fn is_managed(&self) -> bool {
        matches!(self, Self::Volume(_) | Self::Snapshot(_))
    }
}

impl Mount {
    /// Whether the file system is on a block device.
    #[must_use]
    pub fn has_block_device(&self) -> bool {
        matches!(self.device, Device::OfHost(_)) && self.kind != BIND && self.kind != TMPFS
    }

    /// Whether it is on a block device that several hosts may reach. Mounting it on two hosts corrupts it.
    #[must_use]
    pub fn is_shared(&self) -> bool {
        self.has_block_device() && !self.is_local
    }

    /// Whether it is on a remote server, which may receive the kernel's cached writes late.
    fn is_served(&self) -> bool {
        matches!(self.device, Device::Other(_)) && self.kind != TMPFS && !self.is_local
    }

    /// Whether each host has its own data at this mount, which tasks can change and which outlasts the instance.
    pub(super) fn is_writable_host_data(&self) -> bool {
        (self.is_local || self.kind == BIND) && self.kind != TMPFS && !self.has_option(READ_ONLY)
    }

    fn has_option(&self, (option, opposite): (&str, &str)) -> bool {
        let mut words = self.options.split(',').map(str::trim);
        words.rfind(|word| [option, opposite].contains(word)) == Some(option)
    }

    /// This mount as its holder has it. A container's path for a volume or a snapshot exists only in that container, so the
    /// holder uses the path of a task that is no container, or else a directory that hides nothing of the host.
    #[must_use]
    pub fn held(&self, spec: &ServiceSpec) -> Self {
        let (service, volume) = match &self.device {
            Device::Volume(volume) => (&spec.name, volume),
            Device::Snapshot(id) => (&id.service, &id.volume),
            Device::OfHost(_) | Device::Other(_) => return self.clone(),
        };
        let mut of_host = spec.tasks.iter().filter(|task| !task.lends_mounts()).flat_map(|task| &task.mounts);
        let path = of_host.find(|mount| mount.device == self.device).map(|mount| mount.path.clone());
        Self {
            path: path.unwrap_or_else(|| format!("{CONTAINER_VOLUMES}/{service}/{volume}")),
            ..self.clone()
        }
    }

    /// Whether the holder of `held` provides this mount.
    #[must_use]
    pub fn is_held_as(&self, held: &Self) -> bool {
        self == held || self.device.is_managed() && self.device == held.device
    }

    /// Whether a path is on it.
    #[must_use]
    pub fn covers(&self, path: &str) -> bool {
        path.strip_prefix(self.path.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// The enforcement for this mount. The kernel keeps flushing the writes of stopped tasks for a while; if another host could
    /// see them, a Muster process has to prevent that.
    #[must_use]
    pub fn enforcement(&self) -> Enforcement {
        // The old primary of a volume writes only to its own copy.
        let is_of_this_host =
            self.is_local || self.device.is_managed() || self.kind == BIND || self.kind == TMPFS;
        if is_of_this_host { Enforcement::Kernel } else { Enforcement::User }
    }
}

/// The spec that agents run: a holder task is inserted before the first task that uses each file system.
#[must_use]
pub fn with_holders(spec: &Arc<ServiceSpec>) -> Arc<ServiceSpec> {
    if spec.tasks.iter().all(|task| task.mounts.is_empty()) {
        return Arc::clone(spec);
    }
    let mut tasks = Vec::new();
    let mut held = Vec::<Mount>::new();
    for task in &spec.tasks {
        for mount in task.mounts.iter().map(|mount| mount.held(spec)) {
            if !held.contains(&mount) {
                let need =
                    mount.device.need().filter(|need| !held.iter().any(|held| held.covers(need.path())));
                let needs = need.cloned().into_iter().collect();
                tasks.push(TaskSpec { needs, ..holder(&mount, held.len() + 1, spec.fenced_by_operator) });
                held.push(mount);
            }
        }
        tasks.push(task.clone());
    }
    Arc::new(ServiceSpec { tasks, ..ServiceSpec::clone(spec) })
}

fn holder(mount: &Mount, number: usize, is_fenced: bool) -> TaskSpec {
    let name = TaskName::new(&format!("{HOLDER}{number}")).expect("short, and of legal letters");
    let held = HeldMount { mount: mount.clone(), is_fenced, is_further: number > 1 };
    TaskSpec::new(name, Driver::Mount(held))
}

#[cfg(test)]
mod tests;

//! Finds the data that a service writes to its host, and that does not move with it.

use std::path::Path;

use super::mount::Device;
use super::validate::{SpecError, wrong};
use super::{Mode, ServiceSpec, TaskSpec};

/// Host paths below these hold devices, sockets or settings of the host, not data of a service.
const SYSTEM_PATHS: [&str; 8] =
    ["/dev", "/proc", "/sys", "/run", "/var/run", "/lib/modules", "/etc/localtime", "/etc/timezone"];

/// A container's volume that is stored on its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostVolume<'a> {
    /// The name of the volume, or its path on the host.
    pub source: &'a str,
    /// Whether the container can write to it.
    pub is_writable: bool,
}

impl<'a> HostVolume<'a> {
    /// Parses an entry of `volumes`. Returns `None` for a system path, and for a path on one of the task's `mounts`.
    #[must_use]
    pub fn parse(volume: &'a str, is_mounted: impl Fn(&str) -> bool) -> Option<Self> {
        let mut parts = volume.split(':');
        let source = parts.next().filter(|source| !is_system_path(source) && !is_mounted(source))?;
        let is_read_only =
            parts.nth(1).is_some_and(|options| options.split(',').any(|option| option == "ro"));
        Some(Self { source, is_writable: !is_read_only })
    }
}

fn is_system_path(path: &str) -> bool {
    SYSTEM_PATHS.iter().any(|system| Path::new(path).starts_with(system))
}

impl ServiceSpec {
    /// The volume sources and mount paths whose data would stay behind if an instance moved. Instances of `everywhere` and
    /// promotable services never move.
    pub fn local_data(&self) -> impl Iterator<Item = &str> {
        let can_move = !matches!(self.mode, Mode::Everywhere | Mode::Promotable(_));
        let all = self.tasks.iter().filter(move |_| can_move).flat_map(written_to_host);
        all.filter(|name| !self.placement.portable_data.iter().any(|portable| portable == name))
    }
}

fn written_to_host(task: &TaskSpec) -> impl Iterator<Item = &str> {
    let is_mounted = move |path: &str| task.mounts.iter().any(|mount| mount.covers(path));
    let volumes = volumes(task).filter_map(move |volume| HostVolume::parse(volume, is_mounted));
    let mounts = task.mounts.iter().filter(move |mount| {
        let is_other = |path: &str| {
            is_system_path(path) || task.mounts.iter().any(|other| other != *mount && other.covers(path))
        };
        let shows_other = matches!(mount.device, Device::OfHost(_))
            && !mount.has_block_device()
            && is_other(mount.device.as_str());
        mount.is_writable_host_data() && !shows_other
    });
    volumes
        .filter(|volume| volume.is_writable)
        .map(|volume| volume.source)
        .chain(mounts.map(|it| it.path.as_str()))
}

fn volumes(task: &TaskSpec) -> impl Iterator<Item = &str> {
    task.driver.as_container().into_iter().flat_map(|container| &container.volumes).map(String::as_str)
}

/// Checks that each entry of `placement.portable_data` names a volume or a mount, once.
pub(super) fn check(spec: &ServiceSpec) -> Result<(), SpecError> {
    let entries = &spec.placement.portable_data;
    for (index, entry) in entries.iter().enumerate() {
        let is_used = |task: &TaskSpec| {
            volumes(task).any(|volume| volume.split(':').next() == Some(entry.as_str()))
                || task.mounts.iter().any(|mount| mount.path == *entry)
        };
        if !spec.tasks.iter().any(is_used) {
            let remedy = "write the part of a volume before its first colon, or the path of a mount";
            return Err(wrong(
                "placement.portable_data",
                format!("no volume or mount is named '{entry}'"),
                remedy,
            ));
        }
        if entries[..index].contains(entry) {
            return Err(wrong("placement.portable_data", format!("lists '{entry}' twice"), "remove one"));
        }
    }
    Ok(())
}

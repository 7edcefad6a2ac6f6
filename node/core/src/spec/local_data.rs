//! Finds the data that a service writes to its host, and that does not move with it.

use std::fmt;
use std::path::{Path, PathBuf};

use super::mount::Device;
use super::validate::{SpecError, wrong};
use super::{Driver, Mode, ServiceSpec, TaskSpec};
use crate::id::{SlotId, TaskName};

/// Host paths below these hold devices, sockets or settings of the host, not data of a service.
const SYSTEM_PATHS: [&str; 8] =
    ["/dev", "/proc", "/sys", "/run", "/var/run", "/lib/modules", "/etc/localtime", "/etc/timezone"];

/// The parent of state directories.
const STATE_ROOT: &str = "/var/lib";
/// The maximum length of the path in the name of an image's volume, which becomes the name of a directory.
const PATH_CHARS_MAX: usize = 64;
/// Hexadecimal digits that distinguish tasks and paths whose readable parts are equal.
const HASH_CHARS: usize = 8;

/// Data that a task writes to its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalData<'a> {
    pub task: &'a TaskName,
    pub kind: LocalKind,
    /// Its name in `placement.portable_data`.
    pub name: &'a str,
    /// The path of a volume or a mount in the task.
    target: &'a str,
}

/// The kinds of local data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LocalKind {
    /// A named volume of the container engine.
    EngineVolume,
    /// A directory or a device that the operator has provided.
    HostPath,
    /// `state_directory`, or `StateDirectory=` of a unit.
    StateDirectory,
    /// A `VOLUME` of an image that no mount covers.
    ImageVolume,
}

impl LocalData<'_> {
    /// The path at which its task sees it.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        match self.kind {
            LocalKind::StateDirectory => Path::new(STATE_ROOT).join(self.name),
            LocalKind::EngineVolume | LocalKind::HostPath | LocalKind::ImageVolume => self.target.into(),
        }
    }
}

impl fmt::Display for LocalData<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            LocalKind::EngineVolume | LocalKind::HostPath => write!(f, "'{}'", self.name),
            LocalKind::StateDirectory => write!(f, "'{}'", self.path().display()),
            LocalKind::ImageVolume => write!(f, "'{}' (a VOLUME of the image of {})", self.name, self.task),
        }
    }
}

/// The name by which the engine knows the container of a task.
#[must_use]
pub fn container_name(slot: &SlotId, task: &TaskName) -> String {
    format!("muster-{}-{}-{task}", slot.service, slot.index)
}

/// The engine's volume for a `VOLUME` of an image. `task` has the form `SERVICE/INDEX/TASK`. Stored data is found by this name, so
/// it must be the same in every version.
#[must_use]
pub fn image_volume_name(container: &str, task: &str, path: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() { c } else { '-' };
    let readable: String = path.chars().take(PATH_CHARS_MAX).map(plain).collect();
    let hash: String =
        blake3::hash(format!("{task}:{path}").as_bytes()).to_hex().chars().take(HASH_CHARS).collect();
    format!("{container}{readable}-{hash}")
}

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
    /// The names of the data that the spec itself shows to stay behind if an instance moved.
    pub fn local_data(&self) -> impl Iterator<Item = &str> {
        let tasks = self.tasks.iter().filter(|_| self.can_move());
        tasks
            .flat_map(TaskSpec::stated_local_data)
            .map(|data| data.name)
            .filter(|name| !self.is_portable(name))
    }

    /// The sources of all its volumes and mounts, also of read-only ones, and the directories of its database.
    pub(crate) fn host_sources(&self) -> Vec<&str> {
        let mut found = Vec::from_iter(self.data_directory());
        if let Some(postgres) = self.postgres() {
            found.extend(
                postgres.directories.wal.iter().chain(&postgres.directories.tablespaces).map(String::as_str),
            );
        }
        for task in &self.tasks {
            found.extend(volumes(task).filter_map(|volume| volume.split(':').next()));
            found.extend(task.mounts.iter().map(|mount| mount.device.as_str()));
        }
        found
    }

    /// Instances of `everywhere` and promotable services never move.
    pub(crate) fn can_move(&self) -> bool {
        !matches!(self.mode, Mode::Everywhere | Mode::Promotable(_))
    }

    /// Whether `placement.portable_data` has this name.
    #[must_use]
    pub fn is_portable(&self, name: &str) -> bool {
        self.placement.portable_data.iter().any(|portable| portable == name)
    }

    /// Whether `placement.portable_data` names something other than a volume or a mount.
    pub(super) fn has_unstated_portable_data(&self) -> bool {
        let mut entries = self.placement.portable_data.iter();
        entries.any(|entry| !self.tasks.iter().any(|task| has_volume_or_mount(task, entry)))
    }
}

impl TaskSpec {
    /// The local data that the task's own keys name.
    #[must_use]
    pub fn stated_local_data(&self) -> Vec<LocalData<'_>> {
        let task = &self.name;
        let mut found = Vec::new();
        for entry in volumes(self) {
            let parsed = HostVolume::parse(entry, |path| self.mounts.iter().any(|mount| mount.covers(path)));
            let Some(volume) = parsed.filter(|volume| volume.is_writable) else { continue };
            let kind =
                if volume.source.starts_with('/') { LocalKind::HostPath } else { LocalKind::EngineVolume };
            found.push(LocalData { task, kind, name: volume.source, target: target_of(entry) });
        }
        for mount in &self.mounts {
            let device = mount.device.as_str();
            let is_on_other = self.mounts.iter().any(|other| other != mount && other.covers(device));
            let shows_other = matches!(mount.device, Device::OfHost(_))
                && !mount.has_block_device()
                && (is_system_path(device) || is_on_other);
            if mount.is_writable_host_data() && !shows_other {
                found.push(LocalData {
                    task,
                    kind: LocalKind::HostPath,
                    name: &mount.path,
                    target: &mount.path,
                });
            }
        }
        found.extend(
            self.state_directory(self.driver.as_exec().and_then(|exec| exec.state_directory.as_deref())),
        );
        found
    }

    /// The image or the unit that may declare further data.
    #[must_use]
    pub fn declaring_source(&self) -> Option<&str> {
        if let Driver::Unit(unit) = &self.driver {
            return Some(unit.name());
        }
        Some(&self.driver.as_container()?.image)
    }

    /// The local data among the `paths` that its image or unit declares.
    pub fn declared_local_data<'a>(&'a self, paths: impl Iterator<Item = &'a str>) -> Vec<LocalData<'a>> {
        let Some(container) = self.driver.as_container() else {
            return paths.filter_map(|name| self.state_directory(Some(name))).collect();
        };

        // Only a mount at the very path takes the place of an image's volume.
        let mut covered: Vec<&str> = volumes(self).map(target_of).collect();
        covered.extend(self.mounts.iter().map(|mount| mount.path.as_str()));
        covered.extend(container.options.tmpfs.iter().filter_map(|entry| entry.split(':').next()));
        let uncovered = paths.filter(|path| covered.iter().all(|own| Path::new(own) != Path::new(path)));
        uncovered
            .map(|path| LocalData {
                task: &self.name,
                kind: LocalKind::ImageVolume,
                name: path,
                target: path,
            })
            .collect()
    }

    /// A state directory is no local data if one of the task's mounts has it.
    fn state_directory<'a>(&'a self, name: Option<&'a str>) -> Option<LocalData<'a>> {
        let data = LocalData { task: &self.name, kind: LocalKind::StateDirectory, name: name?, target: "" };
        let path = data.path();
        (!self.mounts.iter().any(|mount| path.starts_with(&mount.path))).then_some(data)
    }
}

fn volumes(task: &TaskSpec) -> impl Iterator<Item = &str> {
    task.driver.as_container().into_iter().flat_map(|container| &container.volumes).map(String::as_str)
}

fn target_of(volume: &str) -> &str {
    volume.split(':').nth(1).unwrap_or_default()
}

fn has_volume_or_mount(task: &TaskSpec, name: &str) -> bool {
    volumes(task).any(|volume| volume.split(':').next() == Some(name))
        || task.mounts.iter().any(|mount| mount.path == name)
}

/// Whether a task may have data of this name. Only the hosts know the paths of an image or a unit.
fn may_have(task: &TaskSpec, name: &str) -> bool {
    let is_path = name.starts_with('/');
    has_volume_or_mount(task, name)
        || task.driver.as_exec().is_some_and(|exec| exec.state_directory.as_deref() == Some(name))
        || (is_path && task.driver.as_container().is_some())
        || (!is_path && matches!(task.driver, Driver::Unit(_)))
}

/// Checks that each entry of `placement.portable_data` can name local data, once.
pub(super) fn check(spec: &ServiceSpec) -> Result<(), SpecError> {
    let entries = &spec.placement.portable_data;
    for (index, entry) in entries.iter().enumerate() {
        if !spec.tasks.iter().any(|task| may_have(task, entry)) {
            let remedy = "write the part of a volume before its first colon, the path of a mount or of an image's VOLUME, or a state directory";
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

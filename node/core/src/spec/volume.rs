//! `[[service.volume]]`: a file system that is replicated between two hosts, and fails over with its service.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::file::read::missing;
use super::file::table::table;
use super::file::{Choice, Named, Size};
use super::mount::Device;
use super::validate::{MAX_PATH_BYTES, SpecError, wrong};
use super::{Mode, ServiceSpec, WhenAlone};
use crate::id::{ServiceName, VolumeName};

/// The maximum number of volumes of one service.
pub const MAX_VOLUMES: usize = 8;
/// The largest volume. DRBD keeps 32 MiB of bitmap in memory for each TiB.
pub const MAX_VOLUME_BYTES: u64 = 16 << 40;
/// The default `replace_after` of a service with volumes. A replacement copies all data, which must not follow every reboot.
pub const DEFAULT_REPLACE_AFTER: Duration = Duration::from_secs(30 * 60);

/// One volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeSpec {
    /// Unique in its service.
    pub name: VolumeName,
    /// Its size in bytes.
    pub size: u64,
    /// The type of its file system.
    pub file_system: FileSystem,
    /// Whether writes continue when the other copy is unreachable. The same for all volumes of a service.
    pub when_alone: WhenAlone,
    /// The volume or the directory of a Compose project that it stands for.
    pub source: Option<String>,
}

/// The file system of a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FileSystem {
    /// ext4.
    #[default]
    Ext4,
    /// XFS.
    Xfs,
}

/// Whether this is the name of an engine's volume or network, without a path or options.
pub(crate) fn is_plain_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
}

impl FileSystem {
    /// The name in files and in the kernel.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
        }
    }

    /// The smallest size that `mkfs` formats with a journal of normal size.
    fn min_bytes(self) -> u64 {
        match self {
            Self::Ext4 => 32 << 20,
            Self::Xfs => 300 << 20,
        }
    }
}

impl Named for FileSystem {
    const KEY: &'static str = "type";
    const NAMES: &'static [&'static str] = &["ext4", "xfs"];
    const VALUES: &'static [Self] = &[Self::Ext4, Self::Xfs];
}

/// The full name of a volume, written `SERVICE/VOLUME`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VolumeId {
    /// Its service.
    pub service: ServiceName,
    /// Its name in that service.
    pub volume: VolumeName,
}

/// A text that is not `SERVICE/VOLUME`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' is not of the form SERVICE/VOLUME")]
pub struct VolumeIdError(String);

impl FromStr for VolumeId {
    type Err = VolumeIdError;

    fn from_str(text: &str) -> Result<Self, VolumeIdError> {
        let parsed = text.split_once('/').and_then(|(service, volume)| {
            Some(Self { service: ServiceName::new(service).ok()?, volume: VolumeName::new(volume).ok()? })
        });
        parsed.ok_or_else(|| VolumeIdError(text.to_owned()))
    }
}

impl fmt::Display for VolumeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.service, self.volume)
    }
}

table!(
    /// A volume that is replicated between two hosts.
    VolumeEntry, "volume" {
        /// The name, unique in the service. Required.
        name: Option<VolumeName>,
        /// The size, from `32MiB` to `16TiB`. It can only grow. Required.
        size: Option<Size>,
        /// The file system. It cannot be changed. Default: `ext4`.
        r#type: Option<Choice<FileSystem>>,
        /// While the other copy is unreachable, writes `go-on` with one copy, or `wait`. Default: `go-on`.
        when_alone: Option<Choice<WhenAlone>>,
        /// The volume or the directory of a Compose project that it stands for. `apply` sets it, and finds the volume by it.
        source: Option<String>,
    }
);

impl VolumeEntry {
    pub(super) fn read(self) -> Result<VolumeSpec, SpecError> {
        let name = self.name.ok_or_else(|| missing("volume.name", "add name = \"data\""))?;
        let size = self.size.ok_or_else(|| missing(format!("volume.{name}.size"), "add size = \"20GiB\""))?;
        Ok(VolumeSpec {
            name,
            size: size.0,
            file_system: self.r#type.map_or_else(FileSystem::default, |choice| choice.0),
            when_alone: self.when_alone.map_or(WhenAlone::GoOn, |choice| choice.0),
            source: self.source,
        })
    }
}

impl From<&VolumeSpec> for VolumeEntry {
    fn from(volume: &VolumeSpec) -> Self {
        Self {
            name: Some(volume.name.clone()),
            size: Some(Size(volume.size)),
            r#type: (volume.file_system != FileSystem::default()).then_some(Choice(volume.file_system)),
            when_alone: (volume.when_alone != WhenAlone::GoOn).then_some(Choice(volume.when_alone)),
            source: volume.source.clone(),
        }
    }
}

impl ServiceSpec {
    /// The volumes of which its tasks mount a snapshot.
    pub fn snapshots(&self) -> impl Iterator<Item = &VolumeId> {
        let mounts = self.tasks.iter().flat_map(|task| &task.mounts);
        mounts.filter_map(|mount| if let Device::Snapshot(id) = &mount.device { Some(id) } else { None })
    }

    /// Whether it has volumes, or mounts a snapshot of one.
    #[must_use]
    pub fn uses_volumes(&self) -> bool {
        !self.volumes.is_empty() || self.snapshots().next().is_some()
    }
}

pub(super) fn check(spec: &ServiceSpec) -> Result<(), SpecError> {
    if !spec.volumes.is_empty() && spec.mode != Mode::Exclusive {
        let remedy = "use mode = \"exclusive\"; a job can mount a snapshot of another service's volume";
        return Err(wrong("volume", "applies only to exclusive services", remedy));
    }
    if spec.volumes.len() > MAX_VOLUMES {
        return Err(wrong("volume", format!("has {} entries", spec.volumes.len()), "use at most 8"));
    }
    if spec.snapshots().next().is_some() && spec.mode != Mode::Job {
        return Err(wrong("task.mounts.snapshot", "applies only to jobs", "use mode = \"job\""));
    }
    for (index, volume) in spec.volumes.iter().enumerate() {
        check_one(volume, &spec.volumes[..index])?;
        let device = Device::Volume(volume.name.clone());
        if !spec.tasks.iter().flat_map(|task| &task.mounts).any(|mount| mount.device == device) {
            let remedy = "add mounts = [{ volume = \"NAME\", path = \"/DIRECTORY\" }] to a task";
            return Err(wrong(format!("volume.{}", volume.name), "is not mounted by any task", remedy));
        }
    }
    for task in &spec.tasks {
        for mount in &task.mounts {
            if let Device::Volume(name) = &mount.device
                && !spec.volumes.iter().any(|volume| volume.name == *name)
            {
                let problem = format!("the service has no volume '{name}'");
                return Err(wrong(
                    format!("task.{}.mounts", task.name),
                    problem,
                    "declare it in [[service.volume]]",
                ));
            }
        }
    }
    Ok(())
}

fn check_one(volume: &VolumeSpec, earlier: &[VolumeSpec]) -> Result<(), SpecError> {
    let at = |key: &str| format!("volume.{}.{key}", volume.name);
    if earlier.iter().any(|other| other.name == volume.name) {
        return Err(wrong(at("name"), "appears twice", "give each volume a unique name"));
    }
    if volume.source.as_ref().is_some_and(|source| !(1..=MAX_PATH_BYTES).contains(&source.len())) {
        return Err(wrong(at("source"), "is empty or too long", "use 1 to 1024 bytes"));
    }
    if !(volume.file_system.min_bytes()..=MAX_VOLUME_BYTES).contains(&volume.size) {
        let problem = format!("{} is out of range", Size(volume.size));
        return Err(wrong(
            at("size"),
            problem,
            "use \"32MiB\" to \"16TiB\", and at least \"300MiB\" for xfs",
        ));
    }
    if earlier.iter().any(|other| other.when_alone != volume.when_alone) {
        let remedy = "use the same value for all: they are replicated together";
        return Err(wrong(at("when_alone"), "differs from that of the service's other volumes", remedy));
    }
    Ok(())
}

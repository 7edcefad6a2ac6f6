//! The reports of hosts about their pools and copies.

use serde::{Deserialize, Serialize};

use super::Endpoint;
use crate::id::{Generation, Revision, SessionId, VolumeName};
use crate::problem::MAX_MESSAGE_BYTES;
use crate::spec::volume::MAX_VOLUMES;

/// The maximum number of unknown copies in a pool report.
pub const MAX_UNKNOWN: usize = 8;

/// A host's storage for copies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool {
    /// The directory or the LVM volume group.
    pub location: String,
    /// `None` if the host could not determine it, which is an `error`.
    pub endpoint: Option<Endpoint>,
    /// The space that is available for new copies.
    pub free_bytes: u64,
    /// Whether it has `mkfs.xfs`.
    pub has_xfs: bool,
    /// Why it cannot take copies, with the remedy.
    pub error: Option<String>,
    /// The names of the first files or logical volumes that belong to no copy in the state. They are never deleted.
    pub unknown: Vec<String>,
    /// Why a discarded copy cannot be deleted.
    pub undeleted: Option<String>,
    /// The logical sector size of its disks; 0 if it is unknown.
    pub sector_bytes: u32,
    /// The histories of the `unknown` entries that hold data.
    pub histories: Vec<DataHistory>,
    /// V18: whether it can store directories, but no replicated copies. `error` has the reason.
    #[serde(default)]
    pub lacks_drbd: bool,
}

/// DRBD's generation identifiers of one volume of a copy. A copy begins a new generation when it is written without its peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataHistory {
    /// The name of the file or logical volume.
    pub name: String,
    /// False for a new copy, and during a resynchronisation.
    pub is_consistent: bool,
    /// Its generation.
    pub current: u64,
    /// The generations that it has continued; DRBD keeps three.
    pub earlier: Vec<u64>,
}

impl DataHistory {
    /// Whether it has every acknowledged write that the other copy has.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        let has_generation_of_other = self.current == other.current || self.earlier.contains(&other.current);
        self.is_consistent && (!other.is_consistent || has_generation_of_other)
    }
}

impl Pool {
    /// The report of a host that has no local volumes, as below feature level 20.
    #[must_use]
    pub fn at_level_19(self) -> Self {
        let free_bytes = if self.lacks_drbd { 0 } else { self.free_bytes };
        Self { lacks_drbd: false, free_bytes, ..self }
    }

    /// Whether it may be stored in the replicated state.
    #[must_use]
    pub fn is_within_limits(&self) -> bool {
        let mut texts = self.error.iter().chain(&self.undeleted).chain(&self.unknown).chain([&self.location]);
        let is_valid =
            |history: &DataHistory| history.earlier.len() <= 3 && self.unknown.contains(&history.name);

        self.unknown.len() <= MAX_UNKNOWN
            && self.histories.len() <= MAX_UNKNOWN
            && self.histories.iter().all(is_valid)
            && texts.all(|text| text.len() <= MAX_MESSAGE_BYTES)
    }
}

/// The state of DRBD's connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Link {
    /// The kernel does not have the resource.
    #[default]
    Unconfigured,
    /// It does not try to connect.
    StandAlone,
    /// It waits for the peer, or a connection is being established or closed.
    Connecting,
    /// It is connected, and may be resynchronising or verifying.
    Connected,
}

/// DRBD's state of a disk, worst first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Disk {
    /// It has failed or is detached.
    Diskless,
    /// It is new, or the target of an unfinished resynchronisation.
    Inconsistent,
    /// It is known to lack writes.
    Outdated,
    /// It is being attached, or belongs to a peer that is not connected.
    #[default]
    Unknown,
    /// It was attached without its peer, and may lack writes.
    Consistent,
    /// DRBD knows of no write that it lacks. A disconnected secondary shows this even if it is stale.
    UpToDate,
}

impl Disk {
    /// Whether DRBD writes without this disk.
    #[must_use]
    pub fn is_behind(self) -> bool {
        self < Self::Unknown
    }

    /// Whether it holds the data of some point in time.
    #[must_use]
    pub fn has_data(self) -> bool {
        matches!(self, Self::Outdated | Self::Consistent | Self::UpToDate)
    }
}

/// The state of a copy on its host. For several volumes, each field has the worst of their states.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Observation {
    /// The connection.
    pub link: Link,
    /// The number of the copy for which the connection is or was last configured (V9).
    pub peer_number: Option<Revision>,
    /// Whether any volume is primary.
    pub is_primary: bool,
    /// Whether any volume of the connected peer is primary.
    pub peer_is_primary: bool,
    /// The local disk.
    pub disk: Disk,
    /// The peer's disk.
    pub peer_disk: Disk,
    /// Whether I/O is suspended (V2).
    pub is_suspended: bool,
    /// The placement whose mount holder is alive. A holder is killed when its host's lease expires.
    pub holder: Option<Generation>,
    /// V5: the disk was complete when V6 detached it in this boot, and has been attached only once since.
    pub was_abandoned: bool,
    /// V11: when the copy was attached, the mark on its disk was below the recorded one.
    pub is_rolled_back: bool,
}

impl Observation {
    /// Whether both copies have all writes.
    #[must_use]
    pub fn is_in_sync(&self) -> bool {
        self.link == Link::Connected && self.disk == Disk::UpToDate && self.peer_disk == Disk::UpToDate
    }
}

/// A host's report about its copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct CopyReport {
    /// The host's session. A report is evidence only while that session is open.
    pub session: SessionId,
    /// V4: the set's epoch, read before the observation.
    pub epoch: u64,
    /// The observation.
    pub seen: Observation,
    /// The progress of a resynchronisation or a comparison.
    pub progress: Option<Progress>,
    /// The request of a finished comparison, and the amount of data that differs.
    pub verified: Option<(Revision, u64)>,
    /// Why the copy cannot be created, attached, connected or grown.
    pub error: Option<String>,
    /// The volumes that exist in the pool.
    pub volumes: Vec<VolumeReport>,
    /// V11: the latest mark that the agent has stored on the copy's disk; 0 if there is none.
    pub mark: u64,
    /// Whether a snapshot of this copy is mounted.
    pub has_mounted_snapshot: bool,
    /// Whether a comparison has found differences, and no resynchronisation has overwritten them yet.
    pub has_differences: bool,
}

impl CopyReport {
    /// Whether it may be stored in the replicated state.
    #[must_use]
    pub fn is_within_limits(&self) -> bool {
        let snapshots = self.volumes.iter().flat_map(|volume| volume.snapshot.iter().chain(&volume.kept));
        let snapshot_texts = snapshots.map(|snapshot| match &snapshot.result {
            Ok(text) | Err(text) => text,
        });
        let mut texts = snapshot_texts.chain(&self.error);

        self.volumes.len() <= MAX_VOLUMES && texts.all(|text| text.len() <= MAX_MESSAGE_BYTES)
    }

    /// The report about one volume.
    #[must_use]
    pub fn volume(&self, name: &VolumeName) -> Option<&VolumeReport> {
        self.volumes.iter().find(|volume| volume.name == *name)
    }
}

/// The progress of a resynchronisation or a comparison.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Progress {
    /// Whether it is a comparison.
    pub is_verification: bool,
    /// From 0 to 100.
    pub percent: u32,
    /// DRBD's estimate.
    pub seconds_left: u64,
}

/// The state of one volume of a copy.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct VolumeReport {
    /// Its name.
    pub name: VolumeName,
    /// The size of its file or logical volume.
    pub allocated_bytes: u64,
    /// The size of its DRBD device; 0 if there is none.
    pub device_bytes: u64,
    /// The use of its file system, while it is mounted on this host.
    pub usage: Option<Usage>,
    /// The result of the latest request for a snapshot on this host.
    pub snapshot: Option<SnapshotReport>,
    /// V13: the snapshot that keeps this copy's version of the differing blocks.
    pub kept: Option<SnapshotReport>,
    /// V18: the space that the files of a local volume take, while its conversion is due.
    #[serde(default)]
    pub content_bytes: Option<u64>,
}

/// The use of a file system. Hosts report it again when it has changed by a percent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Usage {
    /// The space in use.
    pub used_bytes: u64,
    /// The space that tasks can still use.
    pub free_bytes: u64,
}

impl Usage {
    /// The used share, rounded up as by `df`.
    #[must_use]
    pub fn percent(self) -> u64 {
        let total_bytes = self.used_bytes.saturating_add(self.free_bytes).max(1);
        self.used_bytes.saturating_mul(100).div_ceil(total_bytes)
    }
}

/// The result of a request for a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SnapshotReport {
    /// The revision of the request.
    pub request: Revision,
    /// The path of its file or device, or the reason why there is none.
    pub result: Result<String, String>,
}

//! Replicated volumes, their copies and the pools of the nodes.

use muster_core::volume::report::Usage;
use muster_proto::v1 as pb;
use schemars::JsonSchema;
use serde::Serialize;

use crate::state::{CopyRole, CopyState, SnapshotState, VolumeRedundancy, VolumeSetState};
use crate::{iso, some};

/// `volume list`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct VolumeList {
    /// The volumes of each service, sorted by service.
    pub volume_sets: Vec<VolumeSet>,
    /// The pools, sorted by node. Nodes report them only while the cluster has volumes.
    pub volume_pools: Vec<VolumePool>,
}

/// `volume show`.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct VolumeSet {
    /// The service.
    pub service: String,
    /// pending (no hosts yet), creating, redundant (two current, connected copies), degraded (no redundancy), unavailable (no
    /// usable current copy) or unknown.
    pub state: VolumeSetState,
    /// confirmed (the state is redundant, and both hosts have recently passed their probes), missing or unknown.
    pub redundancy: VolumeRedundancy,
    /// Whether a service declares them. Unused volumes are kept until `volume remove`.
    pub in_use: bool,
    /// The volumes.
    pub volumes: Vec<Volume>,
    /// The two copies; empty until their hosts are chosen.
    pub copies: Vec<VolumeCopy>,
    /// The TCP port of the replication; null if there are only pending imports.
    pub port: Option<u32>,
    /// The directory that has the volumes, if their only copy is on a host without DRBD; present only then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
    /// A `volume move` that waits for the primary to give up the old copy.
    pub moving: Option<VolumeMove>,
    /// Whether a `volume verify` is in progress.
    pub verifying: bool,
    /// Its progress, once a host has reported it.
    pub verify_progress: Option<VolumeProgress>,
    /// The result of the latest `volume verify` of these two copies.
    pub verified: Option<VolumeVerification>,
    /// Replaced copies, oldest first. They are deleted once both copies are current.
    pub retired: Vec<RetiredCopy>,
}

/// A replaced copy. It receives no writes, but its files can be read if the current copy is lost.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct RetiredCopy {
    /// Its node.
    pub node: String,
    /// The directory or the LVM volume group of that node.
    pub pool: Option<String>,
    /// A shell pattern for the files or logical volumes in that pool that hold its file systems.
    pub files: String,
}

/// One volume.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Volume {
    /// Its name in the service.
    pub name: String,
    /// ext4 or xfs; null if there is only a pending import.
    #[serde(rename = "type")]
    pub file_system: Option<String>,
    /// Its size.
    pub size_bytes: u64,
    /// The declared size. It exceeds `size_bytes` until both hosts have allocated it.
    pub wanted_bytes: u64,
    /// Whether it has a file system. It is formatted when its service first starts.
    pub formatted: bool,
    /// The use of its file system; null unless it is mounted on a responding host.
    pub usage: Option<VolumeUsage>,
    /// The snapshot of `volume snapshot`.
    pub snapshot: Option<VolumeSnapshot>,
    /// The snapshots of each copy from the time at which `volume verify` found differences.
    pub kept: Vec<VolumeSnapshot>,
    /// The data that is copied into it when its service first starts.
    pub pending_import: Option<VolumeImport>,
}

/// One host's copy of the volumes of a service.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct VolumeCopy {
    /// Its node.
    pub node: String,
    /// primary, secondary or unknown.
    pub role: CopyRole,
    /// current, copying, stale, failed, creating or unknown. Only a recent report of its host makes it current.
    pub state: CopyState,
    /// Whether a recent report shows it connected to the other copy.
    pub connected: bool,
    /// Since when it may lack writes; null while the cluster state records it as current.
    pub stale_since: Option<String>,
    /// The progress while it is copying.
    pub progress: Option<VolumeProgress>,
    /// The reason why it cannot be created, attached, connected, grown or used.
    pub error: Option<String>,
    /// Whether writes to it are blocked.
    pub suspended: bool,
    /// Whether `volume promote` has made it current, and it has not been promoted yet.
    pub forced: bool,
    /// Whether it has to be replaced, because a disk was restored from an older image.
    pub rolled_back: bool,
}

/// The progress of a copy or a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct VolumeProgress {
    /// From 0 to 100.
    pub percent: u32,
    /// The estimated remaining time.
    pub seconds_left: u64,
}

/// The use of a volume's file system.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
pub struct VolumeUsage {
    /// The space in use.
    pub used_bytes: u64,
    /// The space that tasks can still use.
    pub free_bytes: u64,
    /// The used share, rounded up as by `df`.
    pub percent: u64,
}

/// The snapshot of a volume.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct VolumeSnapshot {
    /// The revision of its request.
    pub revision: u64,
    /// The node that keeps it.
    pub node: String,
    /// The time of its request.
    pub time: String,
    /// pending, ready, failed or unknown.
    pub state: SnapshotState,
    /// Its file or device on that node.
    pub path: Option<String>,
    /// The reason why it has failed.
    pub error: Option<String>,
    /// Whether a `volume restore` from it is pending or in progress.
    pub restoring: bool,
}

/// The initial content of a volume.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct VolumeImport {
    /// The node that has the data.
    pub node: String,
    /// A directory, or a volume of the container engine.
    pub source: String,
}

/// A pending replacement of a copy.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct VolumeMove {
    /// The node of the old copy.
    pub from: String,
    /// The node of the new copy.
    pub to: String,
}

/// The result of a comparison of two copies.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct VolumeVerification {
    /// When it finished.
    pub time: String,
    /// The amount of data that differs.
    pub differing_bytes: u64,
}

/// A node's storage for copies.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct VolumePool {
    /// The node.
    pub node: String,
    /// The directory or the LVM volume group.
    pub location: String,
    /// The IP address for the replication.
    pub address: Option<String>,
    /// The space that is available for new copies.
    pub free_bytes: u64,
    /// The reason why it cannot take copies, with the remedy.
    pub error: Option<String>,
    /// The first few files or logical volumes that belong to no known copy. Muster never deletes them.
    pub unknown: Vec<String>,
    /// Whether the other fields may be out of date, because the node is not responding.
    pub stale: bool,
}

impl VolumeSet {
    /// The state to show to a person. It is redundant only if probes have confirmed that.
    pub fn confirmed_state(&self) -> VolumeSetState {
        if self.state == VolumeSetState::Redundant && self.redundancy != VolumeRedundancy::Confirmed {
            VolumeSetState::Undetermined
        } else {
            self.state.clone()
        }
    }

    /// The volume of that name.
    pub fn volume(&self, name: &str) -> Option<&Volume> {
        self.volumes.iter().find(|volume| volume.name == name)
    }

    /// The copy on a node.
    pub fn copy_on(&self, node: &str) -> Option<&VolumeCopy> {
        self.copies.iter().find(|copy| copy.node == node)
    }
}

impl From<pb::VolumeSetStatus> for VolumeSet {
    fn from(wire: pb::VolumeSetStatus) -> Self {
        let retired = |it: pb::VolumeRetiredStatus| RetiredCopy {
            node: it.node,
            pool: some(&it.pool),
            files: format!("muster_*_{}_*_data.*", it.number),
        };
        let verified = |it: pb::VolumeVerificationStatus| VolumeVerification {
            time: iso(it.time_ms),
            differing_bytes: it.differing_bytes,
        };
        Self {
            service: wire.service,
            state: wire.state.as_str().into(),
            redundancy: some(&wire.redundancy)
                .map_or(VolumeRedundancy::Undetermined, |it| it.as_str().into()),
            in_use: wire.in_use,
            volumes: wire.volumes.into_iter().map(Volume::from).collect(),
            copies: wire.copies.into_iter().map(VolumeCopy::from).collect(),
            port: (wire.port > 0).then_some(wire.port),
            directory: some(&wire.directory),
            moving: wire.moving.map(|it| VolumeMove { from: it.from, to: it.to }),
            verifying: wire.verifying,
            verify_progress: wire.verify_progress.map(VolumeProgress::from),
            verified: wire.verified.map(verified),
            retired: wire.retired.into_iter().map(retired).collect(),
        }
    }
}

impl From<pb::VolumeStatus> for Volume {
    fn from(wire: pb::VolumeStatus) -> Self {
        let usage = |pb::VolumeUsageStatus { used_bytes, free_bytes }| VolumeUsage {
            used_bytes,
            free_bytes,
            percent: Usage { used_bytes, free_bytes }.percent(),
        };
        let snapshot = |it: pb::VolumeSnapshotStatus| VolumeSnapshot {
            revision: it.request,
            restoring: it.restoring,
            node: it.node,
            time: iso(it.time_ms),
            state: it.state.as_str().into(),
            path: some(&it.path),
            error: some(&it.error),
        };
        Self {
            name: wire.name,
            file_system: some(&wire.file_system),
            size_bytes: wire.size_bytes,
            wanted_bytes: wire.wanted_bytes,
            formatted: wire.formatted,
            usage: wire.usage.map(usage),
            snapshot: wire.snapshot.map(snapshot),
            kept: wire.kept.into_iter().map(snapshot).collect(),
            pending_import: wire.pending_import.map(|it| VolumeImport { node: it.node, source: it.source }),
        }
    }
}

impl From<pb::VolumeCopyStatus> for VolumeCopy {
    fn from(wire: pb::VolumeCopyStatus) -> Self {
        Self {
            node: wire.node,
            role: wire.role.as_str().into(),
            state: wire.state.as_str().into(),
            connected: wire.connected,
            stale_since: wire.stale_since_ms.map(iso),
            progress: wire.progress.map(VolumeProgress::from),
            error: some(&wire.error),
            suspended: wire.suspended,
            forced: wire.forced,
            rolled_back: wire.rolled_back,
        }
    }
}

impl From<pb::VolumeProgressStatus> for VolumeProgress {
    fn from(wire: pb::VolumeProgressStatus) -> Self {
        Self { percent: wire.percent, seconds_left: wire.seconds_left }
    }
}

impl From<pb::VolumePoolStatus> for VolumePool {
    fn from(wire: pb::VolumePoolStatus) -> Self {
        Self {
            node: wire.node,
            location: wire.location,
            address: some(&wire.address),
            free_bytes: wire.free_bytes,
            error: some(&wire.error),
            unknown: wire.unknown,
            stale: wire.stale,
        }
    }
}

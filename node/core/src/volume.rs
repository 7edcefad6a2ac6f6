//! Replicated volumes (`docs/internals/VOLUMES.md`). The volumes of a service form one DRBD resource with two copies, and its
//! [`VolumeSet`] records which of them are *current*. Its methods are the rules that `apply` enforces; [`host`] has those
//! that each host follows.

mod addition;
pub(crate) mod choice;
pub mod host;
pub mod local;
mod placement;
mod probes;
pub mod report;
pub mod rules;
mod set;
pub mod staging;
mod unknown;

use std::net::IpAddr;
use std::sync::Arc;

use imbl::OrdMap;

pub use self::placement::Objection;
use self::report::{CopyReport, Pool};
use crate::id::{Generation, NodeId, Revision, ServiceName, VolumeName};
use crate::spec::volume::{FileSystem, VolumeId};
use crate::time::Timestamp;

/// The maximum number of services with volumes. Each takes one TCP port on its two hosts.
pub const MAX_SETS: usize = 256;
/// The replication port of the first set.
pub const FIRST_PORT: u16 = 7500;
/// The first DRBD minor. Lower ones are left to resources that administrators configure.
pub const FIRST_MINOR: u32 = 1000;
/// Sizes are rounded up to a multiple of LVM's default extent.
pub const SIZE_STEP: u64 = 4 << 20;
/// The maximum number of replaced copies that a set keeps while it has no redundancy.
pub const MAX_RETIRED: usize = 8;

/// The replicated state of all volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Volumes {
    /// The sets by service. A set outlives its service until an operator removes it.
    pub sets: OrdMap<ServiceName, Arc<VolumeSet>>,
    /// V15: the sets that restores keep. Their copies are detached, and each has the index of its service's entry in `sets`.
    pub parked: OrdMap<ServiceName, Arc<VolumeSet>>,
    /// The latest pool report of each node. Nodes report only while [`Self::is_used`].
    pub pools: OrdMap<NodeId, Arc<Pool>>,
    /// The data to copy into volumes when they are formatted.
    pub imports: OrdMap<VolumeId, Import>,
    /// The copies that their hosts must delete. A host deletes nothing else.
    pub discarded: imbl::OrdSet<(ServiceName, CopyId)>,
}

impl Volumes {
    /// Whether hosts have anything to do or report.
    #[must_use]
    pub fn is_used(&self) -> bool {
        !(self.sets.is_empty() && self.imports.is_empty() && self.discarded.is_empty())
    }
}

/// The initial content of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Import {
    /// The node that has the data.
    pub node: NodeId,
    /// The absolute path of a directory, or the name of a container engine's volume.
    pub source: String,
}

/// The volumes of one service.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct VolumeSet {
    /// Unique among the sets. It determines the port and the minors.
    pub index: u8,
    /// The volumes, in the order of their minors.
    pub volumes: Vec<Volume>,
    /// The two copies, or one while only one host suits the service (V16); none until their hosts are chosen.
    pub copies: Vec<VolumeCopy>,
    /// Incremented by every exclusion and replacement (V3, V4).
    pub epoch: u64,
    /// Whether the copies have ever been in sync. Until then they hold no data.
    pub is_initialized: bool,
    /// The node whose copy an operator has declared current, until that copy is promoted or in sync.
    pub forced: Option<NodeId>,
    /// An operator's request to replace a current copy, which the primary has to exclude first (V9).
    pub moving: Option<Move>,
    /// Replaced copies. They are deleted once both copies are current.
    pub retired: Vec<CopyId>,
    /// The revision of a request to compare the copies, until it is done.
    pub verifying: Option<Revision>,
    /// The result of the latest comparison of these two copies.
    pub verified: Option<Verified>,
    /// V13: the request for a snapshot of each copy, from a comparison that has found differences.
    pub kept: Option<Kept>,
    /// The revision at which the service began to use this set; `None` if that was below feature level 17.
    pub history: Option<Revision>,
    /// V18: whether its only copy is a directory for each volume, without DRBD.
    pub is_local: bool,
    /// V18: the progress of a conversion of local volumes into replicated ones.
    pub conversion: Option<Conversion>,
}

/// The progress of a conversion.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Conversion {
    /// The service is being stopped.
    Stopping,
    /// The set has two new copies. The first of `retired` is the local one, from which they are filled.
    Importing,
    /// The volumes are still local, for this reason. Another attempt needs a new size, or an operator's request.
    Failed(String),
}

/// One volume of a set.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Volume {
    /// Its name.
    pub name: VolumeName,
    /// The type of its file system.
    pub file_system: FileSystem,
    /// The size that the hosts are to allocate, in bytes.
    pub wanted_bytes: u64,
    /// The size that both hosts have allocated. It never decreases.
    pub agreed_bytes: u64,
    /// V8: whether it has a file system, which tasks may have written to.
    pub is_formatted: bool,
    /// The snapshot that an operator has requested.
    pub snapshot: Option<Snapshot>,
    /// V17: when it was added to a set that had copies, while it is not yet part of their DRBD resource.
    pub pending_since: Option<Timestamp>,
    /// The latest [`source`](crate::spec::VolumeSpec::source) that a spec has stated for it.
    pub source: Option<String>,
}

/// A request for a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Snapshot {
    /// The revision of the request.
    pub request: Revision,
    /// The node that takes and keeps it.
    pub node: NodeId,
    /// The time of the request.
    pub time: Timestamp,
    /// V12: the progress of an operator's request to return the volume to this snapshot.
    pub restore: Option<Restore>,
}

/// The progress of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Restore {
    /// The volume is unchanged.
    Requested,
    /// The volume may be partly overwritten, and must not be mounted.
    Begun,
    /// It was pending in the state that the cluster was recovered from, and may have got to any point. An operator decides.
    Unknown,
}

/// Identifies a copy among those that a service has ever had (V9).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CopyId {
    /// Its host.
    pub node: NodeId,
    /// The revision at which it was assigned to that host.
    pub number: Revision,
}

/// One copy of a set.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct VolumeCopy {
    /// Its identity.
    pub id: CopyId,
    /// Since when it is not current; `None` while it is.
    pub stale_since: Option<Timestamp>,
    /// Whether its host has reported that it exists. It is then never created again, even if it disappears.
    pub is_allocated: bool,
    /// Its host's latest report.
    pub report: Option<CopyReport>,
    /// V11: the highest mark that its host has stored on its disk.
    pub mark: u64,
    /// V11: whether it differs from the other copy in blocks that DRBD does not know, because one of their disks was rolled back.
    /// It never connects again, and is replaced.
    pub is_rolled_back: bool,
}

impl VolumeCopy {
    /// A copy that its host has yet to create.
    #[must_use]
    pub fn new(id: CopyId, now: Timestamp) -> Self {
        Self { id, stale_since: Some(now), is_allocated: false, report: None, mark: 0, is_rolled_back: false }
    }

    /// Whether the record allows the service to run on this copy.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.stale_since.is_none()
    }
}

/// A pending replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Move {
    /// The host of the copy to replace.
    pub from: NodeId,
    /// The host of the new copy.
    pub to: NodeId,
}

/// The result of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Verified {
    /// When it was reported.
    pub time: Timestamp,
    /// The amount of data that differs.
    pub differing_bytes: u64,
}

/// A request to keep both versions of the differing blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Kept {
    /// The revision of the request.
    pub request: Revision,
    /// Its time.
    pub time: Timestamp,
    /// Whether an operator has asked to replace a copy while the other one still had its own version.
    pub is_decided: bool,
}

/// The address and the public key of a host, for replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub struct Endpoint {
    /// The address on which DRBD listens.
    pub address: IpAddr,
    /// An X25519 key. Two hosts derive DRBD's shared secret from their keys, so that it is never in the log.
    pub key: [u8; 32],
}

/// The commands about volumes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VolumeCommand {
    /// An agent reports on its pool.
    ReportPool {
        /// Its node.
        node: NodeId,
        /// The report.
        pool: Arc<Pool>,
    },
    /// A command of an agent about its own copy.
    Host {
        /// The copy.
        copy: CopyId,
        /// The service.
        service: ServiceName,
        /// The command.
        command: HostCommand,
    },
    /// A command of an operator.
    Operator {
        /// The service.
        service: ServiceName,
        /// The command.
        command: OperatorCommand,
    },
}

/// A command of an agent about its own copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HostCommand {
    /// Reports the state of the copy (V4).
    Report(Box<CopyReport>),
    /// V3: asks for permission to write without the other copy.
    Exclude(Generation),
    /// V8: asks for permission to format a volume.
    BeginFormat(Generation, VolumeName),
    /// V8: records that a volume is formatted, before the first task starts.
    FinishFormat(Generation, VolumeName),
    /// V12: asks for permission to overwrite a volume with its snapshot.
    BeginRestore(Generation, VolumeName),
    /// V12: records that a volume is restored, before it is mounted.
    FinishRestore(Generation, VolumeName),
    /// Replaces the other copy, which has been lost or failed for `replace_after`.
    ReplacePeer,
    /// Reports that this discarded copy is deleted.
    Deleted,
}

/// A command of an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperatorCommand {
    /// Replaces a copy that is not the primary.
    Move {
        /// The host of that copy.
        from: NodeId,
        /// The host of the new copy; `None`: the best one.
        to: Option<NodeId>,
    },
    /// Makes this node's copy the only current one, overriding V1 and V5.
    AcceptLoss(NodeId),
    /// Takes a snapshot of a volume, which replaces the previous one.
    Snapshot(VolumeName),
    /// Deletes the snapshot of a volume.
    RemoveSnapshot(VolumeName),
    /// Returns a volume to its snapshot, which was requested at this revision.
    Restore(VolumeName, Revision),
    /// Compares the copies.
    Verify,
    /// Deletes the snapshots that a comparison has kept.
    ForgetDifferences,
    /// Sets the initial content of a volume that is not formatted yet.
    Import(VolumeName, Import),
    /// Deletes all volumes of the service, and cancels their imports.
    Remove,
}

/// The reason why a rule refuses a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The node has no copy.
    #[error("the node has no copy")]
    NoCopy,
    /// V3, V8: the command is not from the current placement.
    #[error("the instance is no longer placed on this node")]
    NotPlaced,
    /// V3: the sender's own copy is stale.
    #[error("the copy on this node is not current")]
    NotCurrent,
    /// V3: `when_alone = "wait"`. Agents recognise this refusal by its text, so it must not be reworded.
    #[error("writes wait for the other copy, because of when_alone = \"wait\"")]
    Waits,
    /// V8.
    #[error("the volume is already formatted")]
    Formatted,
    /// V9.
    #[error("the copy is current")]
    Current,
    /// V9.
    #[error("no other copy is current, so the new copy would have no source")]
    NoSource,
}

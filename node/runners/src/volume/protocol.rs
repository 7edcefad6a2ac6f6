//! The messages between the agent and the privileged programs for volumes. Each is one JSON value on a Unix socket.

use muster_core::id::{Generation, Revision, ServiceName, VolumeName};
use muster_core::spec::volume::FileSystem;
use muster_core::time::Timestamp;
use muster_core::volume::Endpoint;
use muster_core::volume::host::Directive;
use muster_core::volume::report::{Pool, VolumeReport};
use serde::{Deserialize, Serialize};

/// The name of the agent's socket for [`Question`]s, in its run directory.
pub const SOCKET: &str = "volumes.sock";

/// Identifies a copy in a pool (V9).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CopyName {
    /// The first eight hexadecimal digits of the cluster's ID.
    pub cluster: String,
    /// The service.
    pub service: ServiceName,
    /// The number of the copy.
    pub number: Revision,
}

/// One copy on this host, as the replicated state describes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resource {
    /// The location of the pool.
    pub pool: String,
    /// The copy.
    pub name: CopyName,
    /// Its volumes, in the order of their minors.
    pub volumes: Vec<Volume>,
    /// V17: the volumes that only have to be created in the pool.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pending: Vec<PendingVolume>,
    /// The TCP port of the replication.
    pub port: u16,
    /// This host.
    pub endpoint: Endpoint,
    /// The part of the record that the rules need.
    pub directive: Directive,
    /// V11: the recorded mark.
    #[serde(default)]
    pub mark: u64,
    /// V13: the request for a snapshot of each volume.
    pub kept: Option<Revision>,
    /// V18: whether each volume is a directory.
    #[serde(default)]
    pub is_local: bool,
    /// V18: whether the size of their files is to be reported.
    #[serde(default)]
    pub is_measured: bool,
}

/// V17: a volume that is not yet part of the DRBD resource, and therefore has no data on any host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingVolume {
    /// The volume.
    pub volume: Volume,
    /// When it was added. Both hosts derive DRBD's generation identifier from this.
    pub since: Timestamp,
}

impl Resource {
    /// The volumes that must exist in the pool.
    pub fn allocated_volumes(&self) -> impl Iterator<Item = &Volume> {
        self.volumes.iter().chain(self.pending.iter().map(|pending| &pending.volume))
    }
}

/// One volume of a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// Its name.
    pub name: VolumeName,
    /// Its DRBD minor.
    pub minor: u32,
    /// The type of its file system.
    pub file_system: FileSystem,
    /// The size to allocate in the pool.
    pub wanted_bytes: u64,
    /// The size of its DRBD device, which both hosts have allocated.
    pub agreed_bytes: u64,
    /// V8.
    pub is_formatted: bool,
    /// The directory or engine volume on this host to copy into it when it is formatted.
    pub import: Option<String>,
    /// The operator's request for a snapshot on this host. The pool keeps no other snapshot of an operator.
    pub snapshot: Option<Revision>,
    /// V12: whether it has to be restored from that snapshot, on whichever host has it, before it is mounted.
    #[serde(default)]
    pub is_restoring: bool,
}

/// The request of `muster volume pool`, which is answered by [`Provisioned`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Provision {
    /// The location of the pool.
    pub pool: String,
    /// The copies to create, grow and take snapshots of. One that `is_allocated` is never created again.
    pub copies: Vec<Resource>,
    /// Replaced and parked copies, which are left as they are.
    pub retired: Vec<CopyName>,
    /// The copies to delete. The kernel no longer has their DRBD resources.
    pub discarded: Vec<CopyName>,
    /// The entries of [`Provisioned::staged`] to delete.
    #[serde(default)]
    pub discarded_staging: Vec<String>,
}

/// The state of a pool after a [`Provision`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Provisioned {
    /// The report, without the endpoint.
    pub pool: Pool,
    /// One entry for each of the requested copies.
    pub copies: Vec<Allocation>,
    /// The discarded copies that no longer exist.
    pub deleted: Vec<CopyName>,
    /// V15: the names of the directories with files from backups.
    #[serde(default)]
    pub staged: Vec<String>,
}

/// The state of a copy in its pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Allocation {
    /// The copy.
    pub name: CopyName,
    /// The volumes whose data and DRBD metadata both exist, without `device_bytes` and `usage`.
    pub volumes: Vec<VolumeReport>,
    /// Why it cannot be created, found or grown, with the remedy.
    pub error: Option<String>,
    /// The missing module or program, or the fault of DRBD's handler, that would prevent a failover.
    pub obstacle: Option<String>,
}

/// The request of `muster volume step`, which is answered by `Result<(), String>`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Takes the steps that bring a resource in line with its directive, and resizes it.
    Converge {
        /// The resource.
        resource: Box<Resource>,
        /// DRBD's shared secret; `None` without a peer.
        secret: Option<String>,
    },
    /// Starts to compare the copies.
    Verify(ServiceName),
    /// Detaches the disks of a primary, if its peer has all writes.
    Detach(ServiceName),
    /// V11: raises the mark of an attached copy to this value.
    Mark(CopyName, u64),
    /// Removes a resource that the state no longer has on this host. Its data stays in the pool.
    Down(ServiceName),
}

/// A request of a mount holder or of DRBD's handler to the agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    /// Asks for [`Answer::Resource`].
    Resource(ServiceName),
    /// V3.
    Exclude(ServiceName, Generation),
    /// V8.
    BeginFormat(ServiceName, Generation, VolumeName),
    /// V8.
    FinishFormat(ServiceName, Generation, VolumeName),
    /// V12.
    BeginRestore(ServiceName, Generation, VolumeName),
    /// V12.
    FinishRestore(ServiceName, Generation, VolumeName),
}

/// The agent's response to a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// This host's copy.
    Resource(Box<Resource>),
    /// The command is committed.
    Done,
    /// The request cannot succeed, for this reason.
    Refused(String),
    /// The request may succeed later.
    Wait(String),
}

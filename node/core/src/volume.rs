//! Replicated volumes (`docs/internals/VOLUMES.md`). The volumes of a service form one DRBD resource with two copies, and its
//! [`VolumeSet`] records which of them are *current*. The methods here are the rules that `apply` enforces; [`host`] has those
//! that each host follows.

pub(crate) mod choice;
pub mod host;
mod placement;
pub mod report;
pub mod rules;
mod unknown;

use std::net::IpAddr;
use std::sync::Arc;

use imbl::OrdMap;

pub use self::placement::Objection;
use self::report::{CopyReport, Disk, Link, Pool};
use self::rules::Rules;
use crate::id::{Generation, NodeId, Revision, ServiceName, VolumeName};
use crate::spec::volume::{FileSystem, MAX_VOLUMES, VolumeId};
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
    /// The two copies; none until their hosts are chosen.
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
    /// V3: `when_alone = "wait"`.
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

impl VolumeSet {
    /// A set whose hosts are not chosen yet.
    #[must_use]
    pub fn new(index: u8, volumes: Vec<Volume>) -> Self {
        Self {
            index,
            volumes,
            copies: Vec::new(),
            epoch: 0,
            is_initialized: false,
            forced: None,
            moving: None,
            retired: Vec::new(),
            verifying: None,
            verified: None,
            kept: None,
        }
    }

    /// The TCP port of the replication.
    #[must_use]
    pub fn port(&self) -> u16 {
        FIRST_PORT + u16::from(self.index)
    }

    /// The volumes with their DRBD minors.
    pub fn minors(&self) -> impl Iterator<Item = (u32, &Volume)> {
        let per_set = u32::try_from(MAX_VOLUMES).unwrap_or(u32::MAX);
        (FIRST_MINOR + u32::from(self.index) * per_set..).zip(&self.volumes)
    }

    /// The volume of that name.
    #[must_use]
    pub fn volume(&self, name: &VolumeName) -> Option<&Volume> {
        self.volumes.iter().find(|volume| volume.name == *name)
    }

    /// The space that one copy takes, without DRBD's metadata.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.volumes.iter().map(|volume| volume.wanted_bytes).fold(0, u64::saturating_add)
    }

    /// The copy on a node.
    #[must_use]
    pub fn copy_on(&self, node: NodeId) -> Option<&VolumeCopy> {
        self.copies.iter().find(|copy| copy.id.node == node)
    }

    /// The copy that is not on this node.
    #[must_use]
    pub fn peer_of(&self, node: NodeId) -> Option<&VolumeCopy> {
        self.copies.iter().find(|copy| copy.id.node != node)
    }

    /// V12: the node that has to finish a restore before the service can start anywhere else.
    #[must_use]
    pub fn restoring_node(&self) -> Option<NodeId> {
        self.volumes
            .iter()
            .find_map(|volume| volume.snapshot.filter(|it| it.restore.is_some()))
            .map(|it| it.node)
    }

    /// Forgets the restores of the snapshots that are not on this node.
    fn cancel_restores(&mut self, except: NodeId) {
        let snapshots = self.volumes.iter_mut().filter_map(|volume| volume.snapshot.as_mut());
        snapshots.filter(|snapshot| snapshot.node != except).for_each(|snapshot| snapshot.restore = None);
    }

    /// V13: the request for a snapshot of this copy, unless the copy is newer.
    #[must_use]
    pub fn kept_of(&self, copy: &VolumeCopy) -> Option<Kept> {
        self.kept.filter(|kept| copy.id.number < kept.request)
    }

    /// Whether the copies still differ, according to the latest reports.
    #[must_use]
    pub fn has_differences(&self) -> bool {
        self.copies.iter().filter_map(|copy| copy.report.as_ref()).any(|report| report.has_differences)
    }

    /// The number of current copies.
    #[must_use]
    pub fn current_count(&self) -> usize {
        self.copies.iter().filter(|copy| copy.is_current()).count()
    }

    /// V11: whether the copies must not connect.
    #[must_use]
    pub fn has_rollback(&self) -> bool {
        self.copies.iter().any(|copy| copy.is_rolled_back)
    }

    /// V9: whether a copy replaces another one, and has not reported any data.
    #[must_use]
    pub fn is_empty_replacement(&self, copy: &VolumeCopy) -> bool {
        let is_newer = self.peer_of(copy.id.node).is_some_and(|peer| peer.id.number < copy.id.number);
        let has_data = copy.report.as_ref().is_some_and(|report| report.seen.disk.has_data());
        self.is_initialized && !self.retired.is_empty() && is_newer && !has_data
    }

    /// V1: whether the service may be placed on a node.
    #[must_use]
    pub fn allows_placement<R: Rules>(&self, node: NodeId) -> bool {
        self.copy_on(node).is_some_and(|copy| copy.is_current() || !R::PLACES_ON_CURRENT)
    }

    /// Whether the primary on `node` has to wait for the other copy, if the service has `when_alone = "wait"`.
    #[must_use]
    pub fn waits_for_peer(&self, node: NodeId) -> bool {
        self.peer_of(node).is_some_and(|peer| {
            peer.is_current() && self.moving.is_none_or(|moving| moving.from != peer.id.node)
        })
    }

    /// V3: makes the copy on `node` the only current one. `is_placed`: the request is from the current placement. `waits`: the
    /// service has `when_alone = "wait"`.
    ///
    /// # Errors
    /// If the primary must not write alone.
    pub fn exclude_peer<R: Rules>(
        &mut self,
        node: NodeId,
        is_placed: bool,
        waits: bool,
        now: Timestamp,
    ) -> Result<(), Denied> {
        let own = self.copy_on(node).ok_or(Denied::NoCopy)?;
        if !is_placed && R::EXCLUSION_NEEDS_PLACEMENT {
            return Err(Denied::NotPlaced);
        }
        if !own.is_current() && R::EXCLUSION_NEEDS_CURRENT {
            return Err(Denied::NotCurrent);
        }
        if waits && self.waits_for_peer(node) {
            return Err(Denied::Waits);
        }
        self.keep_only(node, now);
        Ok(())
    }

    /// Overrides V1, V5 and V11 for the copy on `node`.
    pub fn accept_loss<R: Rules>(&mut self, node: NodeId, now: Timestamp) {
        if self.copy_on(node).is_some_and(|copy| copy.is_rolled_back) {
            for copy in &mut self.copies {
                (copy.mark, copy.is_rolled_back) = (0, copy.id.node != node && R::ROLLBACK_SEPARATES);
            }
        }
        self.keep_only(node, now);
        self.cancel_restores(node);
        (self.forced, self.moving) = (Some(node), None);
    }

    pub(crate) fn keep_only(&mut self, node: NodeId, now: Timestamp) {
        for copy in &mut self.copies {
            copy.stale_since = (copy.id.node != node).then(|| copy.stale_since.unwrap_or(now));
        }
        self.epoch = self.epoch.saturating_add(1);
    }

    /// V4: updates the current copies from a report of the copy on `node`. `is_placed`: its holder is the current placement.
    pub fn observe<R: Rules>(&mut self, node: NodeId, report: &CopyReport, is_placed: bool, now: Timestamp) {
        let (Some(own), Some(peer)) = (self.copy_on(node), self.peer_of(node)) else { return };
        let (seen, is_current, peer_id, peer_is_current) =
            (report.seen, own.is_current(), peer.id, peer.is_current());
        let peer_agrees =
            peer.report.as_ref().is_some_and(|it| it.epoch == self.epoch && it.seen.is_in_sync());
        if report.epoch != self.epoch && R::REPORT_NEEDS_EPOCH {
            return;
        }
        if seen.is_rolled_back {
            return self.note_rollback(node, now);
        }
        if self.forced == Some(node) && seen.is_primary {
            self.forced = None;
        }
        if seen.peer_number != Some(peer_id.number) && R::REPORT_NEEDS_PEER_NUMBER {
            return;
        }
        // V10: without a current copy, DRBD's own comparison decides. One host alone may have missed the loss of the connection.
        let is_compared = !peer_is_current && (peer_agrees || !R::COMPARISON_NEEDS_BOTH);
        if seen.is_in_sync() && (is_current || is_compared) && !self.has_rollback() {
            self.copies.iter_mut().for_each(|copy| copy.stale_since = None);
            (self.is_initialized, self.forced) = (true, None);
        } else if is_placed && seen.is_primary && is_current {
            // DRBD continues without its handler in these two cases. V5 keeps them safe; the record only improves placement.
            if peer_is_current && seen.disk == Disk::UpToDate && seen.peer_disk.is_behind() {
                self.keep_only(node, now);
            } else if seen.disk == Disk::Diskless
                && seen.link == Link::Connected
                && seen.peer_disk == Disk::UpToDate
            {
                self.keep_only(peer_id.node, now);
            }
        }
    }

    /// V11. The host of a forced copy has yet to attach it again.
    fn note_rollback(&mut self, node: NodeId, now: Timestamp) {
        let own = self.copies.iter_mut().find(|copy| copy.id.node == node && !copy.is_rolled_back);
        let Some(own) = own.filter(|_| self.forced != Some(node)) else { return };
        (own.is_rolled_back, own.stale_since) = (true, own.stale_since.or(Some(now)));
        (self.moving, self.verifying) = (None, None);
        self.epoch = self.epoch.saturating_add(1);
    }

    /// V8: checks that the copy on `node` may format a volume, or record that it has.
    ///
    /// # Errors
    /// If the volume may hold data, or the request is not from the current placement.
    pub fn may_format<R: Rules>(
        &self,
        node: NodeId,
        is_placed: bool,
        name: &VolumeName,
    ) -> Result<(), Denied> {
        let (own, volume) = self.copy_on(node).zip(self.volume(name)).ok_or(Denied::NoCopy)?;
        if volume.is_formatted && R::FORMATS_ONCE {
            Err(Denied::Formatted)
        } else if !is_placed {
            Err(Denied::NotPlaced)
        } else if own.is_current() {
            Ok(())
        } else {
            Err(Denied::NotCurrent)
        }
    }

    /// V9: checks that the copy on `from` can be replaced now.
    ///
    /// # Errors
    /// If it may be the only one that has all acknowledged writes.
    pub fn may_replace<R: Rules>(&self, from: NodeId) -> Result<(), Denied> {
        let (old, source) = self.copy_on(from).zip(self.peer_of(from)).ok_or(Denied::NoCopy)?;
        if old.is_current() && R::REPLACES_ONLY_STALE {
            Err(Denied::Current)
        } else if self.is_initialized && !source.is_current() {
            Err(Denied::NoSource)
        } else {
            Ok(())
        }
    }

    /// V9: replaces the copy on `from` by a new one, which is not current.
    ///
    /// # Errors
    /// See [`Self::may_replace`].
    pub fn replace<R: Rules>(&mut self, from: NodeId, new: CopyId, now: Timestamp) -> Result<(), Denied> {
        self.may_replace::<R>(from)?;
        for copy in self.copies.iter_mut().filter(|copy| copy.id.node == from) {
            self.retired.push(copy.id);
            *copy = VolumeCopy::new(new, now);
            copy.stale_since.take_if(|_| !R::REPLACEMENT_IS_STALE);
        }
        for volume in &mut self.volumes {
            volume.snapshot.take_if(|snapshot| snapshot.node == from);
        }
        (self.moving, self.verifying, self.verified) = (None, None, None);
        self.epoch = self.epoch.saturating_add(1);
        Ok(())
    }

    /// V10: forgets everything that may have changed since a backup was taken.
    pub fn distrust<R: Rules>(&mut self, now: Timestamp) {
        if self.copies.is_empty() || !R::RECOVERY_DISTRUSTS {
            return;
        }
        for copy in &mut self.copies {
            (copy.stale_since, copy.is_allocated, copy.report) = (Some(now), true, None);
        }
        self.volumes.iter_mut().for_each(|volume| volume.is_formatted = true);
        for snapshot in self.volumes.iter_mut().filter_map(|volume| volume.snapshot.as_mut()) {
            snapshot.restore = snapshot.restore.map(|_| Restore::Unknown);
        }
        (self.is_initialized, self.forced, self.moving, self.verifying) = (true, None, None, None);
        self.epoch = self.epoch.saturating_add(1);
    }
}

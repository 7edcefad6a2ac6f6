//! The replicated record, as the real [`VolumeSet`]. Each distinct value has a number, and each change is computed once.

use std::marker::PhantomData;

use muster_core::id::{NodeId, Revision, VolumeName};
use muster_core::spec::volume::FileSystem;
use muster_core::time::Timestamp;
use muster_core::volume::host::Directive;
use muster_core::volume::report::{CopyReport, Disk, Link, Observation};
use muster_core::volume::rules::Rules;
use muster_core::volume::{CopyId, Denied, Endpoint, Volume, VolumeCopy, VolumeSet};

use super::drbd::HOSTS;
use super::search::FastMap;

/// The epoch of every stored record. Each increment is undone, and makes the epochs that hosts have read obsolete instead.
const EPOCH: u64 = 1;
const NOW: Timestamp = Timestamp(1);
const NODES: [u8; HOSTS] = [0, 1, 2];
/// The host of the replacement.
pub const SPARE: usize = 2;

pub fn node(host: usize) -> NodeId {
    NodeId(NODES[host].into())
}

/// The number of the copy on a host.
pub fn number(host: usize) -> Revision {
    Revision(if host == SPARE { 2 } else { 1 })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RecordId(u16);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Change {
    Report { seen: Observation, has_epoch: bool, is_placed: bool },
    Exclude { is_placed: bool },
    BeginFormat { is_placed: bool },
    FinishFormat { is_placed: bool },
    Replace,
    AddCopy,
    AcceptLoss,
    Recover,
}

/// The new record, and whether its epoch is new.
pub type Changed = Result<(RecordId, bool), Denied>;

pub struct Entry {
    pub set: VolumeSet,
    /// Without the placement.
    pub directives: [Option<Directive>; HOSTS],
}

pub struct Records<R> {
    entries: Vec<Entry>,
    changes: FastMap<(RecordId, usize, Change), Changed>,
    rules: PhantomData<R>,
}

impl<R: Rules> Records<R> {
    /// The record of the new copies.
    pub const FIRST: RecordId = RecordId(0);

    /// The set begins with so many copies.
    pub fn new(count: usize) -> Self {
        let volume = Volume {
            name: VolumeName::new("data").unwrap(),
            file_system: FileSystem::Ext4,
            wanted_bytes: 1,
            agreed_bytes: 1,
            is_formatted: false,
            snapshot: None,
            pending_since: None,
            source: None,
        };
        let copies =
            (0..count).map(|host| VolumeCopy::new(CopyId { node: node(host), number: number(host) }, NOW));
        let mut records = Self { entries: Vec::new(), changes: FastMap::default(), rules: PhantomData };
        records.store(VolumeSet { copies: copies.collect(), ..VolumeSet::new(0, vec![volume]) });
        records
    }

    pub fn get(&self, id: RecordId) -> &Entry {
        &self.entries[usize::from(id.0)]
    }

    pub fn change(&mut self, id: RecordId, host: usize, change: Change) -> Changed {
        if let Some(known) = self.changes.get(&(id, host, change)) {
            return *known;
        }
        let mut set = self.get(id).set.clone();
        let changed = apply::<R>(&mut set, node(host), change).map(|()| {
            let is_new_epoch = set.epoch != EPOCH;
            (self.store(set), is_new_epoch)
        });
        self.changes.insert((id, host, change), changed);
        changed
    }

    /// Drops the parts of reports that no rule reads in this record, so that they do not multiply the states.
    fn store(&mut self, mut set: VolumeSet) -> RecordId {
        if set.current_count() == 2 {
            set.retired.clear();
        }
        let (epoch, is_comparing, is_replacing) =
            (set.epoch, set.current_count() == 0, !set.retired.is_empty());
        for copy in &mut set.copies {
            let is_spare = copy.id.node == node(SPARE);
            copy.is_allocated = true;
            copy.report = copy.report.take().and_then(|report| {
                let disk = Disk::UpToDate;
                let seen = if is_comparing && report.epoch == epoch && report.seen.is_in_sync() {
                    Observation { link: Link::Connected, disk, peer_disk: disk, ..Observation::default() }
                } else if is_replacing && is_spare && report.seen.disk.has_data() {
                    Observation { disk, ..Observation::default() }
                } else {
                    return None;
                };
                Some(CopyReport { epoch: EPOCH, seen, ..CopyReport::default() })
            });
        }
        set.epoch = EPOCH;
        let position = self.entries.iter().position(|entry| entry.set == set).unwrap_or_else(|| {
            let directive = |host| {
                // The key names the peer's host.
                let peer = set.peer_of(node(host)).map(|peer| u8::try_from(peer.id.node.0).unwrap());
                set.directive(
                    node(host),
                    None,
                    peer.map(|peer| Endpoint { address: [0; 4].into(), key: [peer; 32] }),
                )
            };
            self.entries.push(Entry { directives: std::array::from_fn(directive), set });
            self.entries.len() - 1
        });
        RecordId(position.try_into().unwrap())
    }
}

/// Calls the rules as `State::apply` does.
fn apply<R: Rules>(set: &mut VolumeSet, from: NodeId, change: Change) -> Result<(), Denied> {
    let name = set.volumes[0].name.clone();
    match change {
        Change::Report { seen, has_epoch, is_placed } => {
            let report =
                CopyReport { epoch: if has_epoch { EPOCH } else { 0 }, seen, ..CopyReport::default() };
            set.observe::<R>(from, &report, is_placed, NOW);
            set.copies.iter_mut().find(|copy| copy.id.node == from).ok_or(Denied::NoCopy)?.report =
                Some(report);
        }
        Change::Exclude { is_placed } => set.exclude_peer::<R>(from, is_placed, false, NOW)?,
        Change::BeginFormat { is_placed } => set.may_format::<R>(from, is_placed, &name)?,
        Change::FinishFormat { is_placed } => {
            set.may_format::<R>(from, is_placed, &name)?;
            set.volumes[0].is_formatted = true;
        }
        Change::Replace => {
            set.replace::<R>(from, CopyId { node: node(SPARE), number: number(SPARE) }, NOW)?
        }
        Change::AddCopy => {
            let host = usize::try_from(from.0).unwrap();
            set.add_copy::<R>(CopyId { node: from, number: number(host) }, NOW)?;
        }
        Change::AcceptLoss => set.accept_loss::<R>(from, NOW),
        Change::Recover => set.distrust::<R>(NOW),
    }
    Ok(())
}

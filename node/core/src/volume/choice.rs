//! Chooses the hosts of copies.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use super::host::is_complete;
use super::report::Disk;
use super::rules::Sound;
use super::{Move, VolumeCopy, VolumeSet};
use crate::id::{NodeId, ServiceName};
use crate::scheduler::{self, Refused};
use crate::spec::file::Size;
use crate::spec::volume::{DEFAULT_REPLACE_AFTER, FileSystem};
use crate::state::node::Node;
use crate::state::rules::Rules;
use crate::state::{State, labels};
use crate::time::Timestamp;

/// The label whose values the two copies do not share, if possible.
const ZONE: &str = "zone";

/// The copies on one node.
#[derive(Clone, Copy, Default)]
struct Load {
    copies: usize,
    /// The space of those that its pool report does not include yet.
    pending_bytes: u64,
}

/// The order of the nodes for a new copy. The fields are compared from first to last, and the lowest rank is the best.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    lacks_drbd: bool,
    shares_zone: bool,
    weight: Reverse<i64>,
    copies: usize,
    free_bytes: Reverse<u64>,
    node: NodeId,
}

/// Evaluates the nodes for a new copy of one set.
pub(crate) struct Choice<'a> {
    state: &'a State,
    service: &'a ServiceName,
    set: &'a VolumeSet,
    loads: BTreeMap<NodeId, Load>,
    is_guarded: bool,
    /// V18: whether the copy may be local.
    accepts_directories: bool,
}

impl<'a> Choice<'a> {
    pub(crate) fn new(state: &'a State, service: &'a ServiceName, set: &'a VolumeSet) -> Self {
        let mut loads = BTreeMap::<NodeId, Load>::new();
        for set in state.volumes.sets.values() {
            for copy in &set.copies {
                let load = loads.entry(copy.id.node).or_default();
                load.copies += 1;
                if !copy.is_allocated {
                    load.pending_bytes += set.bytes();
                }
            }
        }

        let is_guarded =
            state.services.get(service).is_some_and(|declared| state.guards_secrets(&declared.spec));
        let mut choice = Self { state, service, set, loads, is_guarded, accepts_directories: false };
        choice.accepts_directories = set.copies.is_empty() && choice.allows_single_copy();
        choice
    }

    /// Why a node cannot take a copy, whatever its pool.
    pub(crate) fn unfit(&self, node: &Node) -> Option<&'static str> {
        let spec = self.state.services.get(self.service).map(|service| &service.spec);
        if !self.state.session_of(node.id).is_some_and(|session| session.is_responsive()) {
            Some("is not responding")
        } else if node.cordoned || node.maintenance || node.drain.is_some() {
            Some("is cordoned, drained or in maintenance")
        } else if node.role == crate::command::Role::Witness {
            Some("is a witness")
        } else if spec.is_some_and(|spec| !labels::suits(node, &node.all_labels(), self.is_guarded, spec)) {
            Some("does not satisfy placement.require")
        } else {
            None
        }
    }

    /// Why the service could never fail over to a node.
    fn refusal(&self, node: &Node) -> Option<Refused> {
        if !self.state.has_rules(Rules::V0_4) {
            return None;
        }
        scheduler::host_objection(self.state, self.service, node)
    }

    /// Why a node cannot take a copy.
    pub(crate) fn objection(&self, node: &Node) -> Option<String> {
        if let Some(why) = self.unfit(node) {
            return Some(why.to_owned());
        }
        if let Some(refused) = self.refusal(node) {
            return Some(refused.to_string());
        }

        let Some(pool) = self.state.volumes.pools.get(&node.id) else {
            return Some("has not reported its volume pool yet".to_owned());
        };
        if pool.lacks_drbd && self.accepts_directories {
            return None;
        }

        let free = self.free_bytes(node.id);
        let needed = self.set.bytes();
        let needs_xfs = self.set.volumes.iter().any(|volume| volume.file_system == FileSystem::Xfs);

        if let Some(error) = &pool.error {
            Some(format!("cannot {} volumes: {error}", if pool.lacks_drbd { "replicate" } else { "store" }))
        } else if pool.endpoint.is_none() {
            Some("has no address for the replication of volumes".to_owned())
        } else if needs_xfs && !pool.has_xfs {
            Some("has no mkfs.xfs; install xfsprogs".to_owned())
        } else if free < needed {
            // The message shows whole MiB.
            let free = Size(free >> 20 << 20);
            let needed = Size(needed);
            Some(format!("has {free} free in the pool {}, but the volumes need {needed}", pool.location))
        } else {
            None
        }
    }

    /// Why a node cannot take the copy beside the one on `partner`. DRBD replicates sectors, so their sizes must be equal.
    pub(crate) fn mismatch(&self, node: NodeId, partner: NodeId) -> Option<String> {
        let own = self.state.volumes.pools.get(&node)?.sector_bytes;
        let other = self.state.volumes.pools.get(&partner)?.sector_bytes;
        let is_unknown = own == 0 || other == 0;
        if is_unknown || own == other {
            return None;
        }

        let partner = self.state.name_of(partner);
        Some(format!(
            "has a pool with sectors of {own} bytes, but the pool on {partner} has sectors of {other} bytes"
        ))
    }

    fn free_bytes(&self, node: NodeId) -> u64 {
        let free = self.state.volumes.pools.get(&node).map_or(0, |pool| pool.free_bytes);
        free.saturating_sub(self.loads.get(&node).map_or(0, |load| load.pending_bytes))
    }

    /// Whether a node that may be the best one has yet to report its pool, or the paths that the service needs.
    pub(crate) fn awaits_reports(&self) -> bool {
        self.state.nodes.values().filter(|node| self.unfit(node).is_none()).any(|node| {
            !self.state.volumes.pools.contains_key(&node.id)
                || self.refusal(node) == Some(Refused::NotChecked)
        })
    }

    /// The best node beside the copy on `partner`, other than `excluded`.
    pub(crate) fn best(&self, partner: NodeId, excluded: Option<NodeId>) -> Option<NodeId> {
        let fits = |node: NodeId| {
            node != partner && Some(node) != excluded && self.mismatch(node, partner).is_none()
        };
        self.ranked(Some(partner)).into_iter().find(|node| fits(*node))
    }

    /// The nodes that can take a copy, the best one first.
    pub(crate) fn ranked(&self, partner: Option<NodeId>) -> Vec<NodeId> {
        let partner = partner.and_then(|partner| self.state.nodes.get(&partner));
        let partner_zone = partner.and_then(|partner| partner.all_labels().get(ZONE).cloned());
        let preferences =
            self.state.services.get(self.service).map_or(&[][..], |service| &service.spec.placement.prefer);

        let rank = |node: &&Node| {
            let labels = node.all_labels();
            let matched =
                preferences.iter().filter(|preference| preference.label.holds(node.name.as_str(), &labels));
            Rank {
                lacks_drbd: self.state.lacks_drbd(node.id),
                shares_zone: partner_zone.is_some() && labels.get(ZONE) == partner_zone.as_ref(),
                weight: Reverse(matched.map(|preference| i64::from(preference.weight)).sum()),
                copies: self.loads.get(&node.id).map_or(0, |load| load.copies),
                free_bytes: Reverse(self.free_bytes(node.id)),
                node: node.id,
            }
        };

        let mut nodes: Vec<&Node> =
            self.state.nodes.values().filter(|node| self.objection(node).is_none()).collect();
        nodes.sort_by_cached_key(rank);
        nodes.into_iter().map(|node| node.id).collect()
    }

    /// The nodes that the service's constraints admit, including those that are lost, cordoned or without a pool.
    pub(crate) fn admitted(&self) -> impl Iterator<Item = &'a Node> + use<'a, '_> {
        let spec = self.state.services.get(self.service).map(|service| &service.spec);
        self.state.nodes.values().filter(move |node| {
            node.role != crate::command::Role::Witness
                && spec.is_none_or(|spec| labels::suits(node, &node.all_labels(), self.is_guarded, spec))
        })
    }

    /// V16, V18: whether new volumes begin with one copy, because fewer than two hosts have DRBD. They wait for a second host that
    /// only has a fault.
    pub(crate) fn allows_single_copy(&self) -> bool {
        let state = self.state;
        if !state.has_rules(Rules::V0_6) || state.needs_both_copies(self.service) {
            return false;
        }
        let admitted: Vec<NodeId> = self.admitted().map(|node| node.id).collect();
        if !admitted.iter().any(|node| state.lacks_drbd(*node)) {
            return admitted.len() == 1;
        }
        // A host that has never reported is assumed to be like the others.
        let pools = admitted.iter().filter_map(|node| state.volumes.pools.get(node));
        pools.filter(|pool| !pool.lacks_drbd).count() < 2
    }

    /// The hosts of the first copies. The first has the data to import.
    pub(crate) fn first_hosts(&self) -> Option<Vec<NodeId>> {
        if self.awaits_reports() {
            return None;
        }

        // V10: without an import, no empty volume is created while a pool may hold the data.
        let source = self.state.import_node(self.service);
        if source.is_none() && self.state.unrecorded_data(self.service).is_some() {
            return None;
        }

        let nodes = self.ranked(None);
        let may_be_first = |node: NodeId| source.is_none_or(|source| source == node);
        if self.allows_single_copy() {
            let only = nodes.into_iter().find(|node| may_be_first(*node))?;
            return Some(vec![only]);
        }

        let has_partner =
            |first: NodeId| nodes.iter().any(|node| *node != first && self.mismatch(*node, first).is_none());
        let first = nodes.iter().copied().find(|node| may_be_first(*node) && has_partner(*node))?;
        let second = self.best(first, None)?;
        Some(vec![first, second])
    }
}

impl State {
    /// The node that has the data of a service's pending imports.
    #[must_use]
    pub fn import_node(&self, service: &ServiceName) -> Option<NodeId> {
        self.volumes.imports.iter().find(|(id, _)| id.service == *service).map(|(_, import)| import.node)
    }

    /// V16: the host that gets a second copy of a service's volumes now.
    pub(crate) fn due_second_copy(&self, service: &ServiceName, set: &VolumeSet) -> Option<NodeId> {
        let source = set.single_copy().filter(|_| !set.is_local)?;
        let is_used = self.services.get(service).is_some_and(|declared| !declared.spec.volumes.is_empty());
        if !is_used || self.pause.is_some() || self.is_held() {
            return None;
        }

        // A copy that an operator has forced is not complete by itself until it has been promoted (V5).
        let report = self.fresh_report(source)?;
        if !source.is_current() || !is_complete::<Sound>(false, &report.seen) {
            return None;
        }
        Choice::new(self, service, set).best(source.id.node, None)
    }

    /// The automatic replacement that is due for a service's volumes: that of a stale copy whose host has left, or has been lost
    /// or had a failed disk for `replace_after`. A copy that was rolled back is replaced at once, on its own host if possible.
    #[must_use]
    pub fn due_replacement(&self, service: &ServiceName, now: Timestamp) -> Option<Move> {
        if self.pause.is_some() || self.is_held() {
            return None;
        }
        let set = self.volumes.sets.get(service)?;

        // A set outlives its service, and the declaration of its volumes.
        let replace_after = match self.services.get(service) {
            Some(declared) if !declared.spec.volumes.is_empty() => declared.spec.replace_after,
            _ => DEFAULT_REPLACE_AFTER,
        };
        let old = set.copies.iter().find(|copy| self.is_due_for_replacement(copy, replace_after, now))?;

        let from = old.id.node;
        if set.may_replace::<Sound>(from).is_err()
            || !self.has_source(set, from)
            || self.volume_placement(service).is_some_and(|placement| placement.node == from)
            || self.import_node(service) == Some(from)
            || set.restoring_node() == Some(from)
        {
            return None;
        }

        let to = self.host_of_replacement(service, set, old)?;
        Some(Move { from, to })
    }

    fn is_due_for_replacement(&self, copy: &VolumeCopy, replace_after: Duration, now: Timestamp) -> bool {
        // V9: only a stale copy is replaced.
        let Some(stale_since) = copy.stale_since else { return false };
        // A host that has left the cluster does not return.
        let Some(node) = self.nodes.get(&copy.id.node) else { return true };
        if node.maintenance {
            return false;
        }

        if let Some(lost) = node.lost {
            return now >= lost.since.max(stale_since).plus(replace_after);
        }
        if copy.is_rolled_back {
            return true;
        }

        let has_failed = self.fresh_report(copy).is_some_and(|report| {
            report.seen.disk == Disk::Diskless
                || (report.error.is_some() && report.seen.disk == Disk::Unknown)
        });
        has_failed && now >= stale_since.plus(replace_after)
    }

    /// The host of the copy that replaces `old` automatically.
    fn host_of_replacement(
        &self,
        service: &ServiceName,
        set: &VolumeSet,
        old: &VolumeCopy,
    ) -> Option<NodeId> {
        let from = old.id.node;
        let partner = set.peer_of(from)?.id.node;
        let choice = Choice::new(self, service, set);
        let same_host_fits = self.nodes.get(&from).is_some_and(|node| choice.objection(node).is_none())
            && choice.mismatch(from, partner).is_none();

        if same_host_fits && old.is_rolled_back {
            return Some(from);
        }
        if let Some(other) = choice.best(partner, Some(from)) {
            return Some(other);
        }

        // A host that has lost the files of its copy can store a new one. A disk that has failed would fail again.
        let has_lost_files = old.is_allocated
            && self.fresh_report(old).is_some_and(|report| set.has_lost_files(report))
            && self.has_rules(Rules::V0_4);
        (same_host_fits && has_lost_files).then_some(from)
    }
}

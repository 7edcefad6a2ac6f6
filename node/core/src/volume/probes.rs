//! The meaning of the hosts' probes for the volumes of a service.

use super::VolumeSet;
use crate::id::{NodeId, ServiceName};
use crate::probe::{Outcome, Probe, kind};
use crate::state::State;
use crate::state::rules::Rules;
use crate::state::slot::Phase;

/// The probes that both hosts must have passed for redundancy. A full file system does not count, because it is full on both.
const NEEDED: [&str; 2] = [kind::WRITE, kind::DRBD];

impl State {
    /// The kind and the cause of a failed probe that leaves the volumes without redundancy.
    #[must_use]
    pub fn failed_copy_probe(&self, service: &ServiceName, node: NodeId) -> Option<(&'static str, &str)> {
        NEEDED.into_iter().find_map(|kind| {
            let cause = self.probe(node, &Probe::of(kind, service))?.failure()?;
            Some((kind, cause))
        })
    }

    /// Whether the hosts of both copies have recently passed their probes.
    #[must_use]
    pub fn has_passed_copy_probes(&self, service: &ServiceName, set: &VolumeSet) -> bool {
        let has_passed = |node, kind| self.probe(node, &Probe::of(kind, service)) == Some(&Outcome::Passed);
        set.copies.iter().all(|copy| NEEDED.into_iter().all(|kind| has_passed(copy.id.node, kind)))
    }

    /// Whether the primary on `node` may detach its disk, so that the service fails over as after a disk failure.
    #[must_use]
    pub fn may_give_up_disk(&self, service: &ServiceName, node: NodeId) -> bool {
        let Some(set) = self.volumes.sets.get(service) else { return false };
        let is_placed = self
            .volume_placement(service)
            .is_some_and(|placement| placement.node == node && placement.phase == Phase::Active);

        let can_take_over = |peer: NodeId| {
            let is_open = self
                .nodes
                .get(&peer)
                .is_some_and(|host| !host.cordoned && !host.maintenance && host.drain.is_none());
            // The copies are connected, so a failed probe of new connections must not keep the service on a broken disk.
            is_open && self.failed_probes(peer, service).all(|(probe, _)| probe.kind == kind::DRBD)
        };

        self.has_rules(Rules::V0_4)
            && is_placed
            && !self.is_held()
            && self.pause.is_none()
            && self.nodes.get(&node).is_some_and(|host| !host.maintenance)
            && set.moving.is_none()
            && self.missing_redundancy(set).is_none()
            && set.peer_of(node).is_some_and(|peer| can_take_over(peer.id.node))
    }
}

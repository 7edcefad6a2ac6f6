//! Binds the instances of pinned services to their nodes, and moves them at an operator's request.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Applied, Effect};
use crate::event::{Event, EventKind};
use crate::id::{NodeId, ServiceName, SlotId};
use crate::refusal::Refusal;
use crate::scheduler::carriers;
use crate::spec::ServiceSpec;
use crate::state::State;
use crate::state::pinning::Pinning;

impl State {
    /// A running service is pinned where it is, so each instance must have one node of its own.
    pub(super) fn check_can_be_pinned(&self, spec: &ServiceSpec) -> Result<(), Refusal> {
        if !spec.pinned || self.is_pinned(&spec.name) {
            return Ok(());
        }
        let mut taken = BTreeSet::new();
        for (id, slot) in self.slots_of(&spec.name) {
            let why = if carriers(slot).count() > 1 || slot.requested_node.is_some() {
                format!("pinned: instance {id} is being moved or replaced; wait until it is on one node only")
            } else if let Some(node) = carriers(slot).find(|node| !taken.insert(*node)) {
                format!(
                    "pinned: {} has more than one instance; move {id} to another node first",
                    self.name_of(node)
                )
            } else {
                continue;
            };
            return Err(Refusal::InvalidService { service: spec.name.clone(), why });
        }
        Ok(())
    }

    /// Brings the pinning of a service in line with its changed spec.
    pub(super) fn follow_pinned_spec(&mut self, name: &ServiceName) {
        if !self.is_pinned(name) {
            return self.edit_pinning(name, |pinning| *pinning = Pinning::default());
        }
        let placed = self.slots_of(name).filter_map(|(id, slot)| Some((id.index, slot.current()?.node)));
        let placed: Vec<_> = placed.collect();
        self.edit_pinning(name, |pinning| {
            if pinning.nodes.is_empty() {
                pinning.nodes.extend(placed.into_iter().map(|(index, node)| (index, Some(node))));
            }
        });
    }

    /// Why a pinned instance cannot be placed on a node. Its previous placement must have stopped, unless that node is lost.
    pub(super) fn pinning_objection(&self, slot: &SlotId, node: NodeId) -> Option<&'static str> {
        let held = self.slots.get(slot).map_or(&[][..], |entry| &entry.placements);
        if held
            .iter()
            .any(|p| p.node == node || (p.session.is_some() && Some(p.node) == self.node_with_data(slot)))
        {
            Some("the slot is occupied")
        } else if !self.is_pinned_or_moving_to(slot, node) {
            Some("the instance's data is on another node")
        } else {
            self.other_member_on(slot, node).map(|_| "the node holds the data of another instance")
        }
    }

    /// Binds an instance to the node on which it has been placed, if its service is pinned. A predecessor on a lost node is
    /// revoked, so that it stops when that node returns.
    pub(super) fn pin_instance(&mut self, slot: &SlotId, node: NodeId, events: &mut Vec<Event>) {
        if !self.is_pinned(&slot.service) {
            return;
        }
        let placements = self.slots.get(slot).into_iter().flat_map(|entry| &entry.placements);
        for generation in placements.filter(|p| p.node != node).map(|p| p.generation).collect::<Vec<_>>() {
            let revoked =
                self.revoke(slot, generation, None, "an operator has moved it to another node", events);
            debug_assert!(revoked.is_ok(), "it is lost or already revoked, so min_ready does not protect it");
        }
        self.edit_pinning(&slot.service, |pinning| {
            let others = std::mem::take(&mut pinning.nodes).into_iter();
            pinning.nodes = others.filter(|(_, own)| *own != Some(node)).collect();
            pinning.nodes.insert(slot.index, Some(node));
        });
    }

    /// Notes that the host of a node is gone with its data. Its pinned and bound instances wait for an operator's move.
    pub(super) fn unpin_from(&mut self, node: NodeId) {
        self.forget_data_on(node);
        let pinned = self.services.iter().filter(|(_, service)| service.spec.pinned);
        for name in pinned.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.edit_pinning(&name, |pinning| {
                let nodes = std::mem::take(&mut pinning.nodes).into_iter();
                pinning.nodes = nodes.map(|(index, own)| (index, own.filter(|own| *own != node))).collect();
            });
        }
    }

    /// Changes a service's pinning and notes when it is complete. The service is written only if something differs.
    pub(super) fn edit_pinning(&mut self, name: &ServiceName, edit: impl FnOnce(&mut Pinning)) {
        let Some(service) = self.services.get(name) else { return };
        let mut pinning = service.pinning.clone();
        edit(&mut pinning);
        let is_complete = self.pinned_indexes(name).all(|index| pinning.node_of(index).is_some());
        pinning.is_formed |= service.spec.pinned && is_complete;
        if pinning != service.pinning
            && let Some(service) = self.services.get_mut(name)
        {
            Arc::make_mut(service).pinning = pinning;
        }
    }

    /// Records the target of a move. The scheduler stops the instance first, and its new placement changes its node. A move to
    /// the instance's own node cancels an earlier one.
    pub(super) fn move_pinned(
        &mut self,
        slot: &SlotId,
        to: Option<NodeId>,
        events: &mut Vec<Event>,
    ) -> Applied {
        if !self.pinned_indexes(&slot.service).contains(&slot.index) {
            return Err(Refusal::NoSuchInstance(slot.clone()));
        }
        let refused = |why: &str| Refusal::InvalidSetting {
            object: "move",
            why: format!("instance {slot} is pinned, {why}"),
        };
        let to = self.existing_node(to.ok_or_else(|| refused("so it needs a target; name a node"))?)?.id;
        let requested = Some(to).filter(|to| self.node_with_data(slot) != Some(*to));
        let mut entry = self.slots.get(slot).cloned().unwrap_or_default();
        if entry.requested_node == requested {
            return Ok(Effect::NONE);
        }
        if !self.wants(slot) {
            return Err(refused("and its service is stopped; start the service first"));
        }
        entry.requested_node = requested;
        if entry.is_blank() {
            self.slots.remove(slot);
        } else {
            self.slots.insert(slot.clone(), entry);
        }
        let verb = if requested.is_some() { "move without its data to" } else { "stay on" };
        let message = format!("instance {slot} was requested to {verb} {}", self.name_of(to));
        let event = self.service_event(EventKind::MoveRequested, &slot.service, message);
        events.push(Event { instance: Some(slot.clone()), ..event });
        Ok(Effect::TOPOLOGY)
    }
}

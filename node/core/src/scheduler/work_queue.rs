//! Selects the slots that a plan must examine: those with a pending, possible or running action. Every other slot holds one
//! instance that runs as declared and matters only when nodes are compared, or its service waits for another service or for
//! an eligible node, which no plan changes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::plan_context::PlanContext;
use crate::id::{NodeId, SlotId};
use crate::state::service::Service;
use crate::state::slot::{InstanceState, Phase, Placement, Slot};

#[derive(Clone, Default)]
pub(super) struct WorkQueue {
    /// The slots that are wanted but have no placement, highest priority first.
    vacant: Vec<(Reverse<u32>, SlotId)>,
    /// The occupied slots that need attention, and all slots that a plan has changed.
    pub(super) held: BTreeSet<SlotId>,
}

impl WorkQueue {
    pub(super) fn of(context: &PlanContext<'_>) -> Self {
        let mut work_queue = Self::default();
        let draining = context.state.nodes.values().filter(|node| node.drain.is_some());
        let draining: BTreeSet<NodeId> = draining.map(|node| node.id).collect();
        // Many services have the same requirements.
        let mut suited = BTreeMap::new();
        // Services and slots are both sorted by service name.
        let mut slots = context.state.slots.iter().peekable();
        for (name, service) in &context.state.services {
            while let Some((orphan, _)) = slots.next_if(|(id, _)| id.service < *name) {
                work_queue.held.insert(orphan.clone());
            }
            let before = work_queue.vacant.len();
            let mut vacant = |index| {
                let slot = SlotId { service: name.clone(), index };
                work_queue.vacant.push((Reverse(service.spec.priority), slot));
            };
            let mut wanted = context.wanted(service).peekable();
            while let Some((id, slot)) = slots.next_if(|(id, _)| id.service == *name) {
                while let Some(index) = wanted.next_if(|index| *index < id.index) {
                    vacant(index);
                }
                let is_wanted = wanted.next_if(|index| *index == id.index).is_some();
                if slot.placements.is_empty() {
                    if is_wanted {
                        vacant(id.index);
                    }
                } else if !is_wanted || !is_at_rest(service, slot, &draining) {
                    work_queue.held.insert(id.clone());
                }
            }
            wanted.for_each(vacant);
            let required = service.spec.placement.require.as_slice();
            let mut is_suited = || *suited.entry(required).or_insert_with(|| context.has_open_node(required));
            let mut has_node = || is_suited() || context.state.drain_exemptions(name).next().is_some();
            if work_queue.vacant.len() > before && (context.waits(service) || !has_node()) {
                work_queue.vacant.truncate(before);
            }
        }
        work_queue.held.extend(slots.map(|(orphan, _)| orphan.clone()));
        work_queue.vacant.sort_by_key(|(priority, _)| *priority);
        work_queue
    }

    pub(super) fn retain_vacant(&mut self, stays: impl Fn(&SlotId) -> bool) {
        self.vacant.retain(|(_, slot)| stays(slot));
    }

    /// The vacant slots, highest priority first.
    pub(super) fn vacant(&self) -> impl Iterator<Item = &SlotId> {
        self.vacant.iter().map(|(_, slot)| slot)
    }

    /// The held slots, and with `with_vacant` also the vacant ones, highest priority first.
    pub(super) fn by_importance(&self, context: &PlanContext<'_>, with_vacant: bool) -> Vec<SlotId> {
        let priority =
            |slot: &SlotId| context.state.services.get(&slot.service).map_or(0, |s| s.spec.priority);
        let vacant = self.vacant.iter().filter(|_| with_vacant).map(|(priority, slot)| (*priority, slot));
        let held = self.held.iter().map(|slot| (Reverse(priority(slot)), slot));
        let mut all: Vec<_> = vacant.chain(held).collect();
        all.sort();
        all.dedup();
        all.into_iter().map(|(_, slot)| slot.clone()).collect()
    }
}

/// Whether a wanted slot needs no action, unless another node is better.
pub(super) fn is_at_rest(service: &Service, slot: &Slot, draining: &BTreeSet<NodeId>) -> bool {
    let [only] = slot.placements.as_slice() else { return false };
    matches!(only.phase, Phase::Active)
        && only.session.is_some()
        && slot.requested_node.is_none()
        && !draining.contains(&only.node)
        && !service.is_outdated(only)
        && (is_up(only) || !service.spec.depends_on_host())
}

/// Whether an instance has passed its start, and so has found its host requirements.
pub(super) fn is_up(placement: &Placement) -> bool {
    !matches!(placement.observed.state, InstanceState::Placed | InstanceState::Starting)
}

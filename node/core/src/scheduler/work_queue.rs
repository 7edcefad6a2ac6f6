//! Selects the slots that a plan must examine: those with a pending, possible or running action. Every other slot holds one
//! instance that runs as declared and matters only when nodes are compared, or its service waits for another service or for
//! an eligible node, which no plan changes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::plan_context::PlanContext;
use crate::id::{NodeId, ServiceName, SlotId};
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
        let state = &context.state;
        let draining: BTreeSet<NodeId> =
            state.nodes.values().filter(|node| node.drain.is_some()).map(|node| node.id).collect();
        // Whether an open node meets a list of requirements. Many services have the same ones.
        let mut has_open_node = BTreeMap::new();
        let mut work_queue = Self::default();

        // Services and slots are both sorted by service name, so one walk through each pairs them.
        let mut slots = state.slots.iter().peekable();
        for (name, service) in &state.services {
            while let Some((orphan, _)) = slots.next_if(|(id, _)| id.service < *name) {
                work_queue.held.insert(orphan.clone());
            }

            // The wanted indices and the service's slots are both sorted too.
            let vacant_before = work_queue.vacant.len();
            let mut wanted = context.wanted(service).peekable();
            while let Some((id, slot)) = slots.next_if(|(id, _)| id.service == *name) {
                while let Some(index) = wanted.next_if(|index| *index < id.index) {
                    work_queue.add_vacant(name, service, index);
                }
                let is_wanted = wanted.next_if(|index| *index == id.index).is_some();
                if slot.placements.is_empty() {
                    if is_wanted {
                        work_queue.add_vacant(name, service, id.index);
                    }
                } else if !is_wanted || !is_at_rest(service, slot, &draining) {
                    work_queue.held.insert(id.clone());
                }
            }
            for index in wanted {
                work_queue.add_vacant(name, service, index);
            }

            // No plan can place the vacant slots of a service that waits for another service or for an eligible node.
            let required = service.spec.placement.require.as_slice();
            let mut has_node = || {
                *has_open_node.entry(required).or_insert_with(|| context.has_open_node(required))
                    || state.drain_exemptions(name).next().is_some()
            };
            if work_queue.vacant.len() > vacant_before && (context.waits(service) || !has_node()) {
                work_queue.vacant.truncate(vacant_before);
            }
        }

        work_queue.held.extend(slots.map(|(orphan, _)| orphan.clone()));
        work_queue.vacant.sort_by_key(|(priority, _)| *priority);
        work_queue
    }

    fn add_vacant(&mut self, name: &ServiceName, service: &Service, index: u64) {
        let slot = SlotId { service: name.clone(), index };
        self.vacant.push((Reverse(service.spec.priority), slot));
    }

    pub(super) fn clear_vacant(&mut self) {
        self.vacant.clear();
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
        let priority = |slot: &SlotId| {
            context.state.services.get(&slot.service).map_or(0, |service| service.spec.priority)
        };
        let vacant = if with_vacant { self.vacant.as_slice() } else { &[] };
        let vacant = vacant.iter().map(|(priority, slot)| (*priority, slot));
        let held = self.held.iter().map(|slot| (Reverse(priority(slot)), slot));

        // A vacant slot that the plan has changed is in both lists.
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

//! What a plan has to look at: the slots with which something is to be done, may have to be done, or is under way. Each other
//! slot holds one instance that runs as declared, so that only who compares nodes needs to look at it; or its service waits
//! for one that does not run, or for a node that suits it, which no plan changes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::desk::Desk;
use crate::id::{NodeId, SlotId};
use crate::state::service::Service;
use crate::state::slot::{InstanceState, Phase, Placement, Slot};

#[derive(Clone, Default)]
pub(super) struct Agenda {
    /// Those that hold nothing and should, the most important first.
    vacant: Vec<(Reverse<u32>, SlotId)>,
    /// Those that hold something, and all of which a plan has made something.
    pub(super) held: BTreeSet<SlotId>,
}

impl Agenda {
    pub(super) fn of(desk: &Desk<'_>) -> Self {
        let mut agenda = Self::default();
        let draining = desk.state.nodes.values().filter(|node| node.drain.is_some());
        let draining: BTreeSet<NodeId> = draining.map(|node| node.id).collect();
        // Many require the same.
        let mut suited = BTreeMap::new();
        // Services and slots are both in the order of the services' names.
        let mut slots = desk.state.slots.iter().peekable();
        for (name, service) in &desk.state.services {
            while let Some((orphan, _)) = slots.next_if(|(id, _)| id.service < *name) {
                agenda.held.insert(orphan.clone());
            }
            let before = agenda.vacant.len();
            let mut vacant = |index| {
                let slot = SlotId { service: name.clone(), index };
                agenda.vacant.push((Reverse(service.spec.priority), slot));
            };
            let mut wanted = desk.wanted(service).peekable();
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
                    agenda.held.insert(id.clone());
                }
            }
            wanted.for_each(vacant);
            let required = service.spec.placement.require.as_slice();
            let mut is_suited = || *suited.entry(required).or_insert_with(|| desk.has_open_node(required));
            if agenda.vacant.len() > before && (desk.waits(service) || !is_suited()) {
                agenda.vacant.truncate(before);
            }
        }
        agenda.held.extend(slots.map(|(orphan, _)| orphan.clone()));
        agenda.vacant.sort_by_key(|(priority, _)| *priority);
        agenda
    }

    pub(super) fn retain_vacant(&mut self, stays: impl Fn(&SlotId) -> bool) {
        self.vacant.retain(|(_, slot)| stays(slot));
    }

    /// Those that hold nothing, the most important first.
    pub(super) fn vacant(&self) -> impl Iterator<Item = &SlotId> {
        self.vacant.iter().map(|(_, slot)| slot)
    }

    /// All of them, or those that hold something only, the most important first.
    pub(super) fn by_importance(&self, desk: &Desk<'_>, with_vacant: bool) -> Vec<SlotId> {
        let priority = |slot: &SlotId| desk.state.services.get(&slot.service).map_or(0, |s| s.spec.priority);
        let vacant = self.vacant.iter().filter(|_| with_vacant).map(|(priority, slot)| (*priority, slot));
        let held = self.held.iter().map(|slot| (Reverse(priority(slot)), slot));
        let mut all: Vec<_> = vacant.chain(held).collect();
        all.sort();
        all.dedup();
        all.into_iter().map(|(_, slot)| slot.clone()).collect()
    }
}

/// Whether nothing is to be done with a wanted slot as long as no other node is better.
fn is_at_rest(service: &Service, slot: &Slot, draining: &BTreeSet<NodeId>) -> bool {
    let [only] = slot.placements.as_slice() else { return false };
    matches!(only.phase, Phase::Active)
        && only.session.is_some()
        && slot.wish.is_none()
        && !draining.contains(&only.node)
        && !service.is_outdated(only)
        && (is_up(only) || !service.spec.depends_on_host())
}

/// Whether an instance found what it needs of its host.
pub(super) fn is_up(placement: &Placement) -> bool {
    !matches!(placement.observed.state, InstanceState::Placed | InstanceState::Starting)
}

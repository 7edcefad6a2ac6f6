//! Counts a service's instances on each node. Placing many instances queries the counts each time, so those of the most
//! recently queried service are cached and updated incrementally.

use std::cell::RefCell;

use super::occupancy::{Occupancy, home};
use crate::id::{ServiceName, SlotId};
use crate::state::State;
use crate::state::slot::Slot;

#[derive(Default)]
pub(super) struct Residents(RefCell<Option<Counted>>);

struct Counted {
    service: ServiceName,
    /// The counts, by node index.
    on: Vec<u32>,
}

impl Residents {
    /// The number of other instances of a slot's service on each node, by node index.
    pub(super) fn besides(&self, state: &State, occupancy: &Occupancy, slot: &SlotId) -> Vec<u32> {
        let mut cache = self.0.borrow_mut();
        let counted = match &mut *cache {
            Some(counted) if counted.service == slot.service => counted,
            stale => stale.insert(Counted::of(state, occupancy, &slot.service)),
        };

        let mut besides = counted.on.clone();
        let own = state.slots.get(slot).and_then(|entry| place(occupancy, entry));
        if let Some(here) = own.and_then(|at| besides.get_mut(at)) {
            *here = here.saturating_sub(1);
        }
        besides
    }

    /// Updates the counts after a change to a slot.
    pub(super) fn changed(&self, occupancy: &Occupancy, slot: &SlotId, before: &Slot, after: &Slot) {
        if let Some(known) = self.0.borrow_mut().as_mut().filter(|known| known.service == slot.service) {
            known.count(place(occupancy, before), false);
            known.count(place(occupancy, after), true);
        }
    }
}

impl Counted {
    fn of(state: &State, occupancy: &Occupancy, service: &ServiceName) -> Self {
        let mut counted = Self { service: service.clone(), on: vec![0; occupancy.len()] };
        for (_, entry) in state.slots_of(service) {
            counted.count(place(occupancy, entry), true);
        }
        counted
    }

    fn count(&mut self, at: Option<usize>, add: bool) {
        if let Some(here) = at.and_then(|at| self.on.get_mut(at)) {
            *here = if add { here.saturating_add(1) } else { here.saturating_sub(1) };
        }
    }
}

/// The index of the node on which an instance runs or is going to run.
fn place(occupancy: &Occupancy, slot: &Slot) -> Option<usize> {
    occupancy.position(slot.current().and_then(home)?)
}

//! Finds instances that violate their placement constraints because labels, capacities or specs changed after they were placed.
//! The next plan moves those that another node can take; the others stay and are reported.

use std::fmt;

use super::fit::Fit;
use super::occupancy::Occupancy;
use super::refused::Refused;
use crate::id::{NodeName, SlotId};
use crate::state::State;
use crate::state::slot::Phase;

/// An instance that violates a placement constraint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Misplaced {
    pub slot: SlotId,
    /// The instance's current node.
    pub node: NodeName,
    /// The violated constraint.
    pub why: Refused,
}

impl fmt::Display for Misplaced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}: {}", self.slot, self.node, self.why)
    }
}

/// All misplaced instances, in slot order.
#[must_use]
pub fn misplaced(state: &State) -> Vec<Misplaced> {
    let occupancy = Occupancy::of(state, state.nodes.values(), |_| true);
    let mut found = Vec::new();

    for (service, id, slot) in state.slots_with_services() {
        let Some(service) = service else { continue };
        let Some(placement) = slot.current() else { continue };
        // The run of a job is never moved.
        if placement.phase != Phase::Active || !state.wants(id) || state.job(&id.service).is_some() {
            continue;
        }

        let Some(node) = state.nodes.get(&placement.node) else { continue };
        let Some(site) = occupancy.site(state, node) else { continue };
        let fit = Fit::of(state, &occupancy, service, Some(slot), None);
        if let Some(why) = fit.violated_constraint(&site) {
            found.push(Misplaced { slot: id.clone(), node: node.name.clone(), why });
        }
    }
    found
}

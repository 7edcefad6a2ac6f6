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
    let judged = state.slots_with_services().filter_map(|(service, id, slot)| {
        let placement = slot.current().filter(|p| matches!(p.phase, Phase::Active))?;
        let node = state
            .nodes
            .get(&placement.node)
            .filter(|_| state.wants(id) && state.job(&id.service).is_none())?;
        let fit = Fit::of(state, &occupancy, service?, Some(slot), None);
        let why = fit.violated_constraint(&occupancy.site(state, node)?)?;
        Some(Misplaced { slot: id.clone(), node: node.name.clone(), why })
    });
    judged.collect()
}

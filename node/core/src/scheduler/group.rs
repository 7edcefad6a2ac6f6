//! Affinity groups: services linked by `with`, directly or transitively, run on one node. The first one placed determines the
//! node, and the others follow.

use std::collections::{BTreeMap, BTreeSet};

use super::occupancy::home;
use super::plan_context::PlanContext;
use crate::id::{NodeId, ServiceName};
use crate::state::State;

/// The other services of its group.
pub(super) fn partners(state: &State, service: &ServiceName) -> BTreeSet<ServiceName> {
    let named =
        |name: &ServiceName| state.services.get(name).map_or(&[][..], |service| &service.spec.placement.with);
    // Usually the services that it names have no `with` of their own.
    if named(service).iter().all(|next| named(next).is_empty()) {
        return BTreeSet::new();
    }

    // Find the services that are reachable through `with`, and record the reverse of each link.
    let mut named_by: BTreeMap<&ServiceName, Vec<&ServiceName>> = BTreeMap::new();
    let mut seen = BTreeSet::from([service]);
    let mut open = vec![service];
    while let Some(name) = open.pop() {
        let Some(declared) = state.services.get(name) else { continue };
        for next in &declared.spec.placement.with {
            named_by.entry(next).or_default().push(name);
            if seen.insert(next) {
                open.push(next);
            }
        }
    }

    // Of the reachable services, keep those from which this one is reachable.
    let mut group = BTreeSet::new();
    let mut open = vec![service];
    while let Some(name) = open.pop() {
        for before in named_by.get(name).into_iter().flatten() {
            if *before != service && group.insert((*before).clone()) {
                open.push(before);
            }
        }
    }
    group
}

/// Whether a service depends on another, directly or transitively: through `with`, or through `after` if that service is not
/// running yet.
pub(super) fn needs(context: &PlanContext<'_>, service: &ServiceName, other: &ServiceName) -> bool {
    let mut seen = BTreeSet::from([service]);
    let mut open = vec![service];
    while let Some(name) = open.pop() {
        let Some(declared) = context.state.services.get(name) else { continue };
        let placement = &declared.spec.placement;
        let missing = placement.after.iter().filter(|name| !context.is_running(name));
        for next in placement.with.iter().chain(missing) {
            if next == other {
                return true;
            }
            if seen.insert(next) {
                open.push(next);
            }
        }
    }
    false
}

/// A service and all services that it names in `with` and `after`, directly or transitively.
pub(crate) fn named_by<'a>(state: &'a State, service: &'a ServiceName) -> BTreeSet<&'a ServiceName> {
    let mut seen = BTreeSet::from([service]);
    let mut open = vec![service];
    while let Some(name) = open.pop() {
        let Some(declared) = state.services.get(name) else { continue };
        let placement = &declared.spec.placement;
        for next in placement.with.iter().chain(&placement.after) {
            if seen.insert(next) {
                open.push(next);
            }
        }
    }
    seen
}

/// The nodes on which the group belongs; `None` if no member is placed, except on the node being left. If the group is scattered,
/// the first member decides, so that the group converges.
pub(super) fn leading_homes(
    state: &State,
    group: &BTreeSet<ServiceName>,
    left: Option<NodeId>,
) -> Option<BTreeSet<NodeId>> {
    let elsewhere =
        |name| homes(state, name).filter(|node| Some(*node) != left).collect::<BTreeSet<NodeId>>();
    let placed = group.iter().map(elsewhere).filter(|homes| !homes.is_empty());

    // Each further member narrows the choice, unless it shares no node with the earlier ones.
    placed.reduce(|led_to, homes| {
        let both: BTreeSet<NodeId> = led_to.intersection(&homes).copied().collect();
        if both.is_empty() { led_to } else { both }
    })
}

/// Where a service runs or is going to run.
fn homes<'a>(state: &'a State, service: &'a ServiceName) -> impl Iterator<Item = NodeId> + 'a {
    state.slots_of(service).flat_map(|(_, slot)| slot.placements.iter().filter_map(home))
}

//! Preemption: stops lower-priority instances for a higher-priority one that no node can take.
//!
//! The node with the lowest-priority victims is reserved until the instance is placed, and accepts no lower-priority instance
//! meanwhile. Each plan chooses the same node again, because victims that were already stopped add no further cost.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::backoff::REMEMBERED;
use super::fit::Fit;
use super::moves::ask;
use super::occupancy::{Occupancy, Site, carriers, home, is_carried_by};
use super::place::is_interchangeable;
use super::placement_query::{PlacementQuery, Purpose};
use super::plan_context::PlanContext;
use super::refused::Refused;
use crate::id::{Generation, NodeId, ServiceName, SlotId};
use crate::reason::Reason;
use crate::state::slot::{Phase, Placement, Slot};

/// The candidates for preemption on each node: gathered once for all vacant slots of a pass.
#[derive(Default)]
pub(super) struct Victims {
    /// Without those that others name in `with` or `after`, and without instances of promotable or pinned services.
    by_node: BTreeMap<NodeId, Vec<Victim>>,
    least_priority: Option<u32>,
    /// The nodes that an instance is leaving. Its capacity will be free soon, regardless of its priority.
    leaving: BTreeSet<NodeId>,
    /// Set only to find out whether `min_ready` prevents a preemption.
    ignores_min_ready: bool,
}

#[derive(Clone)]
struct Victim {
    priority: u32,
    slot: SlotId,
    /// The placement to stop on this node; `None` if the instance is leaving or has not arrived yet.
    runs: Option<Generation>,
}

impl Victims {
    pub(super) fn of(context: &PlanContext<'_>) -> Self {
        let state = &context.state;
        let named: BTreeSet<&ServiceName> = state
            .services
            .values()
            .filter(|service| service.wanted)
            .flat_map(|service| service.spec.placement.with.iter().chain(&service.spec.placement.after))
            .collect();

        let mut victims = Self::default();
        for (id, slot) in &state.slots {
            // The preempting instance may depend on a named service or belong to its group. An instance of a promotable or pinned
            // service could run nowhere else, and commits or elections may depend on it.
            if named.contains(&id.service)
                || state.stays_with_data(&id.service)
                || state.home_of(id).is_some()
            {
                continue;
            }
            let priority = state.services.get(&id.service).map_or(0, |service| service.spec.priority);
            victims.add(id, slot, priority);
        }

        for on_node in victims.by_node.values_mut() {
            on_node.sort_by(|a, b| (a.priority, &a.slot).cmp(&(b.priority, &b.slot)));
        }
        victims
    }

    /// Records a slot as a victim on each node that has or will have one of its placements.
    fn add(&mut self, id: &SlotId, slot: &Slot, priority: u32) {
        for node in carriers(slot) {
            let runs = match slot.placements.iter().find(|placement| placement.node == node) {
                Some(here) if here.phase == Phase::Active => Some(here.generation),
                _ => None,
            };
            self.by_node.entry(node).or_default().push(Victim { priority, slot: id.clone(), runs });
        }

        for placement in &slot.placements {
            if placement.session.is_some()
                && placement.is_revoking()
                && home(placement) != Some(placement.node)
            {
                self.leaving.insert(placement.node);
            }
        }

        if !slot.placements.is_empty() && self.least_priority.is_none_or(|least| priority < least) {
            self.least_priority = Some(priority);
        }
    }
}

/// A node that can take the instance once these victims have stopped.
struct Offer {
    node: NodeId,
    leaves: Vec<Victim>,
}

impl Offer {
    /// Orders offers by the highest priority that they stop, then by the number of instances that they stop, then by node.
    fn cost(&self) -> (Option<u32>, usize, NodeId) {
        let stopped = || self.leaves.iter().filter(|victim| victim.runs.is_some());
        (stopped().map(|victim| victim.priority).max(), stopped().count(), self.node)
    }
}

/// Reserves the nodes on which a preemption is under way, so that no other instance is reported to fit there.
pub(super) fn reserve_capacity(context: &mut PlanContext<'_>) {
    let mut victims = None;
    // The service of the previous slot, if its other interchangeable slots would have the same result.
    let mut evaluated = None;

    let vacant: Vec<SlotId> = context.work_queue.vacant().cloned().collect();
    for slot in vacant {
        let Some(service) = context.service(&slot.service) else { continue };
        let is_alike = is_interchangeable(context, &service, &slot);
        if is_alike && evaluated.as_ref() == Some(&slot.service) {
            continue;
        }

        if ask(context, &slot, Purpose::Place).is_none()
            && let Some(offer) = best_offer(context, &mut victims, &slot)
        {
            context.keep(offer.node, service.spec.priority, &slot);
        }
        evaluated = if is_alike { Some(slot.service) } else { None };
    }
}

/// Reserves a node for the vacant slot and stops the victims on it. `victims` is computed on first use.
pub(super) fn preempt_for(context: &mut PlanContext<'_>, victims: &mut Option<Victims>, slot: &SlotId) {
    let Some(offer) = best_offer(context, victims, slot) else { return };
    let Some(priority) = context.service(&slot.service).map(|service| service.spec.priority) else { return };
    context.keep(offer.node, priority, slot);
    if context.no_preemption {
        return;
    }

    // A plan cannot revoke its own placements, so it is computed again with this reservation made first.
    let mut generations = offer.leaves.iter().filter_map(|victim| victim.runs);
    if generations.any(|generation| context.is_planned(generation)) {
        context.kept_too_late.entry(offer.node).or_insert_with(|| (priority, slot.clone()));
    }

    for victim in &offer.leaves {
        if let Some(generation) = victim.runs {
            let why = format!("preempted by {slot}, which has a higher priority");
            context.revoke(&victim.slot, generation, &why);
        }
    }
}

/// Explains why nothing is preempted for a vacant slot, if `min_ready` is the reason.
pub(super) fn why_no_preemption(context: &PlanContext<'_>, slot: &SlotId) -> Option<String> {
    let priority = context.service(&slot.service)?.spec.priority;
    let mut services = context.state.services.values();
    if !services.any(|service| service.spec.min_ready.is_some() && service.spec.priority < priority) {
        return None;
    }

    // `min_ready` is the reason if there is an offer only without it.
    let mut victims = None;
    if best_offer(context, &mut victims, slot).is_some() {
        return None;
    }
    victims.as_mut()?.ignores_min_ready = true;
    let Offer { node, leaves } = best_offer(context, &mut victims, slot)?;

    let all: Vec<&Victim> = leaves.iter().collect();
    leaves.iter().find_map(|victim| {
        let why = min_ready_obstacle(context, node, victim, &all)?;
        Some(format!("it cannot preempt {} on {} ({why})", victim.slot, context.name(node)))
    })
}

/// The reason why `min_ready` forbids stopping a victim together with `others`.
fn min_ready_obstacle(
    context: &PlanContext<'_>,
    node: NodeId,
    victim: &Victim,
    others: &[&Victim],
) -> Option<Reason> {
    let stops = |id: &SlotId, placement: &Placement| {
        placement.node == node && (*id == victim.slot || others.iter().any(|other| other.slot == *id))
    };
    context.state.min_ready_obstacle_to(&victim.slot.service, stops, context.now)
}

fn best_offer(context: &PlanContext<'_>, victims: &mut Option<Victims>, slot: &SlotId) -> Option<Offer> {
    let query = PlacementQuery::new(context, slot, Purpose::Place)?;
    // A slot that waits for another service or for a pending node needs no capacity yet.
    if !query.missing.is_empty() || query.pending.is_some() {
        return None;
    }

    let priority = query.spec().priority;
    let victims = &*victims.get_or_insert_with(|| Victims::of(context));
    let can_stop_some = victims.least_priority.is_some_and(|least| least < priority);
    if !can_stop_some && victims.leaving.is_empty() {
        return None;
    }

    context
        .sites(context.everywhere())
        .filter(|site| can_stop_some || victims.leaving.contains(&site.node.id))
        .filter(|site| could_preemption_help(&query, site))
        .filter_map(|site| offer(context, slot, site.node.id, victims, priority))
        .min_by_key(Offer::cost)
}

/// Whether nothing but other instances keeps the instance from running on a node.
fn could_preemption_help(query: &PlacementQuery<'_>, site: &Site<'_>) -> bool {
    // On a node where it failed recently it would fail again, each time preempting other instances.
    let mut failures = query.fit.entry.iter().flat_map(|entry| &entry.failures);
    if failures
        .any(|failure| failure.node == site.node.id && query.context.now.since(failure.at) < REMEMBERED)
    {
        return false;
    }

    query
        .refusals(site)
        .all(|why| matches!(why, Refused::Room { .. } | Refused::Port { .. } | Refused::Apart(_)))
}

/// The smallest set of lowest-priority victims whose removal lets the instance fit.
fn offer(
    context: &PlanContext<'_>,
    slot: &SlotId,
    node: NodeId,
    victims: &Victims,
    priority: u32,
) -> Option<Offer> {
    let state = &context.state;
    let record = context.node(node)?;
    let here = victims.by_node.get(&node)?;
    let mut occupancy = context.occupancy.only(node);
    let fits = |occupancy: &Occupancy| {
        let Some(fit) = Fit::new(state, occupancy, slot, None) else { return false };
        occupancy.site(state, record).is_some_and(|site| fit.objection(&site).is_none())
    };

    // Instances that are already leaving will be gone soon, regardless of their priority.
    let (leaving, staying): (Vec<&Victim>, Vec<&Victim>) =
        here.iter().partition(|victim| victim.runs.is_none() && is_leaving(context, &victim.slot, node));
    for victim in leaving {
        occupancy.charge_in(state, &victim.slot, false);
    }

    // The victims are sorted, so those with the lowest priority are removed first.
    let mut removed: Vec<&Victim> = Vec::new();
    for victim in staying.into_iter().filter(|victim| victim.priority < priority) {
        if fits(&occupancy) {
            break;
        }
        if !victims.ignores_min_ready && min_ready_obstacle(context, node, victim, &removed).is_some() {
            continue;
        }
        occupancy.charge_in(state, &victim.slot, false);
        removed.push(victim);
    }
    if !fits(&occupancy) {
        return None;
    }

    // Spare the lower-priority instances whose removal turns out to be unnecessary.
    removed.sort_by_key(|victim| Reverse(victim.priority));
    let mut leaves = Vec::new();
    for victim in removed {
        occupancy.charge_in(state, &victim.slot, true);
        if !fits(&occupancy) {
            occupancy.charge_in(state, &victim.slot, false);
            leaves.push(victim.clone());
        }
    }
    Some(Offer { node, leaves })
}

fn is_leaving(context: &PlanContext<'_>, slot: &SlotId, node: NodeId) -> bool {
    let Some(entry) = context.slot(slot) else { return false };
    is_carried_by(entry, node) && entry.placements.iter().all(|placement| home(placement) != Some(node))
}

//! Preemption: stops lower-priority instances for a higher-priority one that no node can take.
//!
//! The node with the lowest-priority victims is reserved until the instance is placed, and accepts no lower-priority instance
//! meanwhile. Each plan chooses the same node again, because victims that were already stopped add no further cost.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::backoff::REMEMBERED;
use super::fit::Fit;
use super::moves::ask;
use super::occupancy::{Occupancy, home, is_carried_by};
use super::place::is_interchangeable;
use super::placement_query::{PlacementQuery, Purpose};
use super::plan_context::PlanContext;
use super::refused::Refused;
use crate::id::{Generation, NodeId, ServiceName, SlotId};
use crate::state::slot::{Phase, Placement};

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
        let mut victims = Self::default();
        let declared = context.state.services.values().filter(|service| service.wanted);
        let relations = declared.map(|service| &service.spec.placement);
        let named: BTreeSet<&ServiceName> = relations.flat_map(|p| p.with.iter().chain(&p.after)).collect();
        // The preempting instance may depend on a named service or belong to its group. An instance of a promotable or pinned
        // service could run nowhere else, and commits or elections may depend on it.
        let may_stop =
            |id: &SlotId| !named.contains(&id.service) && !context.state.stays_with_data(&id.service);
        for (id, slot) in context.state.slots.iter().filter(|(id, _)| may_stop(id)) {
            let priority = context.state.services.get(&id.service).map_or(0, |s| s.spec.priority);
            let nodes = slot.placements.iter().flat_map(|p| [Some(p.node), home(p)]).flatten();
            for node in nodes.collect::<BTreeSet<_>>() {
                let here = slot.placements.iter().find(|p| p.node == node);
                let runs = here.filter(|p| matches!(p.phase, Phase::Active)).map(|p| p.generation);
                victims.by_node.entry(node).or_default().push(Victim { priority, slot: id.clone(), runs });
            }
            let left = slot.placements.iter().filter(|p| p.session.is_some() && p.is_revoking());
            victims.leaving.extend(left.filter(|p| home(p) != Some(p.node)).map(|p| p.node));
            if !slot.placements.is_empty() {
                victims.least_priority =
                    Some(victims.least_priority.map_or(priority, |least| least.min(priority)));
            }
        }
        for victims in victims.by_node.values_mut() {
            victims.sort_by(|a, b| (a.priority, &a.slot).cmp(&(b.priority, &b.slot)));
        }
        victims
    }
}

/// A node that can take the instance once these victims have stopped.
struct Offer {
    node: NodeId,
    leaves: Vec<Victim>,
}

/// Reserves the nodes on which a preemption is under way, so that no other instance is reported to fit there.
pub(super) fn reserve_capacity(context: &mut PlanContext<'_>) {
    let mut victims = None;
    let mut last = None;
    for slot in context.work_queue.vacant().cloned().collect::<Vec<_>>() {
        let Some(service) = context.service(&slot.service) else { continue };
        let is_alike = is_interchangeable(context, &service, &slot);
        if is_alike && last.as_ref() == Some(&slot.service) {
            continue;
        }
        if ask(context, &slot, Purpose::Place).is_none()
            && let Some(offer) = best_offer(context, &mut victims, &slot)
        {
            context.keep(offer.node, service.spec.priority, &slot);
        }
        last = Some(slot.service).filter(|_| is_alike);
    }
}

/// Reserves a node for the vacant slot and stops the victims on it. `victims` is computed on first use.
pub(super) fn preempt_for(context: &mut PlanContext<'_>, victims: &mut Option<Victims>, slot: &SlotId) {
    let Some(offer) = best_offer(context, victims, slot) else { return };
    let Some(priority) = context.service(&slot.service).map(|s| s.spec.priority) else { return };
    context.keep(offer.node, priority, slot);
    if context.no_preemption {
        return;
    }
    if offer.leaves.iter().filter_map(|victim| victim.runs).any(|generation| context.is_planned(generation)) {
        context.kept_too_late.entry(offer.node).or_insert_with(|| (priority, slot.clone()));
    }
    for victim in &offer.leaves {
        if let Some(generation) = victim.runs {
            context.revoke(
                &victim.slot,
                generation,
                &format!("preempted by {slot}, which has a higher priority"),
            );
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
) -> Option<String> {
    let stops = |id: &SlotId, p: &Placement| {
        p.node == node && (*id == victim.slot || others.iter().any(|other| other.slot == *id))
    };
    context.state.min_ready_obstacle_to(&victim.slot.service, stops, context.now)
}

fn best_offer(context: &PlanContext<'_>, victims: &mut Option<Victims>, slot: &SlotId) -> Option<Offer> {
    // A slot that waits for another service or for a pending node needs no capacity yet.
    let query = PlacementQuery::new(context, slot, Purpose::Place)
        .filter(|q| q.missing.is_empty() && q.pending.is_none())?;
    let priority = query.spec().priority;
    let victims = victims.get_or_insert_with(|| Victims::of(context));
    let can_stop_some = victims.least_priority.is_some_and(|least| least < priority);
    if !can_stop_some && victims.leaving.is_empty() {
        return None;
    }
    let offers = context.sites(context.everywhere()).filter_map(|site| {
        let node = site.node;
        if !can_stop_some && !victims.leaving.contains(&node.id) {
            return None;
        }
        let is_in_the_way =
            |why: Refused| matches!(why, Refused::Room { .. } | Refused::Port { .. } | Refused::Apart(_));
        // On a node where it failed recently it would fail again, each time preempting other instances.
        let failures = query.fit.entry.iter().flat_map(|entry| &entry.failures);
        let mut here = failures.filter(|failure| failure.node == node.id);
        if here.any(|failure| context.now.since(failure.at) < REMEMBERED) {
            return None;
        }
        if !query.refusals(&site).all(is_in_the_way) {
            return None;
        }
        offer(context, slot, node.id, victims, priority)
    });
    offers.min_by_key(|offer| {
        let stopped = || offer.leaves.iter().filter(|victim| victim.runs.is_some());
        (stopped().map(|victim| victim.priority).max(), stopped().count(), offer.node)
    })
}

/// The smallest set of lowest-priority victims whose removal lets the instance fit.
fn offer(
    context: &PlanContext<'_>,
    slot: &SlotId,
    node: NodeId,
    victims: &Victims,
    priority: u32,
) -> Option<Offer> {
    let record = context.node(node)?;
    let here = victims.by_node.get(&node)?;
    let mut occupancy = context.occupancy.only(node);
    let fits = |occupancy: &Occupancy| {
        let fit = Fit::new(&context.state, occupancy, slot, None);
        let site = occupancy.site(&context.state, record);
        fit.zip(site).is_some_and(|(fit, site)| fit.objection(&site).is_none())
    };
    let charge = |occupancy: &mut Occupancy, victim: &Victim, add: bool| {
        if let Some(entry) = context.slot(&victim.slot) {
            occupancy.charge(context.state.services.get(&victim.slot.service), &victim.slot, entry, add);
        }
    };
    // Instances that are already leaving will be gone soon, regardless of their priority.
    let (leaving, staying): (Vec<&Victim>, Vec<&Victim>) =
        here.iter().partition(|t| t.runs.is_none() && is_leaving(context, &t.slot, node));
    leaving.iter().for_each(|victim| charge(&mut occupancy, victim, false));
    let mut gone: Vec<&Victim> = Vec::new();
    for victim in staying.into_iter().filter(|victim| victim.priority < priority) {
        if fits(&occupancy) {
            break;
        }
        if !victims.ignores_min_ready && min_ready_obstacle(context, node, victim, &gone).is_some() {
            continue;
        }
        charge(&mut occupancy, victim, false);
        gone.push(victim);
    }
    if !fits(&occupancy) {
        return None;
    }
    // Spare the lower-priority instances whose removal turns out to be unnecessary.
    gone.sort_by_key(|victim| Reverse(victim.priority));
    let mut leaves = Vec::new();
    for victim in gone {
        charge(&mut occupancy, victim, true);
        if !fits(&occupancy) {
            charge(&mut occupancy, victim, false);
            leaves.push(victim.clone());
        }
    }
    Some(Offer { node, leaves })
}

fn is_leaving(context: &PlanContext<'_>, slot: &SlotId, node: NodeId) -> bool {
    context.slot(slot).is_some_and(|entry| {
        is_carried_by(entry, node) && entry.placements.iter().all(|p| home(p) != Some(node))
    })
}

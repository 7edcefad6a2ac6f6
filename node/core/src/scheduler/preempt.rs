//! Less important instances make room for a more important one that no node can take.
//!
//! The node on which that ends the least important ones is kept for it until it is there: nothing less important may
//! come meanwhile. Each plan finds the same node again, since what was stopped there for it costs no more.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::backoff::REMEMBERED;
use super::desk::Desk;
use super::fit::Fit;
use super::moves::ask;
use super::occupancy::{Occupancy, home, is_carried_by};
use super::place::is_like_others;
use super::question::{Purpose, Question};
use super::refused::Refused;
use crate::id::{Generation, NodeId, ServiceName, SlotId};
use crate::state::slot::Phase;

/// What is on each node: gathered once for all vacant slots of a pass.
#[derive(Default)]
pub(super) struct Tenants {
    /// Without those that others name in `with` or `after`.
    by_node: BTreeMap<NodeId, Vec<Tenant>>,
    least_priority: Option<u32>,
    /// Where something is on its way out: its room is free soon, however important it is.
    leaving: BTreeSet<NodeId>,
}

#[derive(Clone)]
struct Tenant {
    priority: u32,
    slot: SlotId,
    /// What has to be stopped here; none if it leaves, or only wants to come.
    runs: Option<Generation>,
}

impl Tenants {
    pub(super) fn of(desk: &Desk<'_>) -> Self {
        let mut tenants = Self::default();
        let declared = desk.state.services.values().filter(|service| service.wanted);
        let relations = declared.map(|service| &service.spec.placement);
        let named: BTreeSet<&ServiceName> = relations.flat_map(|p| p.with.iter().chain(&p.after)).collect();
        // What needs the room may be one of those that need these, or belong with them.
        for (id, slot) in desk.state.slots.iter().filter(|(id, _)| !named.contains(&id.service)) {
            let priority = desk.state.services.get(&id.service).map_or(0, |s| s.spec.priority);
            let nodes = slot.placements.iter().flat_map(|p| [Some(p.node), home(p)]).flatten();
            for node in nodes.collect::<BTreeSet<_>>() {
                let here = slot.placements.iter().find(|p| p.node == node);
                let runs = here.filter(|p| matches!(p.phase, Phase::Active)).map(|p| p.generation);
                tenants.by_node.entry(node).or_default().push(Tenant { priority, slot: id.clone(), runs });
            }
            let left = slot.placements.iter().filter(|p| p.session.is_some() && p.is_revoking());
            tenants.leaving.extend(left.filter(|p| home(p) != Some(p.node)).map(|p| p.node));
            if !slot.placements.is_empty() {
                tenants.least_priority =
                    Some(tenants.least_priority.map_or(priority, |least| least.min(priority)));
            }
        }
        for tenants in tenants.by_node.values_mut() {
            tenants.sort_by(|a, b| (a.priority, &a.slot).cmp(&(b.priority, &b.slot)));
        }
        tenants
    }
}

/// A node that can take the instance once these are gone.
struct Offer {
    node: NodeId,
    leaves: Vec<Tenant>,
}

/// Looks for whom room is being made, so that nobody is told that he could go there.
pub(super) fn keep_rooms(desk: &mut Desk<'_>) {
    let mut tenants = None;
    let mut last = None;
    for slot in desk.agenda.vacant().cloned().collect::<Vec<_>>() {
        let Some(service) = desk.service(&slot.service) else { continue };
        let is_alike = is_like_others(desk, &service, &slot);
        if is_alike && last.as_ref() == Some(&slot.service) {
            continue;
        }
        if ask(desk, &slot, Purpose::Place).is_none()
            && let Some(offer) = best_offer(desk, &mut tenants, &slot)
        {
            desk.keep(offer.node, service.spec.priority, &slot);
        }
        last = Some(slot.service).filter(|_| is_alike);
    }
}

/// Keeps a node for the vacant slot, and stops what is in its way there. `tenants`: gathered once they are needed.
pub(super) fn make_room(desk: &mut Desk<'_>, tenants: &mut Option<Tenants>, slot: &SlotId) {
    let Some(offer) = best_offer(desk, tenants, slot) else { return };
    let Some(priority) = desk.service(&slot.service).map(|s| s.spec.priority) else { return };
    desk.keep(offer.node, priority, slot);
    if desk.stops_nobody {
        return;
    }
    for tenant in &offer.leaves {
        if let Some(generation) = tenant.runs {
            desk.revoke(
                &tenant.slot,
                generation,
                &format!("preempted by {slot}, which has a higher priority"),
            );
        }
    }
}

fn best_offer(desk: &Desk<'_>, tenants: &mut Option<Tenants>, slot: &SlotId) -> Option<Offer> {
    // What waits for another service needs no room yet, nor does a slot that waits for a pending node.
    let question =
        Question::new(desk, slot, Purpose::Place).filter(|q| q.missing.is_empty() && q.pending.is_none())?;
    let priority = question.spec().priority;
    let tenants = tenants.get_or_insert_with(|| Tenants::of(desk));
    let can_stop_some = tenants.least_priority.is_some_and(|least| least < priority);
    if !can_stop_some && tenants.leaving.is_empty() {
        return None;
    }
    let offers = desk.sites(desk.everywhere()).filter_map(|site| {
        let node = site.node;
        if !can_stop_some && !tenants.leaving.contains(&node.id) {
            return None;
        }
        let is_in_the_way =
            |why: Refused| matches!(why, Refused::Room { .. } | Refused::Port { .. } | Refused::Apart(_));
        // Where it failed lately it would fail again, each time at the cost of what runs there.
        let failures = question.fit.entry.iter().flat_map(|entry| &entry.failures);
        let mut here = failures.filter(|failure| failure.node == node.id);
        if here.any(|failure| desk.now.since(failure.at) < REMEMBERED) {
            return None;
        }
        if !question.refusals(&site).all(is_in_the_way) {
            return None;
        }
        offer(desk, slot, node.id, tenants.by_node.get(&node.id)?, priority)
    });
    offers.min_by_key(|offer| {
        let stopped = || offer.leaves.iter().filter(|tenant| tenant.runs.is_some());
        (stopped().map(|tenant| tenant.priority).max(), stopped().count(), offer.node)
    })
}

/// The fewest of the least important tenants without which the instance fits.
fn offer(desk: &Desk<'_>, slot: &SlotId, node: NodeId, tenants: &[Tenant], priority: u32) -> Option<Offer> {
    let record = desk.node(node)?;
    let mut occupancy = desk.occupancy.only(node);
    let fits = |occupancy: &Occupancy| {
        let fit = Fit::new(&desk.state, occupancy, slot, None);
        let site = occupancy.site(&desk.state, record);
        fit.zip(site).is_some_and(|(fit, site)| fit.objection(&site).is_none())
    };
    let charge = |occupancy: &mut Occupancy, tenant: &Tenant, add: bool| {
        if let Some(entry) = desk.slot(&tenant.slot) {
            occupancy.charge(desk.state.services.get(&tenant.slot.service), &tenant.slot, entry, add);
        }
    };
    // What leaves anyway is gone soon, however important it is.
    let (leaving, staying): (Vec<&Tenant>, Vec<&Tenant>) =
        tenants.iter().partition(|t| t.runs.is_none() && is_leaving(desk, &t.slot, node));
    leaving.iter().for_each(|tenant| charge(&mut occupancy, tenant, false));
    let mut gone: Vec<&Tenant> = Vec::new();
    for tenant in staying.into_iter().filter(|tenant| tenant.priority < priority) {
        if fits(&occupancy) {
            break;
        }
        charge(&mut occupancy, tenant, false);
        gone.push(tenant);
    }
    if !fits(&occupancy) {
        return None;
    }
    // Not each that was less important was in the way.
    gone.sort_by_key(|tenant| Reverse(tenant.priority));
    let mut leaves = Vec::new();
    for tenant in gone {
        charge(&mut occupancy, tenant, true);
        if !fits(&occupancy) {
            charge(&mut occupancy, tenant, false);
            leaves.push(tenant.clone());
        }
    }
    Some(Offer { node, leaves })
}

fn is_leaving(desk: &Desk<'_>, slot: &SlotId, node: NodeId) -> bool {
    desk.slot(slot).is_some_and(|entry| {
        is_carried_by(entry, node) && entry.placements.iter().all(|p| home(p) != Some(node))
    })
}

//! The extra instance of an update. A host runs one placement of a slot at a time, so a service with automatic ports starts its new
//! version in the first unused slot. That instance takes the load while the others restart in place, and is stopped afterwards.
//! A worker with long tasks does the same if no other host is free.

use super::moves::has_probed;
use super::placement_query::{PlacementQuery, Purpose};
use super::plan_context::PlanContext;
use super::rollout::{healthy_since, is_under_way};
use crate::id::SlotId;
use crate::plan::ActionKind;
use crate::spec::Mode;
use crate::state::service::Service;
use crate::state::slot::{Phase, Placement};

/// Starts the extra instance if there is none, and returns whether restarts must wait for it. They do not if no node can take it.
pub(super) fn is_awaited(context: &mut PlanContext<'_>, service: &Service) -> bool {
    let Mode::Replicated { count } = service.spec.mode else { return false };
    if !context.state.may_add_extra_instance(&service.spec) {
        return false;
    }

    // An extra instance, or another one that still occupies the first unused slot.
    let slot = SlotId { service: service.spec.name.clone(), index: count.into() };
    let present = context.state.slots_of(&slot.service).find_map(|(id, entry)| {
        let counts = |placement: &&Placement| {
            placement.session.is_some() && (*id == slot || service.is_extra(id, placement))
        };
        entry.placements.iter().rfind(counts).cloned()
    });

    match present {
        None => start(context, service, &slot),
        // It has to stop first, which it cannot during maintenance.
        Some(other) if other.is_revoking() || !other.is_extra => context.allows_changes(other.node),
        Some(extra) => {
            !service.is_outdated(&extra)
                && healthy_since(service, &extra).is_none_or(|since| since > context.now)
        }
    }
}

/// Returns whether it was started, or can be once a node has reported.
fn start(context: &mut PlanContext<'_>, service: &Service, slot: &SlotId) -> bool {
    // It would run the previous version.
    if context.state.fallback_for(service, slot).is_some() {
        return true;
    }

    let Some(query) = PlacementQuery::new(context, slot, Purpose::Place) else { return false };
    let Some(choice) = query.choose() else {
        return query.sites().any(|site| query.refusals(&site).all(|refusal| refusal.is_pending()));
    };
    drop(query);
    if !has_probed(context, choice.target.node, service) {
        return true;
    }

    let reason = format!("an extra instance for the duration of the update; {}", choice.why);
    context.step(slot, ActionKind::Assign(choice.target), reason)
}

/// Whether this placement of an unwanted slot is an extra instance that the update still needs.
pub(super) fn is_needed(context: &PlanContext<'_>, id: &SlotId, placement: &Placement) -> bool {
    if !placement.is_extra || placement.phase != Phase::Active || context.is_draining(placement.node) {
        return false;
    }
    let Some(service) = context.service(&id.service) else { return false };
    let is_outdated = service.is_outdated(placement);
    if is_outdated && !placement.is_running() {
        return false;
    }

    // After a rollback, an outdated extra instance may be the only one that serves.
    let awaits_restart = |other: &Placement| {
        other.session.is_some() && service.is_outdated(other) && !(is_outdated && other.is_running())
    };
    context.wanted_slots(&service).iter().any(|slot| {
        let current = context.slot(slot).and_then(|entry| entry.current());
        is_under_way(context, &service, slot) || current.is_some_and(awaits_restart)
    })
}

/// The number of extra instances with the current version. They count as canaries.
pub(super) fn updated(context: &PlanContext<'_>, service: &Service) -> usize {
    if !context.state.allows_extra_instance(&service.spec) {
        return 0;
    }

    let slots = context.state.slots_of(&service.spec.name);
    let extras =
        slots.filter_map(|(id, slot)| slot.current().filter(|current| service.is_extra(id, current)));
    extras.filter(|extra| extra.phase == Phase::Active && !service.is_outdated(extra)).count()
}

//! Assigns vacant slots to nodes.

use std::sync::Arc;

use super::moves::ask;
use super::placement_query::Purpose;
use super::plan_context::PlanContext;
use super::preempt::preempt_for;
use crate::id::SlotId;
use crate::plan::ActionKind;
use crate::spec::{Enforcement, Mode, ServiceSpec};
use crate::state::service::Service;
use crate::state::slot::{Phase, Placement, Slot};

/// The number of unplaceable kinds of service that are remembered. In a full cluster thousands of slots wait, and most are alike.
const REFUSED_KEPT: usize = 16;

/// Places all vacant slots, highest priority first.
pub(super) fn place_vacant(context: &mut PlanContext<'_>) {
    place_each(context, |_| true);
}

/// Places only the vacant slots of exclusive services, as a failover requires.
pub(super) fn place_vacant_exclusive(context: &mut PlanContext<'_>) {
    place_each(context, |service| service.spec.mode.is_exclusive());
}

fn place_each(context: &mut PlanContext<'_>, is_selected: impl Fn(&Service) -> bool) {
    context.forget_kept();
    let mut victims = None;
    // The services that could not be placed since the last step, newest first.
    let mut refused = Vec::<Arc<Service>>::new();

    for slot in context.work_queue.by_importance(context, true) {
        let Some(service) = context.service(&slot.service) else { continue };
        if !is_selected(&service) {
            continue;
        }

        let is_alike = is_interchangeable(context, &service, &slot);
        if is_alike && refused.iter().any(|other| has_same_constraints(context, &other.spec, &service.spec)) {
            continue;
        }
        let Some(trigger) = trigger(context, &slot) else { continue };
        if !context.state.wants(&slot) {
            continue;
        }

        let steps_before = context.steps();
        if let Some(choice) = ask(context, &slot, Purpose::Place) {
            context.step(&slot, ActionKind::Assign(choice.target), format!("{trigger}{}", choice.why));
        } else {
            preempt_for(context, &mut victims, &slot);
            if is_alike {
                refused.truncate(REFUSED_KEPT - 1);
                refused.insert(0, service);
            }
        }

        // A step changes the state on which the refusals were based.
        if context.steps() > steps_before {
            refused.clear();
        }
    }
}

/// Whether an instance of `spec` cannot be placed, given that an earlier instance of `refused` could not.
fn has_same_constraints(context: &PlanContext<'_>, refused: &ServiceSpec, spec: &ServiceSpec) -> bool {
    if refused.name == spec.name {
        return true;
    }

    let is_enforced_alike = |host| refused.is_enforced_by(host) == spec.is_enforced_by(host);
    let has_same_demands = refused.resources == spec.resources
        && refused.ports == spec.ports
        && refused.placement == spec.placement
        && refused.fence == spec.fence
        && is_enforced_alike(Enforcement::Kernel)
        && is_enforced_alike(Enforcement::User);
    if !has_same_demands {
        return false;
    }

    // The result carries over only if no refusal depended on the identity of the service.
    refused.placement.with.is_empty()
        && refused.placement.max_per_node.is_none()
        && context.occupancy.apart(&refused.name).next().is_none()
        && !refused.depends_on_host()
        && !refused.uses_volumes()
        && !context.keeps_any()
        && !context.state.guards_secrets(refused)
}

/// Whether a vacant slot is interchangeable with the other such slots of its service, apart from its index.
pub(super) fn is_interchangeable(context: &PlanContext<'_>, service: &Service, slot: &SlotId) -> bool {
    let is_blank = |entry: &Slot| {
        entry.placements.is_empty() && entry.failures.is_empty() && entry.requested_node.is_none()
    };
    !matches!(service.spec.mode, Mode::Everywhere | Mode::Promotable(_))
        && !service.spec.pinned
        && !context.state.data.services.contains_key(&context.state.data_owner(slot).service)
        && context.state.data.deletions.is_empty()
        && !context.state.data_backups.jobs.contains_key(&slot.service)
        && !context.state.fencing.holds.contains_key(slot)
        && context.slot(slot).is_none_or(is_blank)
}

/// Why the slot needs a placement now; `None` if it has one, or a lost one may still return.
fn trigger(context: &PlanContext<'_>, slot: &SlotId) -> Option<String> {
    let placements = context.slot(slot).map_or(&[][..], |entry| &entry.placements);
    let Some(last) = placements.last() else { return Some(context.loss_of(slot)) };

    if context.state.is_pinned(&slot.service) {
        // Only an operator's move abandons an instance on a lost node. After the move, that instance no longer counts.
        let is_moved = context.slot(slot).is_some_and(|entry| entry.requested_node.is_some());
        let data_node = context.state.node_with_data(slot);
        let is_abandoned = |placement: &Placement| {
            placement.session.is_none() && (is_moved || Some(placement.node) != data_node)
        };
        return placements.iter().all(is_abandoned).then(String::new);
    }

    let service = context.service(&slot.service);
    let is_replicated = service.is_some_and(|service| matches!(service.spec.mode, Mode::Replicated { .. }));
    if !is_replicated || !placements.iter().all(|placement| may_be_replaced(context, slot, placement)) {
        return None;
    }
    Some(format!("replaces the instance lost with {}; ", context.name(last.node)))
}

/// Whether this placement is lost and the wait for its return is over.
fn may_be_replaced(context: &PlanContext<'_>, slot: &SlotId, placement: &Placement) -> bool {
    match placement.phase {
        Phase::Active => false,
        // It is being stopped. Without a session, no report on it arrives until its node returns.
        Phase::Revoking { .. } => placement.session.is_none() && !context.brake_is_on,
        Phase::Orphaned { since } => {
            let service = context.service(&slot.service);
            let replace_after = service.map(|service| service.spec.replace_after).unwrap_or_default();
            context.now >= since.plus(replace_after) && !context.brake_is_on
        }
    }
}

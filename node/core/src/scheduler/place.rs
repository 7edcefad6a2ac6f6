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

fn place_each(context: &mut PlanContext<'_>, counts: impl Fn(&Service) -> bool) {
    context.forget_kept();
    // The services that could not be placed since the last step, newest first.
    let mut victims = None;
    let mut refused = Vec::<Arc<Service>>::new();
    for slot in context.work_queue.by_importance(context, true) {
        let Some(service) = context.service(&slot.service).filter(|service| counts(service)) else {
            continue;
        };
        let steps = context.steps();
        let is_alike = is_interchangeable(context, &service, &slot);
        if is_alike && refused.iter().any(|other| has_same_constraints(context, &other.spec, &service.spec)) {
            continue;
        }
        let Some(trigger) = trigger(context, &slot).filter(|_| context.state.wants(&slot)) else {
            continue;
        };
        if let Some(choice) = ask(context, &slot, Purpose::Place) {
            context.step(&slot, ActionKind::Assign(choice.target), format!("{trigger}{}", choice.why));
        } else {
            preempt_for(context, &mut victims, &slot);
            if is_alike {
                refused.truncate(REFUSED_KEPT - 1);
                refused.insert(0, service);
            }
        }
        if context.steps() > steps {
            refused.clear();
        }
    }
}

/// Whether an instance of `spec` cannot be placed, given that an earlier instance of `refused` could not.
fn has_same_constraints(context: &PlanContext<'_>, refused: &ServiceSpec, spec: &ServiceSpec) -> bool {
    // No refusal depended on the identity of the service.
    let was_generic = || {
        let placement = &refused.placement;
        placement.with.is_empty()
            && placement.max_per_node.is_none()
            && context.occupancy.apart(&refused.name).next().is_none()
            && !refused.depends_on_host()
            && !refused.uses_volumes()
            && !context.keeps_any()
            && !context.state.guards_secrets(refused)
    };
    let is_enforced_alike = |host| refused.is_enforced_by(host) == spec.is_enforced_by(host);
    refused.name == spec.name
        || ((refused.resources, &refused.ports, &refused.placement, refused.fence)
            == (spec.resources, &spec.ports, &spec.placement, spec.fence)
            && [Enforcement::Kernel, Enforcement::User].into_iter().all(is_enforced_alike)
            && was_generic())
}

/// Whether a vacant slot is interchangeable with the other such slots of its service, apart from its index.
pub(super) fn is_interchangeable(context: &PlanContext<'_>, service: &Service, slot: &SlotId) -> bool {
    let is_blank = |entry: &Slot| {
        entry.placements.is_empty() && entry.failures.is_empty() && entry.requested_node.is_none()
    };
    !matches!(service.spec.mode, Mode::Everywhere | Mode::Promotable(_))
        && !service.spec.pinned
        && !context.state.data_backups.jobs.contains_key(&slot.service)
        && !context.state.fencing.holds.contains_key(slot)
        && context.slot(slot).is_none_or(is_blank)
}

/// Why the slot needs a placement now; `None` if it has one, or a lost one may still return.
fn trigger(context: &PlanContext<'_>, slot: &SlotId) -> Option<String> {
    let placements = context.slot(slot).map_or(&[][..], |s| &s.placements);
    let Some(last) = placements.last() else { return Some(context.loss_of(slot)) };
    if context.state.is_pinned(&slot.service) {
        // Only an operator's move abandons an instance on a lost node. After the move, that instance no longer counts.
        let is_moved = context.slot(slot).is_some_and(|entry| entry.requested_node.is_some());
        let own = context.state.node_with_data(slot);
        let is_over = |p: &Placement| p.session.is_none() && (is_moved || Some(p.node) != own);
        return placements.iter().all(is_over).then(String::new);
    }
    let replicated =
        context.service(&slot.service).is_some_and(|s| matches!(s.spec.mode, Mode::Replicated { .. }));
    if !replicated || placements.iter().any(|p| !may_be_replaced(context, slot, p)) {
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
            let patience = context.service(&slot.service).map(|s| s.spec.replace_after).unwrap_or_default();
            context.now >= since.plus(patience) && !context.brake_is_on
        }
    }
}

//! Vacant slots get a node.

use std::sync::Arc;

use super::desk::Desk;
use super::moves::ask;
use super::preempt::make_room;
use super::question::Purpose;
use super::refused::ago;
use crate::id::SlotId;
use crate::plan::ActionKind;
use crate::spec::{Enforcement, Mode, ServiceSpec};
use crate::state::service::Service;
use crate::state::slot::{Phase, Placement, Slot};

/// So many kinds of services are remembered that found no place: in a full cluster thousands wait, and most are alike.
const REFUSED_KEPT: usize = 16;

/// Places all vacant slots, those of the most important services first.
pub(super) fn place_vacant(desk: &mut Desk<'_>) {
    place_each(desk, |_| true);
}

/// Places the vacant slots of exclusive services only: what a failover needs.
pub(super) fn place_vacant_exclusive(desk: &mut Desk<'_>) {
    place_each(desk, |service| service.spec.mode.is_exclusive());
}

fn place_each(desk: &mut Desk<'_>, counts: impl Fn(&Service) -> bool) {
    desk.forget_kept();
    // The services for which there was no place since the last step, the newest first.
    let (mut tenants, mut refused) = (None, Vec::<Arc<Service>>::new());
    for slot in desk.agenda.by_importance(desk, true) {
        let Some(service) = desk.service(&slot.service).filter(|service| counts(service)) else { continue };
        let (steps, is_alike) = (desk.steps(), is_like_others(desk, &service, &slot));
        if is_alike && refused.iter().any(|other| asks_the_same(desk, &other.spec, &service.spec)) {
            continue;
        }
        let Some(occasion) = occasion(desk, &slot).filter(|_| desk.state.wants(&slot)) else { continue };
        if let Some(choice) = ask(desk, &slot, Purpose::Place) {
            desk.step(&slot, ActionKind::Assign(choice.target), format!("{occasion}{}", choice.why));
        } else {
            make_room(desk, &mut tenants, &slot);
            if is_alike {
                refused.truncate(REFUSED_KEPT - 1);
                refused.insert(0, service);
            }
        }
        if desk.steps() > steps {
            refused.clear();
        }
    }
}

/// Whether there is no place for an instance of a service because there was none for one of the `refused`, which came before it.
fn asks_the_same(desk: &Desk<'_>, refused: &ServiceSpec, spec: &ServiceSpec) -> bool {
    // Nothing was held against it for being the very service that it is.
    let was_anybody = || {
        let placement = &refused.placement;
        placement.with.is_empty()
            && placement.max_per_node.is_none()
            && desk.occupancy.apart(&refused.name).next().is_none()
            && !refused.depends_on_host()
            && !desk.keeps_any()
            && !desk.state.guards_secrets(refused)
    };
    let is_enforced_alike = |host| refused.is_enforced_by(host) == spec.is_enforced_by(host);
    refused.name == spec.name
        || ((refused.resources, &refused.ports, &refused.placement)
            == (spec.resources, &spec.ports, &spec.placement)
            && [Enforcement::Kernel, Enforcement::User].into_iter().all(is_enforced_alike)
            && was_anybody())
}

/// Whether a vacant slot differs in nothing but its number from the others of its service that do so too.
pub(super) fn is_like_others(desk: &Desk<'_>, service: &Service, slot: &SlotId) -> bool {
    let is_blank =
        |entry: &Slot| entry.placements.is_empty() && entry.failures.is_empty() && entry.wish.is_none();
    service.spec.mode != Mode::Everywhere && desk.slot(slot).is_none_or(is_blank)
}

/// Why the slot needs a placement now; none if it has one, or may still get one back.
fn occasion(desk: &Desk<'_>, slot: &SlotId) -> Option<String> {
    let placements = desk.slot(slot).map_or(&[][..], |s| &s.placements);
    let Some(last) = placements.last() else { return Some(desk.loss_of(slot)) };
    let replicated =
        desk.service(&slot.service).is_some_and(|s| matches!(s.spec.mode, Mode::Replicated { .. }));
    if !replicated || placements.iter().any(|p| !may_be_replaced(desk, slot, p)) {
        return None;
    }
    Some(match last.phase {
        Phase::Adrift { since } => {
            format!(
                "replaces the instance on {}, lost {}; ",
                desk.name(last.node),
                ago(desk.now.since(since))
            )
        }
        Phase::Active | Phase::Revoking { .. } => {
            format!("replaces the instance on {}, which is lost; ", desk.name(last.node))
        }
    })
}

/// Whether this placement is lost and has had its time to come back.
fn may_be_replaced(desk: &Desk<'_>, slot: &SlotId, placement: &Placement) -> bool {
    match placement.phase {
        Phase::Active => false,
        // It is on its way out; without a session nothing of it will be heard before its node comes back.
        Phase::Revoking { .. } => placement.session.is_none() && !desk.brake_is_on,
        Phase::Adrift { since } => {
            let patience = desk.service(&slot.service).map(|s| s.spec.replace_after).unwrap_or_default();
            desk.now >= since.plus(patience) && !desk.brake_is_on
        }
    }
}

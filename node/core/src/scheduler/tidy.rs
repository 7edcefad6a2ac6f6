//! Removes unneeded instances: those of stopped services and surplus slots, superseded ones, and the replacements of instances
//! that have returned.

use super::extra;
use super::plan_context::PlanContext;
use crate::id::SlotId;
use crate::plan::ActionKind;
use crate::spec::Mode;
use crate::state::service::Service;
use crate::state::slot::{InstanceState, Phase, Placement, Slot};

pub(super) fn tidy(context: &mut PlanContext<'_>) {
    for id in &context.work_queue.held.clone() {
        let Some(slot) = context.slot(id).filter(|slot| !slot.placements.is_empty()).cloned() else {
            continue;
        };
        if context.state.wants(id) {
            settle(context, id, &slot);
        } else {
            end_all(context, id, &slot);
        }
    }
}

/// Revokes all placements of an unwanted slot, and removes the targets of moves in progress.
fn end_all(context: &mut PlanContext<'_>, id: &SlotId, slot: &Slot) {
    let why = why_unwanted(context, id);
    for placement in &slot.placements {
        let is_ending = matches!(placement.phase, Phase::Revoking { target: None, .. });
        if is_ending || !context.allows_changes(placement.node) || extra::is_needed(context, id, placement) {
            continue;
        }

        let is_extra =
            placement.is_extra && context.service(&id.service).is_some_and(|service| service.wanted);
        let why = if is_extra { "the update no longer needs this extra instance" } else { &why };
        context.revoke(id, placement.generation, why);
    }
}

fn why_unwanted(context: &PlanContext<'_>, id: &SlotId) -> String {
    let Some(service) = context.service(&id.service) else {
        return "the service no longer exists".to_owned();
    };
    match service.spec.mode {
        _ if service.removing => "the service is being removed".to_owned(),
        _ if !service.wanted => "the service was stopped".to_owned(),
        Mode::Replicated { count } => format!("the service now has {count} instances"),
        Mode::Everywhere => "the node no longer meets the service's requirements".to_owned(),
        Mode::Promotable(_) => "it is no longer a member of the service".to_owned(),
        Mode::Exclusive => "an exclusive service has one instance".to_owned(),
        Mode::Job => {
            let cancelled = service.job.as_ref().and_then(|job| job.current()?.cancelled.clone());
            cancelled.unwrap_or_else(|| "its run was cancelled".to_owned())
        }
    }
}

/// Resolves a wanted slot with several placements. The newest one is current.
fn settle(context: &mut PlanContext<'_>, id: &SlotId, slot: &Slot) {
    let Some((newest, older)) = slot.placements.split_last() else { return };
    let Some(service) = context.service(&id.service) else { return };
    if service.spec.mode.is_exclusive() {
        return;
    }

    for old in older {
        if !context.allows_changes(old.node) {
            continue;
        }

        let generation = old.generation;
        let awaits_trial = awaits_trial(&service, old, newest);
        // `Keep` revokes all other placements of the slot, so nothing is left to resolve after it.
        match old.phase {
            Phase::Orphaned { .. } if context.node(old.node).is_none() => {
                context.step(id, ActionKind::Abandon { generation }, "its node left the cluster".to_owned());
            }
            // It stays recorded until its node returns, so that it can be stopped then.
            Phase::Orphaned { .. } | Phase::Revoking { target: None, .. } => {}
            Phase::Revoking { target: Some(_), .. } => {
                context.revoke(id, generation, "another instance has replaced it");
            }
            Phase::Active if awaits_trial && (service.is_paused() || is_obsolete(&service, newest)) => {
                let why = "the version of its replacement was not accepted".to_owned();
                if context.allows_changes(newest.node)
                    && context.step(id, ActionKind::Keep { generation }, why)
                {
                    return;
                }
            }
            // Both run until the trial is decided.
            Phase::Active if awaits_trial && service.is_on_trial(newest, context.now) => {}
            Phase::Active if newest.is_running() => {
                let why = format!("the instance on {} has replaced it", context.name(newest.node));
                context.revoke(id, generation, &why);
            }
            Phase::Active if may_stay(context, &service, old, newest) => {
                let why = if newest.session.is_none() {
                    format!("its replacement was lost with {}", context.name(newest.node))
                } else if is_obsolete(&service, newest) {
                    "its replacement is of an obsolete version".to_owned()
                } else {
                    format!("{} returned in time", context.name(old.node))
                };
                if context.step(id, ActionKind::Keep { generation }, why) {
                    return;
                }
            }
            // It stays until its replacement runs.
            Phase::Active => {}
        }
    }
}

/// Whether a running old instance has a replacement of another version, which must pass its trial first. The requests of a route
/// can show a fault that the health check misses, and a worker usually has no health check.
fn awaits_trial(service: &Service, old: &Placement, replacement: &Placement) -> bool {
    let is_judged = service.spec.routes().next().is_some() || service.spec.is_worker();
    let is_update = service.is_outdated(old) || is_obsolete(service, replacement);
    is_judged && is_update && replacement.on_trial && replacement.is_running() && old.is_running()
}

/// Whether an old instance may stay: it returned after its replacement was placed and is still suitable (LEASES.md R13), or the
/// replacement was lost before it took over.
fn may_stay(context: &PlanContext<'_>, service: &Service, old: &Placement, replacement: &Placement) -> bool {
    let has_ended = matches!(old.observed.state, InstanceState::Failed | InstanceState::Stopped);
    if has_ended || !context.allows_changes(replacement.node) {
        return false;
    }

    let is_node_usable = context.node(old.node).is_some_and(|node| node.drain.is_none() && !node.maintenance);
    if is_node_usable && old.is_running() && is_obsolete(service, replacement) {
        return true;
    }

    // If the old instance has to move anyway, it gets another replacement.
    if replacement.session.is_none() {
        return true;
    }

    // A session's id is the log index at which it was opened, as a generation is that of its placement.
    let came_back = old.session.is_some_and(|session| session.0 > replacement.generation.0);
    came_back && !service.is_outdated(old) && is_node_usable
}

/// Whether a replacement that a rolling update started first belongs to a version that has since been reverted or superseded.
fn is_obsolete(service: &Service, replacement: &Placement) -> bool {
    replacement.on_trial
        && service.is_outdated(replacement)
        && service.declaration_of(replacement).overlaps_versions()
}

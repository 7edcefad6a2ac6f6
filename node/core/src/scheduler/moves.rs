//! Plans moves: to requested nodes, away from violated constraints, back to better nodes, and after the loss of a move's target.

use std::cmp::Reverse;
use std::sync::Arc;

use super::filter::missing_paths;
use super::fit::Fit;
use super::placement_query::{Choice, PlacementQuery, Purpose};
use super::plan_context::PlanContext;
use super::refused::{Refused, ago};
use super::score::Preferences;
use super::work_queue::is_up;
use crate::id::{NodeId, SlotId};
use crate::plan::{ActionKind, Target};
use crate::spec::{Failback, Mode, Preference, Resources, ServiceSpec};
use crate::state::rules::Rules;
use crate::state::service::Service;
use crate::state::session::Session;
use crate::state::slot::{Failure, Phase, Placement};

/// The current placement, if it may be moved. An instance of a promotable or pinned service stays with its data.
pub(super) fn settled(context: &PlanContext<'_>, slot: &SlotId) -> Option<Placement> {
    if context.state.stays_with_data(&slot.service) {
        return None;
    }
    restartable(context, slot)
}

/// The current placement, if it should run and its node has a session and is not in maintenance. The run of a job is never
/// restarted or moved.
pub(super) fn restartable(context: &PlanContext<'_>, slot: &SlotId) -> Option<Placement> {
    let placement = context.slot(slot)?.current()?;
    let settled = matches!(placement.phase, Phase::Active)
        && placement.session.is_some()
        && context.allows_changes(placement.node)
        && context.state.wants(slot)
        && context.state.job(&slot.service).is_none();
    settled.then(|| placement.clone())
}

pub(super) fn ask(context: &PlanContext<'_>, slot: &SlotId, purpose: Purpose) -> Option<Choice> {
    PlacementQuery::new(context, slot, purpose)?.choose()
}

/// Whether the host has probed the requirements of the current spec. No instance is stopped for that spec before then.
pub(super) fn has_probed(context: &PlanContext<'_>, node: NodeId, service: &Service) -> bool {
    // Older agents do not report which spec they have probed.
    let is_reported = context.state.has_rules(Rules::V0_1B);
    !is_reported
        || context.state.session_of(node).is_some_and(|session| context.state.has_checked(session, service))
}

/// Moves an instance: an exclusive or pinned one, or one that is restarted in place, is stopped first; of any other a
/// replacement is started first.
pub(super) fn relocate(
    context: &mut PlanContext<'_>,
    slot: &SlotId,
    from: &Placement,
    choice: &Choice,
    why: &str,
) -> bool {
    let reason = match why {
        "" => choice.why.clone(),
        why => format!("{why}; {}", choice.why),
    };

    let stop_first = context.state.is_exclusive(&slot.service)
        || context.state.is_pinned(&slot.service)
        || choice.target.node == from.node;
    let kind = if stop_first {
        ActionKind::Revoke { generation: from.generation, target: Some(choice.target) }
    } else {
        ActionKind::Assign(choice.target)
    };
    context.step(slot, kind, reason)
}

/// An instance that is being stopped although its slot is wanted gets a target, and a new one when the old one is
/// lost.
pub(super) fn retarget(context: &mut PlanContext<'_>) {
    for id in &context.work_queue.held.clone() {
        let Some(slot) = context.slot(id).cloned() else { continue };
        let Some((last, older)) = slot.placements.split_last() else { continue };
        let Phase::Revoking { target, .. } = last.phase else { continue };
        let from = last.node;

        let has_good_target = target.is_some_and(|target| is_good(context, id, target, from));
        let is_lost = last.session.is_none();
        let has_active_predecessor = older.iter().any(|placement| placement.phase == Phase::Active);
        let is_bound = context.state.stays_with_data(&id.service) || context.state.job(&id.service).is_some();
        if has_good_target || is_lost || has_active_predecessor || is_bound || !context.state.wants(id) {
            continue;
        }

        let in_place = || ask(context, id, Purpose::Stay(from)).filter(|choice| choice.target.node == from);
        match ask(context, id, Purpose::Leave(from)).or_else(in_place) {
            Some(choice) => {
                let kind = ActionKind::Revoke { generation: last.generation, target: Some(choice.target) };
                let why = if target.is_some() { "its first target node was not eligible; " } else { "" };
                context.step(id, kind, format!("{why}{}", choice.why));
            }
            // A target whose agent is currently down is better than none.
            None if target.is_some_and(|target| !is_open(context, id, target, from)) => {
                context.revoke(id, last.generation, "its target node is no longer eligible");
            }
            None => {}
        }
    }
}

fn is_good(context: &PlanContext<'_>, slot: &SlotId, target: Target, from: NodeId) -> bool {
    let session = target.session.and_then(|id| context.state.sessions.get(&id));
    let is_responsive = session.is_some_and(Session::is_responsive);
    // An instance that is restarted in place waits for its agent.
    is_open(context, slot, target, from) && (is_responsive || target.node == from)
}

/// Whether the target would accept the instance.
fn is_open(context: &PlanContext<'_>, slot: &SlotId, target: Target, from: NodeId) -> bool {
    let has_session = target.session.is_some_and(|id| context.state.sessions.contains_key(&id));
    if !has_session {
        return false;
    }
    let Some(site) = context.site(target.node) else { return false };

    // A restart in place adds no load to the node.
    if target.node == from {
        return site.node.drain.is_none() && !site.node.maintenance;
    }

    let Some(fit) = Fit::new(&context.state, &context.occupancy, slot, Some(from)) else { return false };
    fit.objection(&site).is_none() && context.kept_from(target.node, fit.spec()).is_none()
}

/// Carries out requested moves of pinned instances, and of those whose replacement starts first.
pub(super) fn move_to_requested_nodes(context: &mut PlanContext<'_>) {
    for id in &context.work_queue.held.clone() {
        let Some(requested_node) = context.slot(id).and_then(|slot| slot.requested_node) else { continue };
        // Only an operator's request moves a pinned instance away from its data.
        let movable = if context.state.is_pinned(&id.service) {
            restartable(context, id)
        } else {
            settled(context, id)
        };

        if let Some(from) = movable
            && from.node != requested_node
            && let Some(choice) = ask(context, id, Purpose::Leave(from.node))
            && choice.target.node == requested_node
        {
            relocate(context, id, &from, &choice, "");
        }
    }
}

/// Moves instances off nodes that no longer satisfy their spec, if another node does. Of two services that violate an
/// anti-affinity or exceed a node's capacity together, the one with the lower priority moves first.
pub(super) fn leave_violated(context: &mut PlanContext<'_>) {
    let steps_before = context.steps();

    for (slot, is_violated) in violated(context) {
        // A correctly placed instance moves only to follow others.
        if !is_violated && context.steps() == steps_before {
            continue;
        }
        let Some(service) = context.service(&slot.service) else { continue };
        let Some(from) = settled(context, &slot) else { continue };
        // An earlier move may have resolved the violation.
        let Some(broken) = violated_constraint(context, &slot, from.node) else { continue };

        // A lack of capacity never moves an instance away from its group, which would have to follow.
        let is_full = matches!(broken, Refused::Room { .. });
        let purpose = if is_full { Purpose::Improve(from.node) } else { Purpose::Leave(from.node) };
        let Some(choice) = ask(context, &slot, purpose) else { continue };
        if service.is_outdated(&from) && !has_probed(context, choice.target.node, &service) {
            continue;
        }

        let why = format!("{} {broken}", context.name(from.node));
        relocate(context, &slot, &from, &choice, &why);
    }
}

/// The instances that violate their placement constraints, lowest priority first. If there are any, the result includes the
/// instances that may have to follow them.
fn violated(context: &PlanContext<'_>) -> Vec<(SlotId, bool)> {
    let mut found = Vec::new();
    // The service of the previous slot, and its constraints unless it has none. Slots are sorted by service, so the constraints
    // are computed once for each.
    let mut previous: Option<&Arc<Service>> = None;
    let mut constraints: Option<Fit<'_>> = None;

    for (service, id, slot) in context.state.slots_with_services() {
        let Some(service) = service else { continue };
        let Some(placement) = slot.current() else { continue };

        if !previous.is_some_and(|previous| Arc::ptr_eq(previous, service)) {
            let is_constrained =
                service.spec.mode != Mode::Everywhere && !is_unconstrained(context, &service.spec);
            constraints =
                is_constrained.then(|| Fit::of(&context.state, &context.occupancy, service, None, None));
            previous = Some(service);
        }
        let Some(fit) = &mut constraints else { continue };
        let Some(site) = context.site(placement.node) else { continue };

        // Outdated instances are moved only by the rollout, in their turn, because the new spec may be faulty.
        if !service.spec.mode.is_exclusive() && service.is_outdated(placement) {
            continue;
        }

        fit.entry = Some(slot);
        let is_violated = fit.violated_constraint(&site).is_some();
        if is_violated || !service.spec.placement.with.is_empty() {
            found.push((service.spec.priority, id, is_violated));
        }
    }

    if !found.iter().any(|(_, _, is_violated)| *is_violated) {
        return Vec::new();
    }
    found.sort_by_key(|(priority, id, _)| (*priority, Reverse(&id.service), id.index));
    found.into_iter().map(|(_, id, is_violated)| (id.clone(), is_violated)).collect()
}

/// Moves instances that wait for a host path to a node that has it. An instance that has come up stays; its exit or health check
/// shows whether it needs the path.
pub(super) fn leave_missing(context: &mut PlanContext<'_>) {
    for slot in context.work_queue.by_importance(context, false) {
        let Some(service) = context.service(&slot.service) else { continue };
        let may_wait = service.spec.mode != Mode::Everywhere
            && (service.spec.depends_on_host() || service.fallback().is_some());
        if !may_wait {
            continue;
        }

        let Some(from) = settled(context, &slot) else { continue };
        if is_up(&from) {
            continue;
        }
        let Some(site) = context.site(from.node) else { continue };
        let Some(path) = missing_paths(&site, &service, service.version_of(&from)).next() else { continue };

        let why = format!("{} {path}", context.name(from.node));
        if let Some(choice) = ask(context, &slot, Purpose::Leave(from.node)) {
            relocate(context, &slot, &from, &choice, &why);
        }
    }
}

/// Whether every node is suitable. This holds for most replicated services, whose instances then need no individual check.
fn is_unconstrained(context: &PlanContext<'_>, spec: &ServiceSpec) -> bool {
    !spec.mode.is_exclusive()
        && spec.resources == Resources::default()
        && spec.placement.require.is_empty()
        && spec.placement.with.is_empty()
        && spec.ports.is_empty()
        && spec.placement.max_per_node.is_none()
        && context.occupancy.apart(&spec.name).next().is_none()
}

/// The first placement constraint of an instance that its node violates.
pub(super) fn violated_constraint(context: &PlanContext<'_>, slot: &SlotId, at: NodeId) -> Option<Refused> {
    let fit = Fit::new(&context.state, &context.occupancy, slot, None)?;
    let site = context.site(at)?;
    fit.violated_constraint(&site)
}

/// Moves instances of services with `failback = "auto"` to a more preferred node.
pub(super) fn fail_back(context: &mut PlanContext<'_>) {
    for service in unfulfilled(context) {
        let slots = context.wanted_slots(&service);
        // One at a time, and only while all others run.
        if slots.iter().any(|slot| !is_steady(context, slot)) {
            continue;
        }

        for slot in &slots {
            let Some(from) = settled(context, slot).filter(Placement::is_running) else { continue };
            if let Some(choice) = preferred(context, slot, from.node)
                && relocate(context, slot, &from, &choice, "return to a preferred node")
            {
                break;
            }
        }
    }
}

/// Whether failback moves the instances. In a promotable service, it moves only the primary role.
fn moves_back(spec: &ServiceSpec) -> bool {
    spec.failback == Failback::Auto && !spec.mode.is_promotable()
}

/// The services that may fail back and have an instance on a node that misses a preference, highest priority first.
fn unfulfilled(context: &PlanContext<'_>) -> Vec<Arc<Service>> {
    let mut found: Vec<Arc<Service>> = Vec::new();

    for (service, id, slot) in context.state.slots_with_services() {
        let Some(service) = service else { continue };
        let Some(placement) = slot.current() else { continue };
        let spec = &service.spec;
        // Slots are sorted by service, so only the last entry can be a duplicate.
        let is_found = found.last().is_some_and(|last| last.spec.name == id.service);
        if !moves_back(spec) || spec.mode == Mode::Everywhere || is_found {
            continue;
        }

        // A preference with a negative weight is fulfilled by a node that does not match it.
        let site = context.site(placement.node);
        let is_fulfilled = |preference: &Preference| {
            site.is_some_and(|site| site.suits(preference) == (preference.weight > 0))
        };
        if !spec.placement.prefer.iter().all(is_fulfilled) {
            found.push(Arc::clone(service));
        }
    }

    found.sort_by_key(|service| Reverse(service.spec.priority));
    found
}

/// Whether no change to the slot is in progress.
fn is_steady(context: &PlanContext<'_>, slot: &SlotId) -> bool {
    let Some(entry) = context.slot(slot) else { return true };
    match entry.placements.as_slice() {
        [] => true,
        [only] => only.is_running() || only.is_orphaned(),
        _ => false,
    }
}

/// The best other node, if it has both a higher preference weight and a higher total score.
fn preferred(context: &PlanContext<'_>, slot: &SlotId, from: NodeId) -> Option<Choice> {
    let service = context.service(&slot.service)?;
    let here = context.site(from)?;
    let preferences = Preferences::of(context, &service.spec.placement.prefer);
    let weight_here = preferences.weight(here.at);

    // This check is cheaper than a query.
    let mut sites = context.sites(context.everywhere());
    if !sites.any(|site| site.session.is_some() && preferences.weight(site.at) > weight_here) {
        return None;
    }

    let query = PlacementQuery::new(context, slot, Purpose::Improve(from))?;
    let choice = query.choose_among(|node| blocking_failure(context, slot, node).is_none())?;
    let there = context.site(choice.target.node)?;
    let is_better = preferences.weight(there.at) > weight_here && query.score(&there) > query.score(&here);
    is_better.then_some(choice)
}

/// The failure that prevents a failback to a node. Time alone is no evidence that the node has recovered, and each attempt on
/// a broken node would be an outage.
fn blocking_failure<'a>(context: &'a PlanContext<'_>, slot: &SlotId, node: NodeId) -> Option<&'a Failure> {
    if !context.state.has_rules(Rules::V0_3) {
        return None;
    }
    context.state.slots.get(slot)?.unresolved_failure(node)
}

/// Explains why an instance on `from` does not fail back to a preferred node, if a failure there is the reason.
pub(super) fn why_no_failback(context: &PlanContext<'_>, slot: &SlotId, from: NodeId) -> Option<String> {
    let service = context.service(&slot.service).filter(|service| moves_back(&service.spec))?;
    let preferences = Preferences::of(context, &service.spec.placement.prefer);
    let weight_here = preferences.weight(context.site(from)?.at);

    let failed = context.sites(context.everywhere()).filter_map(|site| {
        let failure = blocking_failure(context, slot, site.node.id)?;
        Some((preferences.weight(site.at), failure))
    });
    let (_, failure) =
        failed.filter(|(weight, _)| *weight > weight_here).max_by_key(|(weight, _)| *weight)?;

    let node = context.name(failure.node);
    Some(format!(
        "it does not fail back to {node}, where it failed {} ({}); repair {node}, then run 'musterctl move {slot} --to {node}'",
        ago(context.now.since(failure.at)),
        failure.message
    ))
}

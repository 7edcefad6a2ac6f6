//! Rollouts: restarts the instances that were placed before the last change to the tasks, a few at a time. Each step waits
//! until the new instances have been healthy for a while; `apply` ends a rollout when one of them fails.

use super::extra;
use super::fit::Fit;
use super::moves::{ask, has_probed, relocate, restartable};
use super::placement_query::{Choice, PlacementQuery, Purpose};
use super::plan_context::PlanContext;
use crate::id::{NodeId, SlotId, TaskName};
use crate::plan::{Action, ActionKind};
use crate::spec::Mode;
use crate::state::State;
use crate::state::service::{Former, Service};
use crate::state::slot::{InstanceState, Phase, Placement, Slot};
use crate::time::Timestamp;

/// An instance keeps the reason for its placement all its life, so no reason may describe an operation as current.
const RESTART_REASON: &str = "rolling update";

pub(super) fn roll_out(context: &mut PlanContext<'_>) {
    let with_vacant = false;
    let work_queue = context.work_queue.by_importance(context, with_vacant);
    for slots in work_queue.chunk_by(|one, next| one.service == next.service) {
        if let Some(service) = slots.first().and_then(|slot| context.service(&slot.service)) {
            roll_out_service(context, &service, slots);
        }
    }
}

/// `slots` are the service's slots in the work queue, which include all outdated ones.
fn roll_out_service(context: &mut PlanContext<'_>, service: &Service, slots: &[SlotId]) {
    let mut outdated: Vec<(SlotId, Placement)> = Vec::new();
    for slot in slots {
        if let Some(placement) = restartable(context, slot)
            && service.is_outdated(&placement)
            && !context.is_draining(placement.node)
        {
            outdated.push((slot.clone(), placement));
        }
    }
    if outdated.is_empty() || !may_go_on(context, service, &context.wanted_slots(service)) {
        return;
    }

    // The primary of a promotable service comes last, so that its role moves only once.
    if outdated.len() > 1 {
        outdated.retain(|(slot, _)| !context.state.is_primary(slot));
    } else if let [(slot, placement)] = &outdated[..]
        && context.state.is_primary(slot)
        && let Some(reason) = outdated_needed_standby(context, service)
    {
        if let Some(blocked) = &mut context.blocked {
            let kind = ActionKind::Revoke { generation: placement.generation, target: None };
            blocked.push((
                Action { slot: slot.clone(), kind, reason: RESTART_REASON.to_owned() },
                reason.into(),
            ));
        }
        return;
    }
    outdated
        .retain(|(slot, placement)| !(placement.is_running() && has_only_unfit_successors(context, slot)));

    // Instances that are not running go first, because the change may fix them.
    outdated.sort_by_key(|(_, placement)| placement.is_running());
    restart_one(context, service, &outdated);
}

/// Restarts the first of these instances that can be restarted now. The next pass checks `max_parallel` again.
fn restart_one(context: &mut PlanContext<'_>, service: &Service, outdated: &[(SlotId, Placement)]) {
    for (slot, from) in outdated {
        // It would come back with the previous version.
        if context.state.fallback_for(service, slot).is_some() {
            continue;
        }

        // Without a node for a replacement, an extra instance may have to take the load first.
        let elsewhere = replacement_first(context, service, slot, from);
        if elsewhere.is_none() && from.is_running() && extra::is_awaited(context, service) {
            return;
        }

        let choice = less_crowded(context, service, slot, from)
            .or(elsewhere)
            .or_else(|| ask(context, slot, Purpose::Stay(from.node)));
        let Some(choice) = choice else { continue };
        if !has_probed(context, choice.target.node, service) {
            continue;
        }

        if choice.target.node == from.node && update_tasks(context, slot, from) {
            return;
        }
        if relocate(context, slot, from, &choice, RESTART_REASON) {
            return;
        }
    }
}

/// Restarts only the changed tasks of an instance, if that is enough.
fn update_tasks(context: &mut PlanContext<'_>, slot: &SlotId, placement: &Placement) -> bool {
    let Some(tasks) = context.state.tasks_to_update(slot, placement) else { return false };
    let names: Vec<&str> = tasks.iter().map(TaskName::as_str).collect();
    let reason = format!("update of only these tasks: {}", names.join(", "));
    context.step(slot, ActionKind::Update { generation: placement.generation }, reason)
}

/// Names a standby on which commits depend, and which a drain or maintenance keeps from its update. The primary must wait for it,
/// because no standby may have tried the new version.
fn outdated_needed_standby(context: &PlanContext<'_>, service: &Service) -> Option<String> {
    let name = &service.spec.name;
    let (set, members) = context.state.replica_set(name, context.now)?;

    for (id, slot) in context.state.slots_of(name) {
        let is_outdated = slot.current().is_some_and(|placement| service.is_outdated(placement));
        if is_outdated && let Some(need) = set.need_against_restart(&members, id.index) {
            return Some(format!("{id} must be restarted first, but {}", set.describe_wait(&members, need)));
        }
    }
    None
}

/// The times at which the rollouts of promotable services stop waiting for an election.
pub(super) fn ends_of_settling(state: &State) -> impl Iterator<Item = Timestamp> {
    let is_updating = |name| state.services.get(name).is_some_and(|service| state.has_outdated(service));
    state
        .replica_sets
        .iter()
        .filter(move |(name, _)| is_updating(*name))
        .filter_map(|(_, set)| set.settles_at())
}

/// Whether this is a primary whose restart would elect a standby with a failed probe.
fn has_only_unfit_successors(context: &PlanContext<'_>, slot: &SlotId) -> bool {
    if !context.state.is_primary(slot) {
        return false;
    }
    let Some((set, members)) = context.state.replica_set(&slot.service, context.now) else { return false };
    !set.has_successor(&members) && members.hosts.values().any(|host| host.failed_probe.is_some())
}

/// A node with fewer instances of the service, for an instance that is down or runs a version that was reverted. A failure may
/// have moved it next to another instance, where the restored version would find its port taken.
fn less_crowded(
    context: &PlanContext<'_>,
    service: &Service,
    slot: &SlotId,
    from: &Placement,
) -> Option<Choice> {
    let is_replicated = matches!(service.spec.mode, Mode::Replicated { .. });
    if !is_replicated || service.spec.pinned || !service.runs_former(from) {
        return None;
    }
    let is_its_version = |former: &&Former| former.made == from.made;
    let is_reverted = service.former.iter().filter(is_its_version).any(|former| former.left);
    if from.is_running() && !is_reverted {
        return None;
    }

    let siblings = context.siblings(slot);
    let siblings_on =
        |node: NodeId| context.site(node).and_then(|site| siblings.get(site.at)).copied().unwrap_or_default();
    let choice = ask(context, slot, Purpose::Improve(from.node))?;
    (siblings_on(choice.target.node) < siblings_on(from.node)).then_some(choice)
}

/// Another node for the replacement of a worker or an instance that drains its connections, so that the service keeps its capacity.
/// An update does not weaken the spread or the preferences, unless the only instance would otherwise be down.
fn replacement_first(
    context: &PlanContext<'_>,
    service: &Service,
    slot: &SlotId,
    from: &Placement,
) -> Option<Choice> {
    let Mode::Replicated { count } = service.spec.mode else { return None };
    if service.spec.pinned || !service.spec.overlaps_versions() || !from.is_running() {
        return None;
    }
    // Without a fixed port, nothing would keep the replacements from gathering on a few nodes.
    if service.spec.updates_with_extra_instance() {
        return None;
    }

    let mut query = PlacementQuery::new(context, slot, Purpose::Improve(from.node))?;
    // A planned move refuses nodes with a failed probe. If the new version fails its probe everywhere, a replacement that
    // fails is still better than a restart in place, so those nodes are admitted.
    query.is_planned = false;
    let choice = query.choose()?;
    let here = context.site(from.node)?.at;
    let there = context.site(choice.target.node)?.at;

    // No port keeps two workers apart.
    if service.spec.is_worker() && context.siblings(slot).get(there).is_some_and(|count| *count > 0) {
        return None;
    }

    let beside = |at| query.spread.as_ref().map_or(0, |spread| spread.beside(at));
    let is_as_good =
        beside(there) <= beside(here) && query.preferences.weight(there) >= query.preferences.weight(here);
    (count == 1 || is_as_good).then_some(choice)
}

/// Whether another instance may be stopped now.
fn may_go_on(context: &PlanContext<'_>, service: &Service, slots: &[SlotId]) -> bool {
    let under_way = slots.iter().filter(|slot| is_under_way(context, service, slot)).count();
    let max_parallel = usize::try_from(service.spec.update.max_parallel).unwrap_or(usize::MAX);

    let is_updated = |slot: &&SlotId| {
        let Some(current) = context.slot(slot).and_then(Slot::current) else { return false };
        // A revocation with a target is a restart, and the instance comes back with the new version.
        !service.is_outdated(current) || matches!(current.phase, Phase::Revoking { target: Some(_), .. })
    };
    let updated = slots.iter().filter(is_updated).count() + extra::updated(context, service);

    under_way < max_parallel && !service.is_paused() && !service.waits_after(updated)
}

/// Whether an instance is being stopped, has failed and has no node, or has not yet been healthy for long enough. Such
/// instances count against `max_parallel`.
pub(super) fn is_under_way(context: &PlanContext<'_>, service: &Service, slot: &SlotId) -> bool {
    let Some(entry) = context.slot(slot) else { return false };
    let Some((last, older)) = entry.placements.split_last() else {
        // An instance that is bound to a host which cannot take it now waits for that host, and does not block the rollout.
        let is_bound = service.spec.mode == Mode::Everywhere
            || service.spec.pinned
            || context.state.home_of(slot).is_some();
        return !entry.failures.is_empty() && (!is_bound || has_place(context, slot));
    };

    let is_new = matches!(last.phase, Phase::Active) && !service.is_outdated(last);
    let is_starting = is_new && healthy_since(service, last).is_none_or(|since| since > context.now);
    let is_stopping = last.is_revoking() && last.session.is_some();
    let has_predecessor = older.iter().any(|placement| placement.session.is_some());
    is_starting || is_stopping || has_predecessor
}

/// Whether the host of an `everywhere` or pinned instance would take it, were it not for its failures.
fn has_place(context: &PlanContext<'_>, slot: &SlotId) -> bool {
    let home = context.state.home_of(slot);
    let is_pinned = context.state.is_pinned(&slot.service) || home.is_some();
    let own_node = match home {
        Some(home) => home.node(),
        None if is_pinned => context.state.node_with_data(slot),
        // The index of an `everywhere` instance is the ID of its node.
        None => Some(NodeId(slot.index)),
    };
    let Some(site) = own_node.and_then(|node| context.site(node)) else { return false };

    // A cordoned node still takes its pinned instances.
    let accepts_it = site.is_open || (is_pinned && site.session.is_some());
    if !accepts_it {
        return false;
    }

    let fit = Fit::new(&context.state, &context.occupancy, slot, None);
    fit.is_some_and(|fit| fit.objection(&site).is_none())
}

/// The time from which an instance counts as started. During its trial, that time is in the future.
pub(super) fn healthy_since(service: &Service, placement: &Placement) -> Option<Timestamp> {
    // An instance that ran before this rollout needs no observation period.
    let patience = if placement.on_trial { service.trial_time() } else { std::time::Duration::ZERO };
    // An instance whose tasks have all exited normally has completed.
    let is_over = placement.observed.state == InstanceState::Stopped;
    (placement.is_running() || is_over).then(|| placement.observed.since.plus(patience))
}

/// The times at which restarted instances will have been healthy for long enough, for each service with more to restart.
pub(super) fn next_steps(state: &State) -> impl Iterator<Item = Timestamp> {
    let mut with_trials: Vec<_> = state
        .slots
        .iter()
        .filter(|(_, slot)| slot.current().is_some_and(|placement| placement.on_trial))
        .map(|(id, _)| &id.service)
        .collect();
    // Slots are sorted by service.
    with_trials.dedup();

    let has_more_to_restart = |service: &Service| {
        let mut placements = state.slots_of(&service.spec.name).flat_map(|(_, slot)| &slot.placements);
        placements.any(|placement| placement.is_extra || service.is_outdated(placement))
    };
    let rolling = with_trials
        .into_iter()
        .filter_map(|name| state.services.get(name))
        .filter(move |service| service.wanted && !service.is_paused() && has_more_to_restart(service));

    rolling.flat_map(|service| {
        state
            .slots_of(&service.spec.name)
            .filter_map(|(_, slot)| slot.current())
            .filter(|placement| placement.on_trial)
            .filter_map(|placement| healthy_since(service, placement))
    })
}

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
use crate::state::service::Service;
use crate::state::slot::{InstanceState, Phase, Placement};
use crate::time::Timestamp;

/// An instance keeps the reason for its placement all its life, so no reason may describe an operation as current.
const RESTART_REASON: &str = "rolling update";

pub(super) fn roll_out(context: &mut PlanContext<'_>) {
    let work_queue = context.work_queue.by_importance(context, false);
    for slots in work_queue.chunk_by(|one, next| one.service == next.service) {
        if let Some(service) = slots.first().and_then(|slot| context.service(&slot.service)) {
            roll_out_service(context, &service, slots);
        }
    }
}

/// `slots` are the service's slots in the work queue, which include all outdated ones.
fn roll_out_service(context: &mut PlanContext<'_>, service: &Service, slots: &[SlotId]) {
    let mut old: Vec<(SlotId, Placement)> = slots
        .iter()
        .filter_map(|s| restartable(context, s).map(|p| (s.clone(), p)))
        .filter(|(_, p)| service.is_outdated(p) && !context.is_draining(p.node))
        .collect();
    if old.is_empty() || !may_go_on(context, service, &context.wanted_slots(service)) {
        return;
    }
    // The primary of a promotable service comes last, so that its role moves only once.
    if old.len() > 1 {
        old.retain(|(slot, _)| !context.state.is_primary(slot));
    } else if let [(slot, placement)] = &old[..]
        && context.state.is_primary(slot)
        && let Some(reason) = outdated_needed_standby(context, service)
    {
        if let Some(blocked) = &mut context.blocked {
            let kind = ActionKind::Revoke { generation: placement.generation, target: None };
            blocked.push((Action { slot: slot.clone(), kind, reason: RESTART_REASON.to_owned() }, reason));
        }
        return;
    }
    old.retain(|(slot, from)| !(from.is_running() && has_only_unfit_successors(context, slot)));
    // Instances that are not running go first, because the change may fix them.
    old.sort_by_key(|(_, p)| p.is_running());
    for (slot, from) in &old {
        // It would come back with the previous version.
        if context.state.fallback_for(service, slot).is_some() {
            continue;
        }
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
        let stays = choice.target.node == from.node;
        if (stays && update_tasks(context, slot, from))
            || relocate(context, slot, from, &choice, RESTART_REASON)
        {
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
    context.state.slots_of(name).find_map(|(id, slot)| {
        slot.current().filter(|placement| service.is_outdated(placement))?;
        let need = set.need_against_restart(&members, id.index)?;
        Some(format!("{id} must be restarted first, but {}", set.describe_wait(&members, need)))
    })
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
    context.state.is_primary(slot)
        && context.state.replica_set(&slot.service, context.now).is_some_and(|(set, members)| {
            !set.has_successor(&members) && members.hosts.values().any(|host| host.failed_probe.is_some())
        })
}

/// A node with fewer instances of the service, for an instance that is down or runs a version that was reverted. A failure may
/// have moved it next to another instance, where the restored version would find its port taken.
fn less_crowded(
    context: &PlanContext<'_>,
    service: &Service,
    slot: &SlotId,
    from: &Placement,
) -> Option<Choice> {
    let is_reverted = service.former.iter().any(|former| former.left && former.made == from.made);
    let is_replicated = matches!(service.spec.mode, Mode::Replicated { .. });
    if !is_replicated
        || service.spec.pinned
        || !service.runs_former(from)
        || (from.is_running() && !is_reverted)
    {
        return None;
    }
    let siblings = context.siblings(slot);
    let on =
        |node: NodeId| context.site(node).and_then(|site| siblings.get(site.at)).copied().unwrap_or_default();
    ask(context, slot, Purpose::Improve(from.node)).filter(|choice| on(choice.target.node) < on(from.node))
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
    // If the new version fails its probe everywhere, a replacement that fails is better than a restart in place.
    let query = PlacementQuery {
        is_planned: false,
        ..PlacementQuery::new(context, slot, Purpose::Improve(from.node))?
    };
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
    let most = usize::try_from(service.spec.update.max_parallel).unwrap_or(usize::MAX);
    let is_new = |slot: &&SlotId| {
        let current = context.slot(slot).and_then(|s| s.current());
        // An instance that is being restarted comes back as a canary.
        let returns = |p: &Placement| matches!(p.phase, Phase::Revoking { target: Some(_), .. });
        current.is_some_and(|p| !service.is_outdated(p) || returns(p))
    };
    let new = slots.iter().filter(is_new).count() + extra::updated(context, service);
    under_way < most && !service.is_paused() && !service.waits_after(new)
}

/// Whether an instance is being stopped, or has not yet been healthy for long enough. Such instances count against
/// `max_parallel`.
pub(super) fn is_under_way(context: &PlanContext<'_>, service: &Service, slot: &SlotId) -> bool {
    let Some(entry) = context.slot(slot) else { return false };
    let Some((last, older)) = entry.placements.split_last() else {
        // An instance that is bound to a host which cannot take it now waits for that host, and does not block the rollout.
        let is_bound = service.spec.mode == Mode::Everywhere || service.spec.pinned;
        return !entry.failures.is_empty() && (!is_bound || has_place(context, slot));
    };
    let is_new = matches!(last.phase, Phase::Active) && !service.is_outdated(last);
    let starting = is_new && healthy_since(service, last).is_none_or(|since| since > context.now);
    let stopping = last.is_revoking() && last.session.is_some();
    let doubled = older.iter().any(|p| p.session.is_some());
    starting || stopping || doubled
}

/// Whether the host of an `everywhere` or pinned instance would take it, were it not for its failures.
fn has_place(context: &PlanContext<'_>, slot: &SlotId) -> bool {
    let is_pinned = context.state.is_pinned(&slot.service);
    let own = if is_pinned { context.state.node_with_data(slot) } else { Some(NodeId(slot.index)) };
    // A cordoned node still takes its pinned instances.
    let site = own
        .and_then(|own| context.site(own))
        .filter(|site| site.is_open || (is_pinned && site.session.is_some()));
    let fit = Fit::new(&context.state, &context.occupancy, slot, None);
    site.zip(fit).is_some_and(|(site, fit)| fit.objection(&site).is_none())
}

/// The time from which an instance counts as started.
pub(super) fn healthy_since(service: &Service, placement: &Placement) -> Option<Timestamp> {
    // An instance that ran before this rollout needs no observation period.
    let patience = if placement.on_trial { service.trial_time() } else { std::time::Duration::ZERO };
    // An instance whose tasks have all exited normally has completed.
    let is_over = placement.observed.state == InstanceState::Stopped;
    (placement.is_running() || is_over).then(|| placement.observed.since.plus(patience))
}

/// The times at which restarted instances will have been healthy for long enough, for each service with more to restart.
pub(super) fn next_steps(state: &State) -> impl Iterator<Item = Timestamp> {
    let trials = state.slots.iter().filter(|(_, slot)| slot.current().is_some_and(|p| p.on_trial));
    let mut tried: Vec<_> = trials.map(|(id, _)| &id.service).collect();
    tried.dedup();
    let services = tried.into_iter().filter_map(|name| state.services.get(name));
    let services = services.filter(|service| service.wanted && !service.is_paused());
    services.flat_map(|service| {
        let current = || state.slots_of(&service.spec.name).filter_map(|(_, slot)| slot.current());
        let mut all = state.slots_of(&service.spec.name).flat_map(|(_, slot)| &slot.placements);
        let is_waited_for = all.any(|p| p.is_extra || service.is_outdated(p));
        let trials = current().filter(|p| p.on_trial).filter(move |_| is_waited_for);
        trials.filter_map(|p| healthy_since(service, p)).collect::<Vec<_>>()
    })
}

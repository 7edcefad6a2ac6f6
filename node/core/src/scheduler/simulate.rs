//! Simulates scheduling: applies the scheduler's plans to a copy of the state, assuming that hosts execute every step.

pub(super) mod preview;
pub(super) mod replicas;
mod volumes;

use std::collections::BTreeSet;
use std::time::Duration;

use super::budget::Budget;
use super::item::{Item, ItemAction, difference, items_of_plan};
use super::work_queue::is_up;
use super::{failed_probe, plan, rebalance};
use crate::command::{Command, DrainOptions, NodeChange, Observation, Proposal, StopCause, Stopped};
use crate::control_plane::has_quorum_after_election;
use crate::id::{NodeId, RequestId, Revision, SlotId};
use crate::reason::Cause;
use crate::refusal::Refusal;
use crate::spec::{Mode, OnQuorumLoss, ServiceSpec};
use crate::state::State;
use crate::state::apply::Outcome;
use crate::state::job::{RunOutcome, RunResult};
use crate::state::slot::{InstanceState, Phase, Placement, Slot};
use crate::time::Timestamp;

/// The maximum number of rounds of planning and execution in a simulation.
pub(super) const MAX_ROUNDS: usize = 200;

/// The changes after these nodes are lost, all waits have expired and the cluster has settled.
#[must_use]
pub fn simulate(state: &State, lost: &[NodeId], now: Timestamp, budget: &Budget<'_>) -> Vec<Item> {
    changes_after_loss(state, lost, now, budget, |item| reject_failing_target(state, item))
}

/// `review` may change the line of each instance that the scheduler places.
fn changes_after_loss(
    state: &State,
    lost: &[NodeId],
    now: Timestamp,
    budget: &Budget<'_>,
    review: impl FnMut(&mut Item),
) -> Vec<Item> {
    if !keeps_quorum(state, lost) {
        return without_quorum(state, lost);
    }

    let mut after = state.clone();
    for session in lost.iter().filter_map(|node| state.nodes.get(node)?.session) {
        let plan = super::plan_after_loss(&after, session, now);
        after = after.without_host_of(session).with_plan(&plan);
    }
    let then = now.plus(longest_replace_after(state));
    let settled = settle(after, then, budget);
    let mut items = difference(state, &settled, then, budget);

    // The instances of promotable and pinned services stay with their data, and are assessed separately.
    let members = replicas::after_loss(state, lost, now);
    items.retain(|item| members.iter().all(|member| member.instance != item.instance));
    items.iter_mut().for_each(review);
    items.extend(members);
    volumes::add_effects(state, lost, &mut items);
    items.sort_by(|a, b| a.instance.cmp(&b.instance));

    // The time since a simulated loss is an artefact of the simulation.
    let lost_names: Vec<String> = lost.iter().map(|node| state.name_of(*node)).collect();
    for verdict in items.iter_mut().flat_map(|item| &mut item.refusals) {
        if lost_names.contains(&verdict.node) {
            verdict.reasons = vec!["is lost in this simulation".to_owned()];
        }
    }
    items
}

/// A failover goes to a node with a failed probe only if there is no other, and is expected to fail there.
fn reject_failing_target(state: &State, item: &mut Item) {
    let id_of = |name: &Option<String>| Some(state.node_named(name.as_deref()?)?.id);
    let Some(service) = state.services.get(&item.service) else { return };
    let Some(from) = id_of(&item.node) else { return };
    let Some(to) = id_of(&item.to) else { return };

    if let Some(why) = failed_probe(state, &service.spec, Some(from), to) {
        item.reason = format!("no working node can take it: {} {why}", state.name_of(to));
        item.action = ItemAction::Unplaced;
        item.to = None;
    }
}

/// Whether every exclusive instance and every primary on a node would run on another one after its loss. The attempt of a job
/// is not considered, because it cannot end while its agent is down. A failed probe prevents no failover.
#[must_use]
pub fn can_replace(state: &State, node: NodeId, now: Timestamp, budget: &Budget<'_>) -> bool {
    let must_fail_over = |id: &SlotId| {
        let is_exclusive =
            state.services.get(&id.service).is_some_and(|service| service.spec.mode == Mode::Exclusive);
        let is_here =
            state.slots.get(id).and_then(Slot::current).is_some_and(|placement| placement.node == node);
        is_here && (is_exclusive || state.is_primary(id))
    };
    let stays_down = |item: &Item| {
        item.action == ItemAction::Unplaced && item.instance.as_ref().is_some_and(must_fail_over)
    };

    let items = changes_after_loss(state, &[node], now, budget, |_| {});
    // An incomplete simulation proves nothing.
    !items.iter().any(stays_down) && !budget.has_ended()
}

/// The time after which no service waits any longer for a lost host to return.
pub(super) fn longest_replace_after(state: &State) -> Duration {
    let longest = state.services.values().map(|s| s.spec.replace_after).max().unwrap_or_default();
    longest + Duration::from_secs(1)
}

/// Whether the voters that remain without these nodes are a majority that does not depend on a slow link.
#[must_use]
pub fn keeps_quorum(state: &State, lost: &[NodeId]) -> bool {
    if lost.iter().any(|node| state.membership.contains(*node)) {
        return has_quorum_after_election(state, |node| is_left(state, lost, node));
    }
    keeps_majority(state, lost)
}

/// Whether the voters that remain without these nodes are a majority, regardless of their links.
#[must_use]
pub fn keeps_majority(state: &State, lost: &[NodeId]) -> bool {
    // A state without voters belongs to a scenario, which concerns only placement.
    state.membership.configs.is_empty() || state.membership.is_majority(|node| is_left(state, lost, node))
}

fn is_left(state: &State, lost: &[NodeId], node: NodeId) -> bool {
    !lost.contains(&node) && state.nodes.get(&node).is_some_and(|node| node.session.is_some())
}

/// Without a quorum nothing is rescheduled, and primaries and services with `on_quorum_loss = "stop"` stop on every node.
pub(super) fn without_quorum(state: &State, lost: &[NodeId]) -> Vec<Item> {
    let mut items = Vec::new();

    for (id, slot) in &state.slots {
        let Some(placement) = slot.current().filter(|placement| placement.session.is_some()) else {
            continue;
        };
        let service = state.services.get(&id.service);
        let stops = service.is_some_and(|service| service.spec.on_quorum_loss == OnQuorumLoss::Stop);
        let reason = if lost.contains(&placement.node) {
            "its host is lost, and nothing is rescheduled without a quorum"
        } else if stops || state.is_primary(id) {
            "it stops on every node without a quorum"
        } else {
            continue;
        };

        let node = Some(state.name_of(placement.node));
        items.push(Item { node, ..Item::about(id.clone(), ItemAction::Unplaced, reason.to_owned()) });
    }
    items
}

/// Previews `service apply`: the specs that change, and the resulting plan.
///
/// # Errors
/// The refusal that `apply` would return.
pub fn plan_for_services(
    state: &State,
    specs: &[ServiceSpec],
    now: Timestamp,
    budget: &Budget<'_>,
) -> Result<Vec<Item>, Refusal> {
    let mut after = state.clone();
    let put = Command::PutServices { services: specs.to_vec(), if_revision: None };
    run(&mut after, put, now).reply?;

    // Hosts have not probed the new requirements yet, so assume that they are met.
    let sessions: Vec<_> = after.sessions.keys().copied().collect();
    for id in sessions {
        if let Some(session) = after.sessions.get_mut(&id) {
            session.looked = after.revision;
        }
    }

    let mut items: Vec<Item> = specs.iter().map(|spec| line_of_spec(state, spec)).collect();
    if budget.lasts() {
        items.extend(items_of_plan(&after, &plan(&after, now), now, budget));
        items.extend(later_restarts(state, &after, specs, &items));
    }
    Ok(items)
}

/// The line that says how a spec changes its service.
fn line_of_spec(state: &State, spec: &ServiceSpec) -> Item {
    let (action, reason) = match state.services.get(&spec.name) {
        None => (ItemAction::Create, "the service is new"),
        Some(_) if state.has_spec(spec) => (ItemAction::Keep, "the service spec is unchanged"),
        Some(old) => (ItemAction::Change, effect_of_change(&old.spec, spec)),
    };
    Item {
        service: spec.name.clone(),
        instance: None,
        node: None,
        to: None,
        action,
        reason: reason.to_owned(),
        cause: Cause::Other,
        refusals: Vec::new(),
    }
}

fn effect_of_change(old: &ServiceSpec, new: &ServiceSpec) -> &'static str {
    let needs_rollout = old.needs_rollout(new);
    if old.pinned && !new.pinned {
        "the instances are no longer pinned, and can be moved away from their data"
    } else if needs_rollout && new.pinned {
        "the change affects running tasks: the instances are restarted one at a time, each on its own node"
    } else if new.pinned && !old.pinned {
        "the instances are pinned to their nodes; running tasks are not affected"
    } else if needs_rollout && new.mode.is_promotable() {
        "the change affects running tasks: the standbys are restarted one at a time, then the primary"
    } else if needs_rollout {
        "the change affects running tasks: the instances are restarted one at a time"
    } else if !old.files().eq(new.files()) {
        "files change: they are replaced on all instances at once, without a restart"
    } else {
        "the service spec changes; running tasks are not affected"
    }
}

/// The instances that the rollouts of `specs` restart after their first step, which is in `planned`.
fn later_restarts(before: &State, after: &State, specs: &[ServiceSpec], planned: &[Item]) -> Vec<Item> {
    let planned: BTreeSet<&SlotId> = planned.iter().filter_map(|item| item.instance.as_ref()).collect();
    let mut items = Vec::new();

    for spec in specs {
        let begins_rollout = before.services.get(&spec.name).is_some_and(|old| old.spec.needs_rollout(spec));
        if !begins_rollout {
            continue;
        }
        let Some(service) = after.services.get(&spec.name) else { continue };
        let reason = if spec.update.canary > 0 {
            "later in the rollout, which waits for approval after its canary instances"
        } else {
            "later in the rollout"
        };

        for (id, slot) in after.slots_of(&spec.name) {
            if planned.contains(id) || !after.wants(id) {
                continue;
            }
            if let Some(placement) = slot.current()
                && placement.phase == Phase::Active
                && service.is_outdated(placement)
            {
                items.push(Item {
                    node: Some(after.name_of(placement.node)),
                    to: Some(after.name_of(placement.node)),
                    ..Item::about(id.clone(), ItemAction::Restart, reason.to_owned())
                });
            }
        }
    }
    items
}

/// Previews the final result of a drain without a deadline. Instances that stay on the node have no eligible target.
///
/// # Errors
/// The refusal that `apply` would return.
pub fn drain_preview(
    state: &State,
    node: NodeId,
    force: bool,
    now: Timestamp,
    budget: &Budget<'_>,
) -> Result<Vec<Item>, Refusal> {
    let mut after = state.clone();
    let options = DrainOptions { deadline: None, max_parallel: 0, force };
    run(&mut after, Command::ChangeNode { node, change: NodeChange::Drain(options) }, now).reply?;

    // No switchover ends in a simulation, so it continues at the time when the other instances stop waiting for them.
    let held_until = after.nodes.get(&node).and_then(|node| super::drain::wait_for_switchovers(&after, node));
    let now = held_until.map_or(now, |until| until.max(now));
    let settled = settle(after.clone(), now, budget);

    let mut items = difference(state, &settled, now, budget);
    for item in &mut items {
        // An instance of an `everywhere` service has no other node, so it stops rather than being unplaced.
        if item.action == ItemAction::Unplaced && item.node.is_some() {
            item.action = ItemAction::Stop;
            item.reason = format!("{} is being drained", state.name_of(node));
            item.cause = Cause::Other;
        }
    }

    if budget.has_ended() {
        // Instances that have not moved yet may still have an eligible target.
        return Ok(items);
    }
    for (slot, reason) in super::drain_blocked(&settled, node, now) {
        let item = match replicas::switchover(&after, &slot, node, now) {
            Some(switchover) => switchover,
            None => Item {
                node: Some(state.name_of(node)),
                cause: reason.cause,
                ..Item::about(slot, ItemAction::Keep, reason.text.into_owned())
            },
        };
        items.push(item);
    }
    Ok(items)
}

/// Previews `rebalance`.
#[must_use]
pub fn rebalance_items(state: &State, now: Timestamp, budget: &Budget<'_>) -> Vec<Item> {
    items_of_plan(state, &rebalance(state, now, budget), now, budget)
}

/// Plans and executes until no action is left.
pub(super) fn settle(mut state: State, now: Timestamp, budget: &Budget<'_>) -> State {
    for _ in 0..MAX_ROUNDS {
        if !budget.lasts() {
            break;
        }

        state.assume_ready();
        let before = state.clone();
        let plan = plan(&state, now);
        if !plan.actions.is_empty() {
            state = state.with_plan(&plan);
        }
        simulate_hosts(&mut state, now);

        let is_unchanged = before.slots.ptr_eq(&state.slots) || before.slots == state.slots;
        if plan.actions.is_empty() && is_unchanged {
            break;
        }
    }
    state
}

/// Simulates that every host stops and starts its instances as requested.
fn simulate_hosts(state: &mut State, now: Timestamp) {
    for report in reports(state) {
        if !hides_min_ready(state, &report) {
            replicas::simulate_report(state, &report, now);
        }
    }
}

/// Whether a report would heal a failing instance, and so hide that `min_ready` blocks the stop of another one.
fn hides_min_ready(state: &State, report: &Command) -> bool {
    let Command::Observe(seen) = report else { return false };
    let placement = state.slots.get(&seen.slot).and_then(|slot| slot.placement(seen.generation));
    placement.is_some_and(is_up)
        && state.services.get(&seen.slot.service).is_some_and(|service| service.spec.min_ready.is_some())
}

/// The reports that hosts would send after executing all pending requests.
#[must_use]
pub fn reports(state: &State) -> Vec<Command> {
    state.slots.iter().flat_map(|(slot, entry)| reports_of(state, slot, entry)).collect()
}

/// [`reports`] for one slot.
pub(super) fn reports_of(state: &State, slot: &SlotId, entry: &Slot) -> Vec<Command> {
    let reachable = entry.placements.iter().filter(|placement| placement.session.is_some());
    reachable.filter_map(|placement| report_of(state, slot, placement)).collect()
}

/// The next report on one placement, if its host has something to do.
fn report_of(state: &State, slot: &SlotId, placement: &Placement) -> Option<Command> {
    let stopped = |why| {
        Command::Stopped(Stopped {
            slot: slot.clone(),
            node: placement.node,
            session: placement.session,
            generation: placement.generation,
            guard_boot: state.session_of(placement.node).map(|session| session.guard_boot),
            why,
        })
    };

    match placement.phase {
        Phase::Revoking { .. } => Some(stopped(StopCause::Revoked)),
        Phase::Active if !placement.is_running() => Some(Command::Observe(Observation {
            slot: slot.clone(),
            node: placement.node,
            generation: placement.generation,
            state: InstanceState::Running,
            restarts: placement.observed.restarts,
            message: None,
            restarted_for: None,
            updated: placement.updated(),
        })),
        // The rest of an update follows only if its release command succeeds.
        Phase::Active if state.services.get(&slot.service)?.spec.release_of().is_some() => {
            Some(stopped(StopCause::Finished(RunResult::new(RunOutcome::Succeeded, ""))))
        }
        Phase::Active | Phase::Orphaned { .. } => None,
    }
}

fn run(state: &mut State, command: Command, now: Timestamp) -> Outcome {
    let at = Revision(state.revision.0 + 1);
    let actor = "simulation".into();
    state.apply(at, &Proposal { stamp: now, request: RequestId::default(), actor, command })
}

//! Moves all instances off draining nodes, starting the replacement first where overlap is allowed. An instance with no
//! eligible target stays until the drain deadline. The switchovers of the node's primaries come first.

use std::collections::BTreeSet;
use std::time::Duration;

use super::moves::{ask, relocate, settled};
use super::placement_query::Purpose;
use super::plan_context::PlanContext;
use crate::id::{Generation, NodeId, ServiceName, SlotId};
use crate::promotion::{self, ElectionCause, ReplicaSet};
use crate::spec::Mode;
use crate::state::State;
use crate::state::node::Node;
use crate::state::slot::{Phase, Placement, Slot};
use crate::time::Timestamp;

/// The other instances wait this long at most for the switchovers. Their starts would take CPU time from the databases while
/// clients wait for those.
const SWITCHOVER_WAIT: Duration = Duration::from_secs(3);

pub(super) fn drain(context: &mut PlanContext<'_>) {
    let is_drained_now = |node: &&Node| node.drain.is_some() && node.session.is_some() && !node.maintenance;
    let draining: Vec<NodeId> =
        context.state.nodes.values().filter(is_drained_now).map(|node| node.id).collect();
    for node in draining {
        drain_node(context, node);
    }
}

fn drain_node(context: &mut PlanContext<'_>, node: NodeId) {
    let overdue = context.node(node).and_then(Node::drain_deadline).is_some_and(|at| at <= context.now);
    let held_until = context.node(node).and_then(|node| wait_for_switchovers(&context.state, node));
    if !overdue && held_until.is_some_and(|until| context.now < until) {
        return;
    }

    let is_everywhere = |id: &SlotId| {
        context.service(&id.service).is_some_and(|service| service.spec.mode == Mode::Everywhere)
    };
    let (everywhere, others): (Vec<_>, Vec<_>) =
        placements_in_order(context, node).into_iter().partition(|(id, _)| is_everywhere(id));

    for (slot, generation) in &others {
        if may_start_move(context, node) || overdue {
            evict(context, node, slot, *generation, overdue);
        }
    }

    // An instance of an `everywhere` service has no other node. It stops after all others have left, or at the deadline.
    for (slot, generation) in &everywhere {
        let may_end = overdue || (others.is_empty() && may_start_move(context, node));
        if may_end && is_active(context, slot, *generation) {
            context.revoke(slot, *generation, &format!("{} is being drained", context.name(node)));
        }
    }
}

/// The time until which the drain of a node waits, if a switchover away from it is in progress.
pub(super) fn wait_for_switchovers(state: &State, node: &Node) -> Option<Timestamp> {
    let since = node.drain?.since;
    let is_switching_over = |set: &ReplicaSet| {
        let Some(member) = set.member_on(node.id) else { return false };
        match &set.phase {
            promotion::Phase::Electing(election) => election.cause == ElectionCause::Switchover,
            promotion::Phase::Serving(primary) if primary.member == member => primary.switchover.is_some(),
            promotion::Phase::Serving(primary) => primary.since >= since && !primary.is_open,
        }
    };
    state.replica_sets.values().any(|set| is_switching_over(set)).then(|| since.plus(SWITCHOVER_WAIT))
}

/// All slots on a draining node are in the work queue.
fn placements_on<'a>(
    context: &'a PlanContext<'_>,
    node: NodeId,
) -> impl Iterator<Item = (&'a SlotId, &'a Placement)> {
    let held = context.work_queue.held.iter().filter_map(|id| Some((id, context.slot(id)?)));
    held.flat_map(|(id, slot)| slot.placements.iter().map(move |placement| (id, placement)))
        .filter(move |(_, placement)| placement.node == node)
}

/// The placements on the node. Dependencies come first, so that their dependants can follow once they run again; then by
/// priority.
fn placements_in_order(context: &PlanContext<'_>, node: NodeId) -> Vec<(SlotId, Generation)> {
    let mut here: Vec<_> =
        placements_on(context, node).map(|(id, placement)| (id.clone(), placement.generation)).collect();
    here.sort_by_cached_key(|(id, _)| {
        let priority = context.service(&id.service).map_or(0, |service| service.spec.priority);
        (awaited(context, &id.service), std::cmp::Reverse(priority))
    });
    here
}

/// The number of services that must run before this one, directly or transitively.
fn awaited(context: &PlanContext<'_>, service: &ServiceName) -> usize {
    let mut seen = BTreeSet::new();
    let mut open = vec![service.clone()];
    while let Some(name) = open.pop() {
        let Some(service) = context.service(&name) else { continue };
        for before in &service.spec.placement.after {
            if seen.insert(before.clone()) {
                open.push(before.clone());
            }
        }
    }
    seen.len()
}

/// Moves one placement off a draining node, or stops it if it cannot move and need not wait.
fn evict(context: &mut PlanContext<'_>, node: NodeId, slot: &SlotId, generation: Generation, overdue: bool) {
    if let Some(from) = settled(context, slot)
        && from.generation == generation
        && let Some(choice) = ask(context, slot, Purpose::Leave(node))
    {
        // The instance on the target keeps its reason after the drain has ended.
        let lasting_reason = format!("drain of {}", context.name(node));
        relocate(context, slot, &from, &choice, &lasting_reason);
    }

    let why = format!("{} is being drained", context.name(node));
    if overdue && is_active(context, slot, generation) {
        // A primary whose node also shuts down stops before its last standby. It would otherwise keep records that no standby has.
        if context.state.describe_need(slot).is_some()
            && let Some((primary, primary_generation)) =
                context.state.primary_to_stop_before(slot, context.now)
        {
            if is_active(context, &primary, primary_generation) {
                context.revoke(
                    &primary,
                    primary_generation,
                    "its node and that of its last standby are shutting down",
                );
            }
            return;
        }
        context.revoke(slot, generation, &format!("{why}, and the deadline has passed"));
    }

    // An instance of a promotable or pinned service is stopped, and returns to its data after the drain.
    if context.state.stays_with_data(&slot.service)
        && is_active(context, slot, generation)
        && context.state.describe_need(slot).is_none()
    {
        context.revoke(slot, generation, &why);
    }
}

fn is_active(context: &PlanContext<'_>, slot: &SlotId, generation: Generation) -> bool {
    let placement = context.slot(slot).and_then(|entry| entry.placement(generation));
    placement.is_some_and(|placement| placement.phase == Phase::Active)
}

/// Whether the drain may begin another move.
fn may_start_move(context: &PlanContext<'_>, node: NodeId) -> bool {
    let drain = context.node(node).and_then(|node| node.drain);
    let limit = drain.map_or(0, |drain| drain.options.max_parallel);
    if limit == 0 {
        return true;
    }

    let is_moving = |(id, placement): &(&SlotId, &Placement)| {
        let current = context.slot(id).and_then(Slot::current);
        let is_superseded = current.is_some_and(|current| current.generation != placement.generation);
        is_superseded || placement.is_revoking()
    };
    let moving = placements_on(context, node).filter(is_moving).count();
    u32::try_from(moving).is_ok_and(|moving| moving < limit)
}

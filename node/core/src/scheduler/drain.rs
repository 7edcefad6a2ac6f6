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
use crate::state::slot::{Phase, Placement};
use crate::time::Timestamp;

/// The other instances wait this long at most for the switchovers. Their starts would take CPU time from the databases while
/// clients wait for those.
const SWITCHOVER_WAIT: Duration = Duration::from_secs(3);

pub(super) fn drain(context: &mut PlanContext<'_>) {
    let draining =
        context.state.nodes.values().filter(|n| n.drain.is_some() && n.session.is_some() && !n.maintenance);
    for node in draining.map(|n| n.id).collect::<Vec<_>>() {
        drain_node(context, node);
    }
}

fn drain_node(context: &mut PlanContext<'_>, node: NodeId) {
    let overdue = context.node(node).and_then(Node::drain_deadline).is_some_and(|at| at <= context.now);
    let held_until = context.node(node).and_then(|node| wait_for_switchovers(&context.state, node));
    if !overdue && held_until.is_some_and(|until| context.now < until) {
        return;
    }

    let here = placements(context, node);
    let everywhere =
        |id: &SlotId| context.service(&id.service).is_some_and(|s| s.spec.mode == Mode::Everywhere);
    let (last, first): (Vec<_>, Vec<_>) = here.into_iter().partition(|(id, _)| everywhere(id));
    for (slot, generation) in &first {
        if may_start_move(context, node) || overdue {
            empty(context, node, slot, *generation, overdue);
        }
    }
    let is_empty = first.is_empty();
    for (slot, generation) in &last {
        let may_end = overdue || (is_empty && may_start_move(context, node));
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
    held.flat_map(move |(id, slot)| {
        slot.placements.iter().filter(move |p| p.node == node).map(move |p| (id, p))
    })
}

/// The placements on the node. Dependencies come first, so that their dependants can follow once they run again; then by
/// priority.
fn placements(context: &PlanContext<'_>, node: NodeId) -> Vec<(SlotId, Generation)> {
    let mut here: Vec<_> = placements_on(context, node).map(|(id, p)| (id.clone(), p.generation)).collect();
    here.sort_by_cached_key(|(id, _)| {
        let priority = context.service(&id.service).map_or(0, |s| s.spec.priority);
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

fn empty(context: &mut PlanContext<'_>, node: NodeId, slot: &SlotId, generation: Generation, overdue: bool) {
    let why = format!("{} is being drained", context.name(node));
    // The instance on the target keeps its reason after the drain has ended.
    let lasting_reason = format!("drain of {}", context.name(node));
    let from = settled(context, slot).filter(|p| p.generation == generation);
    if let Some((from, choice)) = from.zip(ask(context, slot, Purpose::Leave(node))) {
        relocate(context, slot, &from, &choice, &lasting_reason);
    }
    let last_standby =
        context.state.describe_need(slot).filter(|_| overdue && is_active(context, slot, generation));
    if let Some((primary, generation)) =
        last_standby.and_then(|_| context.state.primary_to_stop_before(slot, context.now))
    {
        if is_active(context, &primary, generation) {
            context.revoke(&primary, generation, "its node and that of its last standby are shutting down");
        }
        return;
    }
    if overdue && is_active(context, slot, generation) {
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
    let placement = context.slot(slot).and_then(|s| s.placement(generation));
    placement.is_some_and(|p| matches!(p.phase, Phase::Active))
}

/// Whether the drain may begin another move.
fn may_start_move(context: &PlanContext<'_>, node: NodeId) -> bool {
    let limit = context.node(node).and_then(|n| n.drain).map_or(0, |d| d.options.max_parallel);
    if limit == 0 {
        return true;
    }
    let on_its_way = |(id, p): &(&SlotId, &Placement)| {
        let superseded =
            context.slot(id).and_then(|s| s.current()).is_some_and(|c| c.generation != p.generation);
        superseded || p.is_revoking()
    };
    let under_way = placements_on(context, node).filter(on_its_way).count();
    u32::try_from(under_way).is_ok_and(|n| n < limit)
}

//! Finds the stops that the scheduler would plan now, but that `min_ready` or the needs of a database forbid.

use std::collections::BTreeSet;

use super::moves::{ask, settled};
use super::placement_query::Purpose;
use super::plan_context::PlanContext;
use super::run_work_queue;
use super::work_queue::is_at_rest;
use crate::id::{NodeId, SlotId};
use crate::plan::{Action, ActionKind};
use crate::reason::Reason;
use crate::state::State;
use crate::state::service::Service;
use crate::state::slot::Placement;
use crate::time::Timestamp;

/// A stop that waits for more instances to be ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockedStop {
    /// The instance.
    pub slot: SlotId,
    /// Its node.
    pub node: NodeId,
    /// The purpose of the stop, such as a restart.
    pub purpose: String,
    /// The reason why it is refused.
    pub reason: Reason,
}

/// Returns the first blocked stop of each service. Those of drains are left to [`drain_blocked`](super::drain_blocked).
#[must_use]
pub fn blocked_stops(state: &State, now: Timestamp) -> Vec<BlockedStop> {
    // This check is much cheaper than planning.
    let mut limited = state.services.values().filter(|service| limits_stops(service));
    if !limited.any(|service| may_need_stop(state, service)) || state.is_held() {
        return Vec::new();
    }

    // Plan only the occupied slots of the services that limit their stops.
    let is_limited =
        |id: &SlotId| state.services.get(&id.service).is_some_and(|service| limits_stops(service));
    let mut context = PlanContext::new(state, now);
    context.work_queue.clear_vacant();
    context.work_queue.held.retain(is_limited);
    context.blocked = Some(Vec::new());
    run_work_queue(&mut context);

    let refused = context.blocked.take().unwrap_or_default();
    let mut stops: Vec<BlockedStop> =
        refused.into_iter().filter_map(|(action, reason)| blocked_stop(&context, action, reason)).collect();
    stops.sort_by(|a, b| a.slot.cmp(&b.slot));
    stops.dedup_by(|a, b| a.slot.service == b.slot.service);
    stops
}

/// Whether a running or pinned instance of the service is unwanted or needs an action other than a drain.
fn may_need_stop(state: &State, service: &Service) -> bool {
    let no_drains = BTreeSet::new();
    state.slots_of(&service.spec.name).any(|(id, slot)| {
        let is_protected =
            slot.placements.iter().any(|placement| placement.is_running() || service.spec.pinned);
        is_protected && !(state.wants(id) && is_at_rest(service, slot, &no_drains))
    })
}

fn limits_stops(service: &Service) -> bool {
    service.spec.min_ready.is_some() || service.spec.mode.is_promotable()
}

fn blocked_stop(context: &PlanContext<'_>, action: Action, reason: Reason) -> Option<BlockedStop> {
    let ActionKind::Revoke { generation, .. } = action.kind else { return None };
    let node = context.slot(&action.slot)?.placement(generation)?.node;
    if context.is_draining(node) {
        return None;
    }

    // The rest explains the choice of the target.
    let purpose = action.reason.split("; ").next()?.to_owned();
    Some(BlockedStop { slot: action.slot, node, purpose, reason })
}

/// Returns the reason why `min_ready` keeps an instance on a draining node. There is none while its replacement has yet to be
/// placed and a node can take it.
pub(super) fn blocks_drain(
    context: &PlanContext<'_>,
    slot: &SlotId,
    placement: &Placement,
) -> Option<Reason> {
    let why = context.state.min_ready_obstacle(slot, placement.generation, context.now)?;

    let is_movable = settled(context, slot).is_some_and(|current| current.generation == placement.generation);
    if is_movable && ask(context, slot, Purpose::Leave(placement.node)).is_some() {
        return None;
    }
    Some(why)
}

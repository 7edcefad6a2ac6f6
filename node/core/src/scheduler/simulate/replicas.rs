//! Predicts the effect of a loss or a drain on promotable services. Their instances stay with their data, so the question is
//! not where an instance would go, but whether the service would still elect a primary and commit.

use std::cmp::Reverse;

use crate::command::Command;
use crate::id::{NodeId, SlotId};
use crate::problem::replication::Assessment;
use crate::scheduler::item::{Item, ItemAction};
use crate::state::State;
use crate::time::Timestamp;

/// Applies a simulated report. Simulated hosts respond to no election, so the sets are kept as they are; otherwise a service
/// that survives would appear to be down to the services that start after it.
pub(in crate::scheduler) fn suppose(state: &mut State, report: &Command, now: Timestamp) {
    let sets = state.replica_sets.clone();
    state.suppose(report, now);
    state.replica_sets = sets;
}

/// One line for each instance of a promotable service on the lost nodes. `Unplaced` means that the service accepts no writes.
pub(in crate::scheduler) fn after_loss(state: &State, lost: &[NodeId], now: Timestamp) -> Vec<Item> {
    let members = state.replica_sets.iter().flat_map(|(service, set)| {
        let slot = |node: &NodeId| Some(SlotId { service: service.clone(), index: set.member_on(*node)? });
        lost.iter().filter_map(slot).collect::<Vec<_>>()
    });
    members.filter(|slot| state.wants(slot)).filter_map(|slot| lost_member(state, slot, lost, now)).collect()
}

fn lost_member(state: &State, slot: SlotId, lost: &[NodeId], now: Timestamp) -> Option<Item> {
    let assessment = Assessment::of(state, &slot.service, now)?;
    let (set, context) = (assessment.set, &assessment.context);
    let node = set.members.get(&slot.index)?.node?;
    let outage = assessment.outage_after_loss(|node| lost.contains(&node));
    let (action, to, reason) = match outage {
        _ if assessment.report(slot.index).is_none() => {
            (ItemAction::Keep, None, "it is not running".to_owned())
        }
        Some(outage) => (ItemAction::Unplaced, None, outage),
        None if set.is_primary(slot.index) => {
            let is_left =
                |id| set.members.get(id).and_then(|m| m.node).is_some_and(|node| !lost.contains(&node));
            let standbys =
                context.hosts.iter().filter(|(id, _)| is_left(*id) && set.is_in_sync(context, **id));
            let best = standbys
                .max_by_key(|(id, host)| (set.can_take_over(context, **id), host.weight, Reverse(**id)));
            let reason = "the primary role passes to the standby with the most recent data";
            (ItemAction::Move, best.map(|(_, host)| host.name.clone()), reason.to_owned())
        }
        None => (ItemAction::Keep, None, "the service keeps committing without this standby".to_owned()),
    };
    let (service, node) = (slot.service.clone(), Some(state.name_of(node)));
    Some(Item { service, instance: Some(slot), node, to, action, reason, refusals: Vec::new() })
}

/// The line for a primary that a drain would switch over. `draining` is the state in which the drain has begun.
pub(super) fn switchover(draining: &State, slot: &SlotId, node: NodeId, now: Timestamp) -> Option<Item> {
    let assessment = Assessment::of(draining, &slot.service, now)?;
    let (to, _) = assessment.set.primary().filter(|primary| primary.member == slot.index)?.switchover?;
    let to = assessment.context.hosts.get(&to)?.name.clone();
    let (action, reason) = match assessment.outage_after_loss(|lost| lost == node) {
        None => (
            ItemAction::Move,
            format!("the primary role is switched over to {to}, then the instance is stopped"),
        ),
        Some(_) => (
            ItemAction::Keep,
            format!(
                "the primary role is switched over to {to}, but commits would wait without this instance"
            ),
        ),
    };
    Some(Item {
        service: slot.service.clone(),
        instance: Some(slot.clone()),
        node: Some(draining.name_of(node)),
        to: Some(to).filter(|_| action == ItemAction::Move),
        action,
        reason,
        refusals: Vec::new(),
    })
}

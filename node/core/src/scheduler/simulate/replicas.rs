//! Predicts the effect of a loss or a drain on promotable and pinned services. Their instances stay with their data, so the question is
//! not where an instance would go, but whether the service would still elect a primary and commit.

use std::cmp::Reverse;

use crate::command::Command;
use crate::id::{NodeId, SlotId};
use crate::problem::replication::Assessment;
use crate::scheduler::item::{Item, ItemAction};
use crate::spec::ServiceSpec;
use crate::state::State;
use crate::state::node::Node;
use crate::state::slot::{Placement, Slot};
use crate::time::Timestamp;

/// Applies a simulated report. Simulated hosts respond to no election, so the sets are kept as they are; otherwise a service
/// that survives would appear to be down to the services that start after it.
pub(in crate::scheduler) fn simulate_report(state: &mut State, report: &Command, now: Timestamp) {
    let sets = state.replica_sets.clone();
    state.simulate_report(report, now);
    state.replica_sets = sets;
}

/// One line for each instance of a promotable or pinned service on the lost nodes. `Unplaced` means that the service accepts no
/// writes, or has too few instances.
pub(in crate::scheduler) fn after_loss(state: &State, lost: &[NodeId], now: Timestamp) -> Vec<Item> {
    let members = state.replica_sets.iter().flat_map(|(service, set)| {
        let slot = |node: &NodeId| Some(SlotId { service: service.clone(), index: set.member_on(*node)? });
        lost.iter().filter_map(slot).collect::<Vec<_>>()
    });
    let items =
        members.filter(|slot| state.wants(slot)).filter_map(|slot| lost_member(state, slot, lost, now));
    let pinned = state.services.values().filter(|service| service.wanted && service.spec.pinned);
    items.chain(pinned.flat_map(|service| lost_pinned(state, &service.spec, lost))).collect()
}

/// A pinned service needs `min_ready` running instances, or one if it declares none.
fn lost_pinned(state: &State, spec: &ServiceSpec, lost: &[NodeId]) -> Vec<Item> {
    let slot = |index| SlotId { service: spec.name.clone(), index };
    let runs =
        |index| state.slots.get(&slot(index)).and_then(Slot::current).is_some_and(Placement::is_running);
    let (gone, others): (Vec<_>, Vec<_>) =
        state.members(&spec.name).partition(|(_, node)| lost.contains(&node.id));
    let left: u32 = others.iter().map(|(index, _)| u32::from(runs(*index))).sum();
    let remain = format!("{left} of {} instances would be ready", state.pinned_indexes(&spec.name).end);
    let line = |(index, node): (u64, &Node)| {
        let (action, effect) = match spec.min_ready {
            _ if !runs(index) => (ItemAction::Keep, "it is not ready now".to_owned()),
            Some(least) if left < least => {
                (ItemAction::Unplaced, format!("{remain}, but min_ready is {least}"))
            }
            _ if left == 0 => (ItemAction::Unplaced, remain.clone()),
            _ => (ItemAction::Keep, remain.clone()),
        };
        Item {
            service: spec.name.clone(),
            instance: Some(slot(index)),
            node: Some(node.name.to_string()),
            to: None,
            action,
            reason: format!("it is pinned and is not replaced; {effect}"),
            refusals: Vec::new(),
        }
    };
    gone.into_iter().map(line).collect()
}

fn lost_member(state: &State, slot: SlotId, lost: &[NodeId], now: Timestamp) -> Option<Item> {
    let assessment = Assessment::of(state, &slot.service, now)?;
    let set = assessment.set;
    let context = &assessment.context;
    let node = set.members.get(&slot.index)?.node?;
    let outage = assessment.outage_after_loss(|node| lost.contains(&node));
    let (action, to, reason) = match outage {
        _ if assessment.report(slot.index).is_none() => {
            (ItemAction::Keep, None, "it is not running".to_owned())
        }
        _ if set.is_read_only(slot.index) => {
            (ItemAction::Keep, None, "commits and elections do not need this read-only standby".to_owned())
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
            (ItemAction::Failover, best.map(|(_, host)| host.name.clone()), reason.to_owned())
        }
        None => (ItemAction::Keep, None, "the service keeps committing without this standby".to_owned()),
    };
    let service = slot.service.clone();
    let node = Some(state.name_of(node));
    Some(Item { service, instance: Some(slot), node, to, action, reason, refusals: Vec::new() })
}

/// The line for a primary that a drain would switch over. `draining` is the state in which the drain has begun.
pub(super) fn switchover(draining: &State, slot: &SlotId, node: NodeId, now: Timestamp) -> Option<Item> {
    let assessment = Assessment::of(draining, &slot.service, now)?;
    let (to, _) = assessment.set.primary().filter(|primary| primary.member == slot.index)?.switchover?;
    let to = assessment.context.hosts.get(&to)?.name.clone();
    let (action, reason) = match assessment.outage_after_loss(|lost| lost == node) {
        None => (
            ItemAction::Switchover,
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
        to: Some(to).filter(|_| action == ItemAction::Switchover),
        action,
        reason,
        refusals: Vec::new(),
    })
}

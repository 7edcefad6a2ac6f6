//! Predicts the effect of a loss or a drain on promotable and pinned services. Their instances stay with their data, so the question is
//! not where an instance would go, but whether the service would still elect a primary and commit.

use std::cmp::Reverse;

use crate::command::Command;
use crate::id::{NodeId, SlotId};
use crate::problem::replication::Assessment;
use crate::scheduler::item::{Item, ItemAction};
use crate::spec::ServiceSpec;
use crate::state::State;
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
    let mut items = Vec::new();

    for (service, set) in &state.replica_sets {
        for index in lost.iter().filter_map(|node| set.member_on(*node)) {
            let slot = SlotId { service: service.clone(), index };
            if state.wants(&slot)
                && let Some(item) = lost_member(state, slot, lost, now)
            {
                items.push(item);
            }
        }
    }

    for service in state.services.values().filter(|service| service.wanted && service.spec.pinned) {
        items.extend(lost_pinned(state, &service.spec, lost));
    }
    items
}

/// A pinned service needs `min_ready` running instances, or one if it declares none.
fn lost_pinned(state: &State, spec: &ServiceSpec, lost: &[NodeId]) -> Vec<Item> {
    let slot = |index| SlotId { service: spec.name.clone(), index };
    let runs =
        |index| state.slots.get(&slot(index)).and_then(Slot::current).is_some_and(Placement::is_running);
    let (gone, others): (Vec<_>, Vec<_>) =
        state.members(&spec.name).partition(|(_, node)| lost.contains(&node.id));
    let ready: u32 = others.iter().map(|(index, _)| u32::from(runs(*index))).sum();
    let remain = format!("{ready} of {} instances would be ready", state.pinned_indexes(&spec.name).end);

    let mut items = Vec::new();
    for (index, node) in gone {
        let (action, effect) = if !runs(index) {
            (ItemAction::Keep, "it is not ready now".to_owned())
        } else if let Some(least) = spec.min_ready
            && ready < least
        {
            (ItemAction::Unplaced, format!("{remain}, but min_ready is {least}"))
        } else if ready == 0 {
            (ItemAction::Unplaced, remain.clone())
        } else {
            (ItemAction::Keep, remain.clone())
        };

        let reason = format!("it is pinned and is not replaced; {effect}");
        items.push(Item { node: Some(node.name.to_string()), ..Item::about(slot(index), action, reason) });
    }
    items
}

fn lost_member(state: &State, slot: SlotId, lost: &[NodeId], now: Timestamp) -> Option<Item> {
    let assessment = Assessment::of(state, &slot.service, now)?;
    let set = assessment.set;
    let context = &assessment.context;
    let node = set.members.get(&slot.index)?.node?;

    let mut to = None;
    let (action, reason) = if assessment.report(slot.index).is_none() {
        (ItemAction::Keep, "it is not running".to_owned())
    } else if set.is_read_only(slot.index) {
        (ItemAction::Keep, "commits and elections do not need this read-only standby".to_owned())
    } else if let Some(outage) = assessment.outage_after_loss(|node| lost.contains(&node)) {
        (ItemAction::Unplaced, outage)
    } else if set.is_primary(slot.index) {
        let survives =
            |id| set.members.get(id).and_then(|member| member.node).is_some_and(|node| !lost.contains(&node));
        let standbys = context.hosts.iter().filter(|(id, _)| survives(*id) && set.is_in_sync(context, **id));
        let best =
            standbys.max_by_key(|(id, host)| (set.can_take_over(context, **id), host.weight, Reverse(**id)));
        to = best.map(|(_, host)| host.name.clone());
        (ItemAction::Failover, "the primary role passes to the standby with the most recent data".to_owned())
    } else {
        (ItemAction::Keep, "the service keeps committing without this standby".to_owned())
    };

    Some(Item { node: Some(state.name_of(node)), to, ..Item::about(slot, action, reason) })
}

/// The line for a primary that a drain would switch over. `draining` is the state in which the drain has begun.
pub(super) fn switchover(draining: &State, slot: &SlotId, node: NodeId, now: Timestamp) -> Option<Item> {
    let assessment = Assessment::of(draining, &slot.service, now)?;
    let primary = assessment.set.primary().filter(|primary| primary.member == slot.index)?;
    let (target, _) = primary.switchover?;
    let to = assessment.context.hosts.get(&target)?.name.clone();
    let from = Some(draining.name_of(node));

    if assessment.outage_after_loss(|lost| lost == node).is_some() {
        let reason = format!(
            "the primary role is switched over to {to}, but commits would wait without this instance"
        );
        return Some(Item { node: from, ..Item::about(slot.clone(), ItemAction::Keep, reason) });
    }

    let reason = format!("the primary role is switched over to {to}, then the instance is stopped");
    Some(Item { node: from, to: Some(to), ..Item::about(slot.clone(), ItemAction::Switchover, reason) })
}

//! Predicts the effect of one operator's command on the instances.

use std::collections::BTreeSet;

use super::{run, settle};
use crate::command::Command;
use crate::id::{ServiceName, SlotId};
use crate::plan::Plan;
use crate::refusal::Refusal;
use crate::scheduler::budget::Budget;
use crate::scheduler::item::{Item, ItemAction, difference, items_of_plan};
use crate::state::State;
use crate::time::Timestamp;

/// Returns the instances that a command would affect, or `None` if it would change nothing. Steps that the scheduler takes
/// without the command are omitted.
///
/// # Errors
/// The refusal that `apply` would return.
pub fn preview(
    state: &State,
    command: Command,
    now: Timestamp,
    budget: &Budget<'_>,
) -> Result<Option<Vec<Item>>, Refusal> {
    let mut after = state.clone();
    if !run(&mut after, command, now).reply?.changed {
        return Ok(None);
    }

    let mut items: Vec<Item> =
        after.replica_sets.keys().filter_map(|service| switchover(state, &after, service)).collect();

    // Both states are settled, so that their difference is the effect of the command alone.
    let settled_before = settle(state.clone(), now, budget);
    let settled_after = settle(after.clone(), now, budget);
    let changes = difference(&settled_before, &settled_after, now, budget);
    items.extend(changes.into_iter().filter(|item| item.action != ItemAction::Keep));

    let unplaced = |state| items_of_plan(state, &Plan::default(), now, budget);
    let unplaced_after = unplaced(&settled_after);
    let unplaced_before: Vec<_> = unplaced(&settled_before).into_iter().map(|item| item.instance).collect();

    // An instance gets no second line, and is not reported as unplaced if it would be so without the command.
    let mut seen: BTreeSet<_> = items.iter().map(|item| item.instance.clone()).collect();
    items.retain(|item| item.action != ItemAction::Unplaced || !unplaced_before.contains(&item.instance));
    seen.extend(unplaced_before);
    for item in unplaced_after.into_iter().chain(restarts(state, &after)) {
        if seen.insert(item.instance.clone()) {
            items.push(item);
        }
    }

    items.sort_by(|a, b| a.instance.cmp(&b.instance));
    Ok(Some(items))
}

/// The instances that the command has made outdated. A rolling update waits for time to pass, so it is not simulated.
fn restarts<'a>(before: &'a State, after: &'a State) -> impl Iterator<Item = Item> + 'a {
    let restarted = after.services.iter().filter(|(name, new)| {
        new.wanted && before.services.get(*name).is_some_and(|old| old.rollout != new.rollout)
    });
    restarted.flat_map(|(name, _)| before.slots_of(name)).filter_map(|(slot, entry)| {
        let placement = entry.current().filter(|placement| placement.session.is_some())?;
        let node = before.name_of(placement.node);
        let reason = "it is restarted by a rolling update";
        Some(item(slot.clone(), ItemAction::Restart, node.clone(), node, reason))
    })
}

/// The line for a switchover that the command has begun.
fn switchover(before: &State, after: &State, service: &ServiceName) -> Option<Item> {
    let target_in = |state: &State| {
        let (target, _) = state.replica_sets.get(service)?.primary()?.switchover?;
        Some(target)
    };
    let to = target_in(after)?;
    if target_in(before) == Some(to) {
        return None;
    }

    let set = after.replica_sets.get(service)?;
    let from = set.primary()?.member;
    let node_of = |member| Some(after.name_of(set.members.get(&member)?.node?));
    let slot = SlotId { service: service.clone(), index: from };
    let reason = "the primary stops once the standby has caught up, and the standby is promoted";
    Some(item(slot, ItemAction::Switchover, node_of(from)?, node_of(to)?, reason))
}

fn item(slot: SlotId, action: ItemAction, node: String, to: String, reason: &str) -> Item {
    Item { node: Some(node), to: Some(to), ..Item::about(slot, action, reason.to_owned()) }
}

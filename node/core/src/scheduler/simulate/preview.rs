//! Predicts the effect of one operator's command on the instances.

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
        after.replica_sets.keys().filter_map(|it| switchover(state, &after, it)).collect();
    let before = settle(state.clone(), now, budget);
    let settled = settle(after.clone(), now, budget);
    items.extend(
        difference(&before, &settled, now, budget).into_iter().filter(|it| it.action != ItemAction::Keep),
    );
    let unplaced = |state| items_of_plan(state, &Plan::default(), now, budget);
    let mut more = unplaced(&settled);
    more.extend(restarts(state, &after));
    let mut seen: std::collections::BTreeSet<_> = items.iter().map(|item| item.instance.clone()).collect();
    let unplaced_before: Vec<_> = unplaced(&before).into_iter().map(|item| item.instance).collect();
    items.retain(|item| item.action != ItemAction::Unplaced || !unplaced_before.contains(&item.instance));
    seen.extend(unplaced_before);
    items.extend(more.into_iter().filter(|item| seen.insert(item.instance.clone())));
    items.sort_by(|a, b| a.instance.cmp(&b.instance));
    Ok(Some(items))
}

/// The instances that the command has made outdated. A rolling update waits for time to pass, so it is not simulated.
fn restarts<'a>(before: &'a State, after: &'a State) -> impl Iterator<Item = Item> + 'a {
    let restarted = after.services.iter().filter(|(name, new)| {
        new.wanted && before.services.get(*name).is_some_and(|old| old.rollout != new.rollout)
    });
    restarted.flat_map(|(name, _)| before.slots_of(name)).filter_map(|(slot, entry)| {
        let node = before.name_of(entry.current().filter(|placement| placement.session.is_some())?.node);
        let reason = "it is restarted by a rolling update";
        Some(item(slot.clone(), ItemAction::Restart, node.clone(), node, reason))
    })
}

/// The line for a switchover that the command has begun.
fn switchover(before: &State, after: &State, service: &ServiceName) -> Option<Item> {
    let target = |state: &State| Some(state.replica_sets.get(service)?.primary()?.switchover?.0);
    let to = target(after).filter(|to| target(before) != Some(*to))?;
    let set = after.replica_sets.get(service)?;
    let from = set.primary()?.member;
    let node = |member| Some(after.name_of(set.members.get(&member)?.node?));
    let reason = "the primary stops once the standby has caught up, and the standby is promoted";
    Some(item(
        SlotId { service: service.clone(), index: from },
        ItemAction::Switchover,
        node(from)?,
        node(to)?,
        reason,
    ))
}

fn item(slot: SlotId, action: ItemAction, node: String, to: String, reason: &str) -> Item {
    let service = slot.service.clone();
    let reason = reason.to_owned();
    Item {
        service,
        instance: Some(slot),
        node: Some(node),
        to: Some(to),
        action,
        reason,
        refusals: Vec::new(),
    }
}

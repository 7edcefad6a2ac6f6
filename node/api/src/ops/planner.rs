//! Queries the scheduler for operators, and converts its results to the plan format that all dry runs share.

use std::collections::BTreeMap;

use muster_core::id::{NodeId, ServiceName, SlotId};
use muster_core::plan::Plan;
use muster_core::reason::Reason;
use muster_core::scheduler::{self, Budget, Item, ItemAction, NodeVerdict};
use muster_core::state::State;
use muster_core::time::Timestamp;
use muster_proto::v1;

use super::dry_run::MAX_DRY_RUN_TIME;
use muster_auth::api_error::ApiError;

/// How many nodes are named when one line says why none can take an instance.
const NODES_NAMED: usize = 4;
/// A longer reason, such as one with installation instructions, is not repeated for the next node.
const MAX_REPEATED_BYTES: usize = 120;

/// A one-line reason for each service that should run and has an unplaced instance.
pub(super) fn unplaced(state: &State, now: Timestamp) -> BTreeMap<ServiceName, Reason> {
    let nothing_planned = Plan { base: state.topology, actions: Vec::new() };
    let budget = Budget::untimed();
    let mut reasons = BTreeMap::new();
    for item in scheduler::items_of_plan(state, &nothing_planned, now, &budget) {
        if item.action == ItemAction::Unplaced {
            let text = with_nodes(&item.reason, &relevant(state, &item.service, item.refusals));
            reasons.entry(item.service).or_insert(Reason { cause: item.cause, text: text.into() });
        }
    }
    reasons
}

/// For a service with volumes, only the hosts of the copies matter.
fn relevant(state: &State, service: &ServiceName, mut verdicts: Vec<NodeVerdict>) -> Vec<NodeVerdict> {
    let hosts: Vec<String> =
        state.volume_hosts(service).into_iter().map(|node| state.name_of(node)).collect();
    verdicts.retain(|verdict| hosts.is_empty() || hosts.contains(&verdict.node));
    verdicts
}

/// A reason, followed by the first objection to each of a few nodes.
fn with_nodes(reason: &str, verdicts: &[NodeVerdict]) -> String {
    let mut previous = None;
    let descriptions = verdicts.iter().filter_map(|verdict| {
        let node = &verdict.node;
        let why = verdict.reasons.first()?;
        let is_repeated = previous.replace(why) == Some(why) && why.len() > MAX_REPEATED_BYTES;
        Some(if is_repeated { format!("the same applies to {node}") } else { format!("{node} {why}") })
    });
    let mut named: Vec<String> = descriptions.take(NODES_NAMED).collect();
    if named.is_empty() {
        return reason.to_owned();
    }
    if verdicts.len() > NODES_NAMED {
        named.push("…".to_owned());
    }
    format!("{reason}: {}", named.join("; "))
}

/// Checks the target of a move, or chooses one. It is chosen now, because an exclusive instance that stops before the scheduler
/// has seen the move would be free to return to its node. Only an exclusive instance that runs nowhere gets no target.
pub(super) fn destination(
    state: &State,
    slot: &SlotId,
    to: Option<NodeId>,
    now: Timestamp,
) -> Result<Option<NodeId>, ApiError> {
    if let Some(to) = to {
        scheduler::check_move(state, slot, to, now)?;
        return Ok(Some(to));
    }
    let is_held = state.slots.get(slot).and_then(|it| it.current()).is_some_and(|it| it.session.is_some());
    match scheduler::best_elsewhere(state, slot, now) {
        Some(_) if !is_held && state.is_exclusive(&slot.service) && state.home_of(slot).is_none() => Ok(None),
        Some(best) => Ok(Some(best)),
        None => Err(ApiError::NowhereToGo(with_refusals(state, slot, now))),
    }
}

/// Describes the instance, and the objections to a few nodes.
fn with_refusals(state: &State, slot: &SlotId, now: Timestamp) -> String {
    let items = scheduler::explain_service(state, &slot.service, Some(slot), now, &Budget::untimed());
    let verdicts = items.into_iter().flatten().flat_map(|item| item.refusals);
    let refused: Vec<NodeVerdict> = verdicts.filter(|v| !v.reasons.is_empty()).collect();
    with_nodes(&slot.to_string(), &relevant(state, &slot.service, refused))
}

/// Converts plan items to the API response.
pub(super) fn reply(state: &State, items: &[Item], summary: String, budget: &Budget<'_>) -> v1::PlanReply {
    let incomplete = incomplete_reason(budget);
    let lacks = if incomplete.is_empty() { String::new() } else { format!("; incomplete: {incomplete}") };
    v1::PlanReply {
        changes: items.iter().any(|item| item.action != ItemAction::Keep),
        items: items.iter().map(item).collect(),
        summary: summary + &lacks,
        revision: state.revision.0,
        quorum_lost: false,
        incomplete,
        cut_short: budget.has_ended(),
    }
}

/// Why a plan is incomplete; empty if it is complete.
fn incomplete_reason(budget: &Budget<'_>) -> String {
    match budget.left_out() {
        _ if budget.has_ended() => format!(
            "the time limit was reached (three quarters of --timeout, at most {} s)",
            MAX_DRY_RUN_TIME.as_secs()
        ),
        0 => String::new(),
        instances => format!(
            "per-node reasons are omitted for {instances} more instances; run 'musterctl service explain SERVICE/INDEX' to see them for one instance"
        ),
    }
}

fn item(item: &Item) -> v1::PlanItem {
    v1::PlanItem {
        service: item.service.to_string(),
        instance: item.instance.as_ref().map(ToString::to_string).unwrap_or_default(),
        node: item.node.clone().unwrap_or_default(),
        to: item.to.clone().unwrap_or_default(),
        action: item.action.as_str().to_owned(),
        reason: item.reason.clone(),
        refusals: item.refusals.iter().map(verdict).collect(),
    }
}

fn verdict(verdict: &NodeVerdict) -> v1::NodeRefusal {
    v1::NodeRefusal {
        node: verdict.node.clone(),
        reasons: verdict.reasons.clone(),
        score: verdict.score,
        scores: verdict.scores.clone(),
        factors: verdict
            .factors
            .iter()
            .map(|it| v1::ScoreFactor { points: it.points, reason: it.reason.clone() })
            .collect(),
    }
}

/// A number of items with the same action, as `2 instances to move`.
fn counted(action: ItemAction, count: usize) -> String {
    let (noun, effect) = match action {
        ItemAction::Create => ("service", "to create"),
        ItemAction::Change => ("service", "to update"),
        ItemAction::Remove => ("service", "to remove"),
        ItemAction::Switchover => ("service", "to switch over"),
        ItemAction::Failover => ("service", "to fail over"),
        ItemAction::Keep => ("instance", "to keep"),
        ItemAction::Start => ("instance", "to start"),
        ItemAction::Stop => ("instance", "to stop"),
        ItemAction::Move => ("instance", "to move"),
        ItemAction::Restart => ("instance", "to restart"),
        ItemAction::Replace => ("instance", "to replace"),
        ItemAction::Unplaced => ("instance", "without a node"),
    };
    format!("{count} {noun}{} {effect}", if count == 1 { "" } else { "s" })
}

/// Counts the items by action, services first; `nothing` if there is no change and the plan is complete.
pub(super) fn tally(items: &[Item], nothing: &str, budget: &Budget<'_>) -> String {
    let mut counts: BTreeMap<(bool, ItemAction), usize> = BTreeMap::new();
    for item in items.iter().filter(|item| item.action != ItemAction::Keep) {
        *counts.entry((item.instance.is_some(), item.action)).or_default() += 1;
    }
    let parts: Vec<String> = counts.iter().map(|((_, action), count)| counted(*action, *count)).collect();
    if !parts.is_empty() {
        return parts.join(", ");
    }
    let nothing = if budget.has_ended() { "nothing found in time" } else { nothing };
    nothing.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(action: ItemAction) -> Item {
        Item {
            service: ServiceName::new("db").unwrap(),
            instance: None,
            node: None,
            to: None,
            action,
            reason: String::new(),
            cause: muster_core::reason::Cause::Other,
            refusals: Vec::new(),
        }
    }

    #[test]
    fn kept_instances_do_not_count_as_changes() {
        let state = State::default();
        let kept = [line(ItemAction::Keep)];
        let untimed = Budget::untimed();
        assert!(!reply(&state, &kept, String::new(), &untimed).changes);
        assert_eq!(tally(&kept, "nothing to do", &untimed), "nothing to do");
        let both = [line(ItemAction::Unplaced), line(ItemAction::Move), line(ItemAction::Move)];
        assert!(reply(&state, &both, String::new(), &untimed).changes);
        assert_eq!(tally(&both, "", &untimed), "2 instances to move, 1 instance without a node");
    }

    #[test]
    fn timed_out_plan_is_reported_as_incomplete() {
        let ended = Budget::new(&|| false);
        assert!(!ended.lasts());
        let answer = reply(&State::default(), &[], tally(&[], "nothing to do", &ended), &ended);
        assert!(
            answer.cut_short && answer.incomplete.starts_with("the time limit was reached"),
            "{answer:?}"
        );
        assert!(answer.summary.starts_with("nothing found in time; incomplete: "), "{answer:?}");
    }

    #[test]
    fn reason_lists_a_few_nodes_and_elides_the_rest() {
        let verdict = |node: usize| NodeVerdict {
            node: format!("n{node}"),
            reasons: vec!["is full".to_owned()],
            score: 0,
            scores: Vec::new(),
            factors: Vec::new(),
        };
        let reason_for = |nodes| with_nodes("no room", &(1..=nodes).map(verdict).collect::<Vec<_>>());
        assert_eq!(reason_for(0), "no room");
        assert_eq!(reason_for(NODES_NAMED), "no room: n1 is full; n2 is full; n3 is full; n4 is full");
        assert_eq!(reason_for(NODES_NAMED + 1), "no room: n1 is full; n2 is full; n3 is full; n4 is full; …");
        let why = "x".repeat(MAX_REPEATED_BYTES + 1);
        let long = [1, 2].map(|node| NodeVerdict { reasons: vec![why.clone()], ..verdict(node) });
        assert_eq!(with_nodes("no room", &long), format!("no room: n1 {why}; the same applies to n2"));
    }
}

//! The result type shared by plan, simulate, explain, drain and rebalance.

use super::budget::Budget;
use super::explain::{candidates, why_unplaced};
use super::place::is_interchangeable;
use super::placement_query::Candidate;
use super::plan_context::{PlanContext, is_mass_failure};
use super::score::Factor;
use crate::id::{NodeId, ServiceName, SlotId};
use crate::plan::{Action, ActionKind, Plan};
use crate::reason::Cause;
use crate::spec::Mode;
use crate::state::State;
use crate::state::node::Node;
use crate::state::slot::{Phase, Placement, Slot};
use crate::time::Timestamp;

/// One line of a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    pub service: ServiceName,
    /// The instance; `None` if the line concerns the whole service.
    pub instance: Option<SlotId>,
    /// The name of the current node; `None` if the instance is unplaced.
    pub node: Option<String>,
    /// The name of the target node; `None` if the instance stays, stops or cannot be placed.
    pub to: Option<String>,
    pub action: ItemAction,
    pub reason: String,
    /// The cause that keeps the instance unplaced, or on a node whose drain is previewed.
    pub cause: Cause,
    /// The verdicts on all candidate nodes, where they help to explain the action.
    pub refusals: Vec<NodeVerdict>,
}

impl Item {
    /// A line about one instance, without nodes or verdicts.
    pub(super) fn about(slot: SlotId, action: ItemAction, reason: String) -> Self {
        Self {
            service: slot.service.clone(),
            instance: Some(slot),
            node: None,
            to: None,
            action,
            reason,
            cause: Cause::Other,
            refusals: Vec::new(),
        }
    }
}

/// The action that would be taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ItemAction {
    /// It stays as it is.
    Keep,
    /// It is placed.
    Start,
    /// It is stopped.
    Stop,
    /// It is stopped and placed elsewhere.
    Move,
    /// It is stopped and started on the same node.
    Restart,
    /// A replacement is started elsewhere, and then the instance is stopped.
    Replace,
    /// It should run and no node can take it.
    Unplaced,
    /// The service is new.
    Create,
    /// The service spec changes.
    Change,
    /// The service is removed.
    Remove,
    /// The primary role is handed to a standby; the instances stay on their nodes.
    Switchover,
    /// The primary is lost, and a standby is promoted.
    Failover,
}

impl ItemAction {
    /// The stable name in output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Keep => "keep",
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Move => "move",
            Self::Restart => "restart",
            Self::Replace => "replace",
            Self::Unplaced => "unplaced",
            Self::Create => "create",
            Self::Change => "change",
            Self::Remove => "remove",
            Self::Switchover => "switchover",
            Self::Failover => "failover",
        }
    }
}

/// The encoding overhead of each string in a message.
const FRAME_BYTES: usize = 4;

/// The scheduler's evaluation of a node for an instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeVerdict {
    /// The node's name.
    pub node: String,
    /// The reasons for rejecting the node; empty if it is eligible.
    pub reasons: Vec<String>,
    pub score: i64,
    /// The components of the score, such as `+500 prefers zone == a`.
    pub scores: Vec<String>,
    /// The same components as fields.
    pub factors: Vec<Factor>,
}

impl NodeVerdict {
    pub(super) fn of(state: &State, candidate: &Candidate) -> Self {
        Self {
            node: state.name_of(candidate.node),
            reasons: candidate.refusals.iter().map(ToString::to_string).collect(),
            score: candidate.score,
            scores: candidate.parts.iter().map(|(part, points)| format!("{points:+} {part}")).collect(),
            factors: candidate.factors.clone(),
        }
    }

    /// The approximate encoded size.
    pub(super) fn bytes(&self) -> usize {
        let texts = self.reasons.iter().chain(&self.scores).chain([&self.node]);
        let factors =
            self.factors.iter().map(|factor| factor.reason.len() + size_of::<i64>() + 2 * FRAME_BYTES);
        texts.map(|text| text.len() + FRAME_BYTES).chain(factors).sum()
    }
}

/// Describes a plan: its steps, and the instances that cannot be placed.
#[must_use]
pub fn items_of_plan(state: &State, plan: &Plan, now: Timestamp, budget: &Budget<'_>) -> Vec<Item> {
    let mut items: Vec<Item> = plan.actions.iter().map(|action| of_action(state, action)).collect();

    // Include the resources that the plan itself uses.
    let after = state.with_plan(plan);
    let context = PlanContext::for_evaluation(&after, now);
    let mut last = None;
    for service in context.services_in_order() {
        for slot in context.wanted_slots(&service) {
            let is_placed = context.slot(&slot).is_some_and(|entry| !entry.placements.is_empty());
            if is_placed || is_suspended(&context, &slot) {
                continue;
            }
            if !budget.lasts() {
                return items;
            }
            items.push(unplaced(&context, slot, &mut last, budget));
        }
    }
    items
}

/// Whether the slot of an `everywhere` service is vacant because its node is out of service. Such a slot does not count as
/// unplaced.
fn is_suspended(context: &PlanContext<'_>, slot: &SlotId) -> bool {
    is_everywhere(&context.state, slot) && is_out_of_service(context.node(NodeId(slot.index)))
}

fn is_everywhere(state: &State, slot: &SlotId) -> bool {
    state.services.get(&slot.service).is_some_and(|service| service.spec.mode == Mode::Everywhere)
}

fn is_out_of_service(node: Option<&Node>) -> bool {
    node.is_none_or(|node| {
        node.session.is_none() || node.drain.is_some() || node.cordoned || node.maintenance
    })
}

/// Describes an unplaced instance. The `last` result is reused for slots that differ from it only in their index.
fn unplaced(context: &PlanContext<'_>, slot: SlotId, last: &mut Option<Item>, budget: &Budget<'_>) -> Item {
    let service = context.service(&slot.service);
    let is_alike = service.is_some_and(|service| is_interchangeable(context, &service, &slot));
    let full = match last.take() {
        Some(known) if is_alike && known.service == slot.service => known,
        _ => {
            let reason = why_unplaced(context, &slot);
            Item {
                cause: reason.cause,
                refusals: verdicts(context, &slot),
                ..Item::about(slot.clone(), ItemAction::Unplaced, reason.text.into_owned())
            }
        }
    };

    let refusals = budget.admit(&full.refusals);
    let listed = Item { cause: full.cause, refusals, ..Item::about(slot, full.action, full.reason.clone()) };
    if is_alike {
        *last = Some(full);
    }
    listed
}

/// The objections of each node. A hold applies to all nodes alike, and the reason already states it.
fn verdicts(context: &PlanContext<'_>, slot: &SlotId) -> Vec<NodeVerdict> {
    if context.state.is_held() || context.state.fencing.holds.contains_key(slot) {
        return Vec::new();
    }
    candidates(context, slot).iter().map(|c| NodeVerdict::of(&context.state, c)).collect()
}

pub(super) fn of_action(state: &State, action: &Action) -> Item {
    let slot = state.slots.get(&action.slot);
    let current = slot.and_then(Slot::current).map(|placement| placement.node);
    let node_of = |generation| Some(slot?.placement(generation)?.node);

    let (item_action, from, to) = match action.kind {
        ActionKind::Assign(target) if current.is_none() => (ItemAction::Start, None, Some(target.node)),
        ActionKind::Assign(target) => (ItemAction::Replace, current, Some(target.node)),
        ActionKind::Revoke { generation, target: Some(target) } => {
            let from = node_of(generation);
            let item_action = if from == Some(target.node) { ItemAction::Restart } else { ItemAction::Move };
            (item_action, from, Some(target.node))
        }
        ActionKind::Revoke { generation, target: None } | ActionKind::Abandon { generation } => {
            (ItemAction::Stop, node_of(generation), None)
        }
        ActionKind::Update { .. } => (ItemAction::Restart, current, current),
        ActionKind::Keep { generation } => (ItemAction::Keep, node_of(generation), None),
    };

    Item {
        node: from.map(|node| state.name_of(node)),
        to: to.map(|node| state.name_of(node)),
        ..Item::about(action.slot.clone(), item_action, action.reason.clone())
    }
}

/// Whether a replica was lost with its host in a simulation, and no node took its replacement. An instance of an `everywhere`
/// or pinned service is never replaced, and no replica is while mass-failure protection is on.
pub(super) fn lacks_replacement(
    after: &State,
    slot: &SlotId,
    was: &Placement,
    is: &Placement,
    now: Timestamp,
) -> bool {
    let is_replica =
        || after.services.get(&slot.service).is_some_and(|s| matches!(s.spec.mode, Mode::Replicated { .. }));
    is.is_orphaned()
        && !was.is_orphaned()
        && is_replica()
        && !after.is_pinned(&slot.service)
        && after.wants(slot)
        && !is_mass_failure(after, now)
}

/// The differences between two states, slot by slot, with each instance's previous and final node.
pub(super) fn difference(before: &State, after: &State, now: Timestamp, budget: &Budget<'_>) -> Vec<Item> {
    let mut items = Vec::new();
    // Needed only for unplaced instances.
    let mut context = None;
    let mut last_unplaced = None;

    // Both are sorted by slot, so the smaller of their next ids is the next slot.
    let mut old = before.slots.iter().peekable();
    let mut new = after.slots.iter().peekable();
    while let Some(slot) = old.peek().into_iter().chain(new.peek()).map(|(id, _)| *id).min() {
        if !budget.lasts() {
            break;
        }
        let was = old.next_if(|(id, _)| *id == slot).and_then(|(_, entry)| entry.current());
        let is = new.next_if(|(id, _)| *id == slot).and_then(|(_, entry)| entry.current());

        let mut item = match change_of(before, after, slot, was, is, now) {
            None => continue,
            Some(Change::Unplaced) => {
                let context = context.get_or_insert_with(|| PlanContext::new(after, now));
                unplaced(context, slot.clone(), &mut last_unplaced, budget)
            }
            Some(Change::Placed(action, placement)) => Item {
                to: Some(before.name_of(placement.node)),
                ..Item::about(slot.clone(), action, placement.reason.clone())
            },
            Some(Change::Gone(action, reason)) => Item::about(slot.clone(), action, reason.to_owned()),
        };
        item.node = was.map(|was| before.name_of(was.node));
        items.push(item);
    }
    items
}

/// The change of a slot's instance.
enum Change<'a> {
    /// It should run, and no node takes it.
    Unplaced,
    /// It has this new placement.
    Placed(ItemAction, &'a Placement),
    /// It is lost or stopped, and gets no other node for this reason.
    Gone(ItemAction, &'static str),
}

/// Compares the current placements that a slot has in two states. `None`: there is nothing to report.
fn change_of<'a>(
    before: &State,
    after: &State,
    slot: &SlotId,
    was: Option<&Placement>,
    is: Option<&'a Placement>,
    now: Timestamp,
) -> Option<Change<'a>> {
    let Some(is) = is else {
        // An `everywhere` service has no instance on a node that was already out of service.
        if was.is_none()
            && is_everywhere(after, slot)
            && is_out_of_service(before.nodes.get(&NodeId(slot.index)))
        {
            return None;
        }
        if after.wants(slot) {
            return Some(Change::Unplaced);
        }
        return was.is_some().then_some(Change::Gone(ItemAction::Stop, "is no longer needed on its node"));
    };

    if is.phase == Phase::Active && was.is_some_and(|was| was.node == is.node) {
        return None;
    }
    if was.is_some_and(|was| lacks_replacement(after, slot, was, is, now)) {
        return Some(Change::Unplaced);
    }

    if is.is_orphaned() {
        if is_everywhere(after, slot) && was.is_some_and(|was| !was.is_orphaned()) {
            let reason = "it is lost with its node; the service runs one instance on each remaining node";
            return Some(Change::Gone(ItemAction::Stop, reason));
        }
        return Some(Change::Gone(ItemAction::Keep, "its node is lost, and it is not replaced"));
    }

    let action = if was.is_none() {
        ItemAction::Start
    } else if before.is_exclusive(&slot.service) || before.is_pinned(&slot.service) {
        ItemAction::Move
    } else {
        ItemAction::Replace
    };
    Some(Change::Placed(action, is))
}

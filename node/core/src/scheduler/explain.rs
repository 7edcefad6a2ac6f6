//! Explains why an instance is placed on its node and not on the others.

use std::sync::Arc;
use std::time::Duration;

use super::backoff;
use super::blocked::blocks_drain;
use super::budget::Budget;
use super::item::{Item, ItemAction, NodeVerdict, of_action};
use super::moves::{ask, violated_constraint, why_no_failback};
use super::place::is_interchangeable;
use super::placement_query::{Candidate, PlacementQuery, Purpose};
use super::plan;
use super::plan_context::PlanContext;
use super::preempt::why_no_preemption;
use super::refused::{Refused, ago, span};
use crate::data::Home;
use crate::id::{NodeId, ServiceName, SlotId};
use crate::plan::{ActionKind, Plan};
use crate::reason::{Cause, Reason};
use crate::refusal::Refusal;
use crate::spec::{Enforcement, ServiceSpec};
use crate::state::State;
use crate::state::node::Node;
use crate::state::slot::{InstanceState, Phase, Placement, Slot};
use crate::time::Timestamp;
use crate::volume::VolumeCopy;

/// The text of [`Cause::WaitingForHosts`].
pub const WAITING_FOR_HOSTS: &str = "waiting for a host to become ready";

/// The explanation of one instance's placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    pub slot: SlotId,
    /// The current node.
    pub current: Option<NodeId>,
    /// The node that the scheduler would choose now, if it differs from the current one or the instance is unplaced.
    pub chosen: Option<NodeId>,
    /// Why the instance stays, moves or is unplaced.
    pub reason: String,
    /// The cause that `reason` describes.
    pub cause: Cause,
    /// All candidate nodes.
    pub candidates: Vec<Candidate>,
}

/// Explains one instance.
#[must_use]
pub fn explain(state: &State, slot: &SlotId, now: Timestamp) -> Explanation {
    explain_with(&PlanContext::for_evaluation(state, now), &plan(state, now), slot)
}

/// Explains all instances of a service, or `only` one of them, as lines.
///
/// # Errors
/// The service does not exist.
pub fn explain_service(
    state: &State,
    service: &ServiceName,
    only: Option<&SlotId>,
    now: Timestamp,
    budget: &Budget<'_>,
) -> Result<Vec<Item>, Refusal> {
    let declared = state.services.get(service).ok_or_else(|| Refusal::NoSuchService(service.clone()))?;
    let context = PlanContext::for_evaluation(state, now);
    let plan = plan(state, now);

    let mut slots = context.wanted_slots(declared);
    slots.extend(state.slots_of(service).map(|(id, _)| id.clone()));
    slots.sort();
    slots.dedup();
    slots.retain(|slot| only.is_none_or(|only| slot == only));

    // Slots that are unplaced and have no planned action differ only in their index, so only the first is evaluated.
    let is_idle = |slot: &SlotId| {
        is_interchangeable(&context, declared, slot)
            && state.wants(slot)
            && plan.actions.iter().all(|action| action.slot != *slot)
    };
    let mut first_idle: Option<Item> = None;

    let mut items = Vec::new();
    for slot in slots {
        if !budget.lasts() {
            break;
        }

        if let Some(first) = &first_idle
            && is_idle(&slot)
        {
            items.push(Item {
                node: first.node.clone(),
                to: first.to.clone(),
                cause: first.cause,
                refusals: budget.admit(&first.refusals),
                ..Item::about(slot, first.action, first.reason.clone())
            });
            continue;
        }

        let item = line(&context, &plan, &slot);
        let refusals = budget.admit(&item.refusals);
        if is_idle(&slot) {
            first_idle = Some(item.clone());
        }
        items.push(Item { refusals, ..item });
    }
    Ok(items)
}

fn line(context: &PlanContext<'_>, plan: &Plan, slot: &SlotId) -> Item {
    let explanation = explain_with(context, plan, slot);
    let refusals =
        explanation.candidates.iter().map(|candidate| NodeVerdict::of(&context.state, candidate)).collect();
    let action = match plan.actions.iter().find(|action| action.slot == *slot) {
        Some(planned) => of_action(&context.state, planned).action,
        None if explanation.current.is_some() => ItemAction::Keep,
        None => ItemAction::Unplaced,
    };

    Item {
        node: explanation.current.map(|node| context.name(node)),
        to: explanation.chosen.map(|node| context.name(node)),
        cause: explanation.cause,
        refusals,
        ..Item::about(slot.clone(), action, explanation.reason)
    }
}

fn explain_with(context: &PlanContext<'_>, plan: &Plan, slot: &SlotId) -> Explanation {
    let placement = context.slot(slot).and_then(Slot::current);
    let planned = plan.actions.iter().find(|action| action.slot == *slot);

    // The target of the planned step, or else that of a move in progress.
    let target = match planned {
        Some(action) => match action.kind {
            ActionKind::Assign(target) => Some(target),
            ActionKind::Revoke { target, .. } => target,
            ActionKind::Abandon { .. } | ActionKind::Keep { .. } | ActionKind::Update { .. } => None,
        },
        None => placement.and_then(|placement| match placement.phase {
            Phase::Revoking { target, .. } => target,
            Phase::Active | Phase::Orphaned { .. } => None,
        }),
    };

    let why = match (planned, placement) {
        (Some(action), _) => action.reason.clone().into(),
        (None, Some(placement)) => why_kept(context, slot, placement).into(),
        (None, None) => why_unplaced(context, slot),
    };
    let mut reason = why.text.into_owned();
    if context.service(&slot.service).is_some_and(|service| is_weakly_enforced(&service.spec)) {
        reason.push_str(
            "; enforcement \"user\": a Muster process, not the kernel alone, stops it before the lease expires",
        );
    }

    Explanation {
        slot: slot.clone(),
        current: placement.map(|placement| placement.node),
        chosen: target.map(|target| target.node),
        reason,
        cause: why.cause,
        candidates: candidates(context, slot),
    }
}

/// Whether the service must not run twice, but the kernel alone cannot stop it in time on any host.
fn is_weakly_enforced(spec: &ServiceSpec) -> bool {
    spec.mode.needs_lease() && spec.best_enforcement() == Enforcement::User
}

/// All candidate nodes for a slot, evaluated for a new placement if it is vacant, and otherwise for staying on its node.
pub(super) fn candidates(context: &PlanContext<'_>, slot: &SlotId) -> Vec<Candidate> {
    let purpose = match context.slot(slot).and_then(Slot::current) {
        Some(placement) if !placement.is_orphaned() => Purpose::Stay(placement.node),
        _ => Purpose::Place,
    };
    PlacementQuery::new(context, slot, purpose).map_or_else(Vec::new, |query| query.candidates())
}

fn why_kept(context: &PlanContext<'_>, slot: &SlotId, placement: &Placement) -> String {
    if context.is_draining(placement.node)
        && let Some(why) = blocks_drain(context, slot, placement)
    {
        return format!("{} is being drained; {why}", context.name(placement.node));
    }

    let is_bound = context.state.stays_with_data(&slot.service);
    match placement.phase {
        Phase::Orphaned { .. } if context.state.is_pinned(&slot.service) => {
            why_not_replaced(&context.state, slot)
        }
        Phase::Orphaned { since } if is_bound => format!(
            "{} was lost {}; after replace_after, a new instance replaces it if there is a primary and a spare node",
            context.name(placement.node),
            ago(context.now.since(since))
        ),
        Phase::Orphaned { since } => context
            .state
            .describe_binding(slot)
            .unwrap_or_else(|| why_awaited(context, slot, placement.node, since)),
        Phase::Revoking { target: Some(target), .. } if is_bound && target.node == placement.node => {
            "is being restarted".to_owned()
        }
        Phase::Revoking { target: Some(target), .. } => {
            format!("is being stopped to move to {}", context.name(target.node))
        }
        Phase::Revoking { target: None, .. } => "is being stopped".to_owned(),
        Phase::Active => why_active_stays(context, slot, placement),
    }
}

/// Why an active instance stays on its node.
fn why_active_stays(context: &PlanContext<'_>, slot: &SlotId, placement: &Placement) -> String {
    let node = context.name(placement.node);
    let is_bound = context.state.stays_with_data(&slot.service);

    if !context.allows_changes(placement.node) {
        return format!("{node} is in maintenance: the instance is left unchanged");
    }

    if context.is_draining(placement.node) {
        return if is_bound {
            let obstacle =
                context.state.describe_need(slot).unwrap_or_else(|| "it is about to stop".to_owned());
            format!("{node} is being drained; {obstacle}")
        } else if context.state.job(&slot.service).is_some() {
            format!("{node} is being drained; the run may finish until the drain's deadline")
        } else if let Some(binding) = context.state.describe_binding(slot) {
            format!("{node} is being drained, but {binding}")
        } else {
            format!("{node} is being drained, but no other node can take it now")
        };
    }

    if let Some(broken) = violated_constraint(context, slot, placement.node) {
        return if is_bound {
            format!("{node} {broken}; it stays with its data until you run 'musterctl move'")
        } else {
            format!("{node} {broken}; no other node can take it now")
        };
    }

    let mut reasons = vec![placement.reason.clone()];
    if !placement.is_running()
        && let Some(message) = &placement.observed.message
    {
        reasons.push(format!("{}: {message}", placement.observed.state.as_str()));
    }
    if let Some(why) = why_no_failback(context, slot, placement.node) {
        reasons.push(why);
    }
    reasons.join("; ")
}

/// Why a replica that was lost with its node has not been replaced yet.
fn why_awaited(context: &PlanContext<'_>, slot: &SlotId, node: NodeId, since: Timestamp) -> String {
    let lost = format!("{} was lost {}", context.name(node), ago(context.now.since(since)));
    if context.brake_is_on {
        return format!(
            "{lost}; not replaced, because more than half of the nodes appear lost at once \
             (mass-failure protection)"
        );
    }

    let service = context.service(&slot.service);
    let due = service.map(|service| since.plus(service.spec.replace_after)).unwrap_or_default();
    match due.since(context.now) {
        Duration::ZERO => format!("{lost}; no node can take its replacement"),
        wait => format!("{lost}; will be replaced in {} unless the node returns", span(wait)),
    }
}

/// Why a pinned instance whose host is lost or has left does not run, with the remedy.
#[must_use]
pub fn why_not_replaced(state: &State, slot: &SlotId) -> String {
    let remedy = format!("run 'musterctl move {slot} --to NODE' to start it without its data");
    match state.node_with_data(slot) {
        Some(own) => format!(
            "{slot} is pinned to {}, which is lost; restore that host, or {remedy}",
            state.name_of(own)
        ),
        None => format!("{slot} was pinned to a host that has left the cluster; {remedy}"),
    }
}

/// Why a slot without a placement has none.
pub(super) fn why_unplaced(context: &PlanContext<'_>, slot: &SlotId) -> Reason {
    let state = &context.state;
    if !state.wants(slot) {
        let is_job = state.job(&slot.service).is_some();
        let why = if is_job { "the job has no run to start" } else { "it is not set to run" };
        return why.into();
    }

    if let Some(hold) = state.fencing.holds.get(slot) {
        return state.describe_hold(hold).into();
    }
    if state.is_held() {
        return "waits for 'musterctl recover finish'".into();
    }
    if let Some(service) = context.service(&slot.service)
        && service.is_held_for_release()
        && let Some(why) = service.describe_release_wait()
    {
        return why.into();
    }

    // Refusals that end by themselves.
    let candidates = candidates(context, slot);
    let is_pending = |candidate: &Candidate| {
        !candidate.refusals.is_empty() && candidate.refusals.iter().all(Refused::is_pending)
    };
    if candidates.iter().any(is_pending) {
        return Reason { cause: Cause::WaitingForHosts, text: WAITING_FOR_HOSTS.into() };
    }

    why_no_node(context, slot, &candidates).into()
}

/// Why no node takes a slot that is wanted and not held.
fn why_no_node(context: &PlanContext<'_>, slot: &SlotId, candidates: &[Candidate]) -> String {
    let state = &context.state;

    let has_only_failed =
        |candidate: &Candidate| candidate.refusals.iter().all(|why| matches!(why, Refused::Failed { .. }));
    if let Some(entry) = context.slot(slot)
        && let Some(service) = context.service(&slot.service)
        && candidates.iter().any(has_only_failed)
        && let Some(at) = backoff::retry_at(entry, &service.spec, context.now)
    {
        return format!("it failed on every eligible node; retrying in {}", span(at.since(context.now)));
    }

    // Data that binds the instance to particular nodes.
    if state.has_lost_its_node(slot) {
        return why_not_replaced(state, slot);
    }
    let home = state.home_of(slot);
    if home.is_some_and(|home| home.node().is_none_or(|node| !state.is_live(node)))
        && let Some(binding) = state.describe_binding(slot)
    {
        return binding;
    }
    if let Some(own) = state.node_with_data(slot).or(home.and_then(Home::node)) {
        return format!("its data is on {}, which cannot take it", context.name(own));
    }
    let volume_hosts = state.volume_hosts(&slot.service);
    if let [first, second] = volume_hosts[..] {
        let first = context.name(first);
        let second = context.name(second);
        return format!("its volumes are on {first} and {second}, and neither can take it");
    }
    if let [only] = volume_hosts[..] {
        return format!("its volumes are only on {}, which cannot take it", context.name(only));
    }

    if let Some(why) = why_no_preemption(context, slot) {
        return why;
    }
    match candidates.len() {
        0 => "there are no nodes".to_owned(),
        1 => "the only node cannot take it".to_owned(),
        n => format!("none of {n} nodes can take it"),
    }
}

/// The instances that block a node's drain, with the reasons.
#[must_use]
pub fn drain_blocked(state: &State, node: NodeId, now: Timestamp) -> Vec<(SlotId, Reason)> {
    let context = PlanContext::new(state, now);
    let mut blocked = Vec::new();

    for (slot, placement) in state.placements_on(node) {
        if placement.phase != Phase::Active {
            continue;
        }
        let why = blocks_drain(&context, slot, placement)
            .or_else(|| why_stuck(state, &context, slot, node).map(Reason::from));
        if let Some(why) = why {
            blocked.push((slot.clone(), why));
        }
    }
    blocked
}

/// Why an instance cannot leave a draining node, apart from `min_ready`. `state` is the input of `context`, whose own copy has
/// a later revision and time.
fn why_stuck(state: &State, context: &PlanContext<'_>, slot: &SlotId, node: NodeId) -> Option<String> {
    if state.replica_sets.contains_key(&slot.service) {
        // The drain stops that primary first, and then this standby.
        let is_overdue =
            state.nodes.get(&node).and_then(Node::drain_deadline).is_some_and(|at| at <= context.now);
        if is_overdue && state.primary_to_stop_before(slot, context.now).is_some() {
            return None;
        }
        return state.describe_need(slot);
    }

    // Neither needs another node: the drain waits for the end of a run, and stops a pinned instance.
    if state.job(&slot.service).is_some() || state.is_pinned(&slot.service) {
        return None;
    }

    // The instance serves until its replacement is ready, and needs no further node.
    let is_replacement = |current: &Placement| {
        current.node != node
            && current.phase == Phase::Active
            && current.observed.state != InstanceState::Failed
    };
    if state.slots.get(slot).and_then(Slot::current).is_some_and(is_replacement) {
        return None;
    }

    let query = PlacementQuery::new(context, slot, Purpose::Leave(node))?;
    if query.choose().is_some() {
        return None;
    }

    if let Some(binding) =
        state.describe_binding(slot).or_else(|| state.describe_local_volumes(&slot.service))
    {
        return Some(binding);
    }

    let volume_hosts = state.volume_hosts(&slot.service);
    if !volume_hosts.is_empty()
        && let Some(set) = state.volumes.sets.get(&slot.service)
        && set.current_count() == 1
        && set.copy_on(node).is_some_and(VolumeCopy::is_current)
        && let Some((_, cause)) = state.missing_redundancy(set)
    {
        return Some(format!("{} has the only current copy of its volumes, and {cause}", context.name(node)));
    }
    if volume_hosts == [node] {
        return Some(format!("{} has the only copy of its volumes", context.name(node)));
    }

    // A service with volumes can run only where they are, so the refusals of other nodes are omitted.
    let mut refusals = Vec::new();
    for candidate in query.candidates() {
        let is_relevant =
            candidate.node != node && (volume_hosts.is_empty() || volume_hosts.contains(&candidate.node));
        if is_relevant && let Some(first) = candidate.refusals.iter().find(|why| **why != Refused::ToBeLeft) {
            refusals.push(format!("{} {first}", context.name(candidate.node)));
        }
    }
    Some(if refusals.is_empty() { "there is no other node".to_owned() } else { refusals.join("; ") })
}

/// An instance that is bound to its data moves by being replaced. Returns the state with its replacement, and that one's slot.
fn with_replacement(state: &State, slot: &SlotId) -> Option<(State, SlotId)> {
    if state.is_pinned(&slot.service) {
        let mut trial = state.clone();
        let service = Arc::make_mut(trial.services.get_mut(&slot.service)?);
        service.pinning.nodes.remove(&slot.index);
        return Some((trial, slot.clone()));
    }

    if state.home_of(slot).is_some() {
        let mut trial = state.clone();
        Arc::make_mut(trial.data.services.get_mut(&slot.service)?).homes.remove(&slot.index);
        return Some((trial, slot.clone()));
    }

    let mut set = state.replica_sets.get(&slot.service)?.as_ref().clone();
    let index = set.add_member(None)?;
    let mut trial = state.clone();
    trial.replica_sets.insert(slot.service.clone(), Arc::new(set));
    Some((trial, SlotId { service: slot.service.clone(), index }))
}

/// Checks whether an instance may move to a node, so that an operator's move is refused before it stops anything.
///
/// # Errors
/// [`Refusal::NotEligible`] with the first reason for rejecting the node; or the service or node does not exist.
pub fn check_move(state: &State, slot: &SlotId, to: NodeId, now: Timestamp) -> Result<(), Refusal> {
    let replacement = with_replacement(state, slot);
    let (state, placed) = replacement.as_ref().map_or((state, slot), |(state, slot)| (state, slot));
    let context = PlanContext::new(state, now);
    let site = context.site(to).ok_or_else(|| Refusal::NoSuchNode(format!("#{to}")))?;

    let current = context.slot(placed).and_then(Slot::current).map(|placement| placement.node);
    let purpose = match current {
        Some(from) if from == to => Purpose::Stay(from),
        Some(from) => Purpose::Leave(from),
        None => Purpose::Place,
    };
    let mut query = PlacementQuery::new(&context, placed, purpose)
        .ok_or_else(|| Refusal::NoSuchService(slot.service.clone()))?;
    // The slot of a replacement is vacant, but the move is planned.
    if placed != slot {
        query.is_planned = true;
    }

    match query.refusals(&site).next() {
        None => Ok(()),
        Some(why) => Err(Refusal::NotEligible {
            slot: slot.clone(),
            node: site.node.name.clone(),
            why: why.to_string(),
        }),
    }
}

/// The best node other than the current one: the target of a move that names no node.
#[must_use]
pub fn best_elsewhere(state: &State, slot: &SlotId, now: Timestamp) -> Option<NodeId> {
    let replacement = with_replacement(state, slot);
    let (state, slot) = replacement.as_ref().map_or((state, slot), |(state, slot)| (state, slot));
    let context = PlanContext::new(state, now);

    let current = context.slot(slot).and_then(Slot::current).map(|placement| placement.node);
    let purpose = current.map_or(Purpose::Place, Purpose::Leave);
    let choice = ask(&context, slot, purpose)?;
    Some(choice.target.node)
}

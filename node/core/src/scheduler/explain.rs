//! Explains why an instance is placed on its node and not on the others.

use std::sync::Arc;
use std::time::Duration;

use super::backoff;
use super::blocked::blocks_drain;
use super::budget::Budget;
use super::item::{Item, ItemAction, NodeVerdict, of_action};
use super::moves::{violated_constraint, why_no_failback};
use super::place::is_interchangeable;
use super::placement_query::{Candidate, PlacementQuery, Purpose};
use super::plan;
use super::plan_context::PlanContext;
use super::preempt::why_no_preemption;
use super::refused::{Refused, ago, span};
use crate::id::{NodeId, ServiceName, SlotId};
use crate::plan::{ActionKind, Plan};
use crate::refusal::Refusal;
use crate::spec::{Enforcement, ServiceSpec};
use crate::state::State;
use crate::state::node::Node;
use crate::state::slot::{InstanceState, Phase, Placement};
use crate::time::Timestamp;
use crate::volume::VolumeCopy;

/// The prefix of the reason for an instance that is unplaced only until a host has pulled an image or sent its report.
/// `musterctl` keeps waiting while it sees this.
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
    // Slots that are unplaced and have no planned action differ only in their index.
    let is_idle = |slot: &SlotId| {
        is_interchangeable(&context, declared, slot)
            && state.wants(slot)
            && plan.actions.iter().all(|action| action.slot != *slot)
    };
    let mut idle: Option<Item> = None;
    let items = slots.into_iter().take_while(|_| budget.lasts()).map(|slot| match &idle {
        Some(first) if is_idle(&slot) => {
            let refusals = budget.admit(&first.refusals);
            Item {
                service: first.service.clone(),
                instance: Some(slot),
                node: first.node.clone(),
                to: first.to.clone(),
                action: first.action,
                reason: first.reason.clone(),
                refusals,
            }
        }
        _ => {
            let item = line(&context, &plan, &slot);
            let refusals = budget.admit(&item.refusals);
            if is_idle(&slot) {
                idle = Some(item.clone());
            }
            Item { refusals, ..item }
        }
    });
    Ok(items.collect())
}

fn line(context: &PlanContext<'_>, plan: &Plan, slot: &SlotId) -> Item {
    let explanation = explain_with(context, plan, slot);
    let refusals = explanation.candidates.iter().map(|c| NodeVerdict::of(&context.state, c)).collect();
    let planned =
        plan.actions.iter().find(|a| a.slot == *slot).map(|action| of_action(&context.state, action));
    let action = match (&planned, explanation.current) {
        (Some(item), _) => item.action,
        (None, Some(_)) => ItemAction::Keep,
        (None, None) => ItemAction::Unplaced,
    };
    Item {
        service: slot.service.clone(),
        instance: Some(slot.clone()),
        node: explanation.current.map(|n| context.name(n)),
        to: explanation.chosen.map(|n| context.name(n)),
        action,
        reason: explanation.reason,
        refusals,
    }
}

fn explain_with(context: &PlanContext<'_>, plan: &Plan, slot: &SlotId) -> Explanation {
    let placement = context.slot(slot).and_then(|s| s.current());
    let planned = plan.actions.iter().find(|a| a.slot == *slot);
    let on_its_way = placement.and_then(|p| match p.phase {
        Phase::Revoking { target, .. } => target.map(|t| t.node),
        Phase::Active | Phase::Orphaned { .. } => None,
    });
    let chosen = planned.map_or(on_its_way, |action| match action.kind {
        ActionKind::Assign(target) => Some(target.node),
        ActionKind::Revoke { target, .. } => target.map(|t| t.node),
        ActionKind::Abandon { .. } | ActionKind::Keep { .. } | ActionKind::Update { .. } => None,
    });
    let reason = match (planned, placement) {
        (Some(action), _) => action.reason.clone(),
        (None, Some(p)) => {
            match context.is_draining(p.node).then(|| blocks_drain(context, slot, p)).flatten() {
                Some(why) => format!("{} is being drained; {why}", context.name(p.node)),
                None => why_kept(context, slot, p),
            }
        }
        (None, None) => why_unplaced(context, slot),
    };
    let weakly = context.service(&slot.service).is_some_and(|service| is_weakly_enforced(&service.spec));
    let caveat = if weakly {
        "; enforcement \"user\": a Muster process, not the kernel alone, stops it before the lease expires"
    } else {
        ""
    };
    Explanation {
        slot: slot.clone(),
        current: placement.map(|p| p.node),
        chosen,
        reason: reason + caveat,
        candidates: candidates(context, slot),
    }
}

/// Whether the service must not run twice, but the kernel alone cannot stop it in time on any host.
fn is_weakly_enforced(spec: &ServiceSpec) -> bool {
    spec.mode.needs_lease() && spec.best_enforcement() == Enforcement::User
}

/// All candidate nodes for a slot, evaluated for a new placement if it is vacant, and otherwise for staying on its node.
pub(super) fn candidates(context: &PlanContext<'_>, slot: &SlotId) -> Vec<Candidate> {
    let placement = context.slot(slot).and_then(|s| s.current()).filter(|p| !p.is_orphaned());
    let purpose = placement.map_or(Purpose::Place, |p| Purpose::Stay(p.node));
    PlacementQuery::new(context, slot, purpose).map_or_else(Vec::new, |q| q.candidates())
}

fn why_kept(context: &PlanContext<'_>, slot: &SlotId, placement: &Placement) -> String {
    let drained = context.is_draining(placement.node);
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
        Phase::Revoking { target: Some(t), .. } if is_bound && t.node == placement.node => {
            "is being restarted".to_owned()
        }
        Phase::Active if is_bound && drained && context.allows_changes(placement.node) => {
            let obstacle =
                context.state.describe_need(slot).unwrap_or_else(|| "it is about to stop".to_owned());
            format!("{} is being drained; {obstacle}", context.name(placement.node))
        }
        Phase::Orphaned { since } => why_awaited(context, slot, placement.node, since),
        Phase::Revoking { target: Some(t), .. } => {
            format!("is being stopped to move to {}", context.name(t.node))
        }
        Phase::Revoking { target: None, .. } => "is being stopped".to_owned(),
        Phase::Active if !context.allows_changes(placement.node) => {
            format!("{} is in maintenance: the instance is left unchanged", context.name(placement.node))
        }
        Phase::Active if drained && context.state.job(&slot.service).is_some() => {
            format!(
                "{} is being drained; the run may finish until the drain's deadline",
                context.name(placement.node)
            )
        }
        Phase::Active if drained => {
            format!("{} is being drained, but no other node can take it now", context.name(placement.node))
        }
        Phase::Active => match violated_constraint(context, slot, placement.node) {
            Some(broken) if is_bound => {
                format!(
                    "{} {broken}; it stays with its data until you run 'musterctl move'",
                    context.name(placement.node)
                )
            }
            Some(broken) => {
                format!("{} {broken}; no other node can take it now", context.name(placement.node))
            }
            None => {
                let message = placement.observed.message.as_ref().filter(|_| !placement.is_running());
                let state = placement.observed.state.as_str();
                let now = message.map(|message| format!("; {state}: {message}")).unwrap_or_default();
                let stays = why_no_failback(context, slot, placement.node).map(|why| format!("; {why}"));
                format!("{}{now}{}", placement.reason, stays.unwrap_or_default())
            }
        },
    }
}

/// Why a replica that was lost with its node has not been replaced yet.
fn why_awaited(context: &PlanContext<'_>, slot: &SlotId, node: NodeId, since: Timestamp) -> String {
    let service = context.service(&slot.service);
    let due = service.map(|s| since.plus(s.spec.replace_after)).unwrap_or_default();
    let lost = format!("{} was lost {}", context.name(node), ago(context.now.since(since)));
    match due.since(context.now) {
        _ if context.brake_is_on => {
            format!(
                "{lost}; not replaced, because more than half of the nodes appear lost at once \
                        (mass-failure protection)"
            )
        }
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
pub(super) fn why_unplaced(context: &PlanContext<'_>, slot: &SlotId) -> String {
    if context.state.job(&slot.service).is_some() && !context.state.wants(slot) {
        return "the job has no run to start".to_owned();
    }
    if !context.state.wants(slot) {
        return "it is not set to run".to_owned();
    }
    if let Some(hold) = context.state.fencing.holds.get(slot) {
        return context.state.describe_hold(hold);
    }
    if context.state.is_held() {
        return "waits for 'musterctl recover finish'".to_owned();
    }
    let held = context.service(&slot.service).filter(|service| service.is_held_for_release());
    if let Some(why) = held.and_then(|service| service.describe_release_wait()) {
        return why;
    }
    let candidates = candidates(context, slot);
    let is_pending = |c: &Candidate| !c.refusals.is_empty() && c.refusals.iter().all(Refused::is_pending);
    if candidates.iter().any(is_pending) {
        return WAITING_FOR_HOSTS.to_owned();
    }
    let only_failed = |c: &Candidate| c.refusals.iter().all(|r| matches!(r, Refused::Failed { .. }));
    let retry =
        context.slot(slot).zip(context.service(&slot.service)).filter(|_| candidates.iter().any(only_failed));
    if let Some(at) = retry.and_then(|(s, service)| backoff::retry_at(s, &service.spec, context.now)) {
        return format!("it failed on every eligible node; retrying in {}", span(at.since(context.now)));
    }
    if context.state.has_lost_its_node(slot) {
        return why_not_replaced(&context.state, slot);
    }
    if let Some(own) = context.state.node_with_data(slot) {
        return format!("its data is on {}, which cannot take it", context.name(own));
    }
    if let [first, second] = context.state.volume_hosts(&slot.service)[..] {
        let first = context.name(first);
        let second = context.name(second);
        return format!("its volumes are on {first} and {second}, and neither can take it");
    }
    if let [only] = context.state.volume_hosts(&slot.service)[..] {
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
pub fn drain_blocked(state: &State, node: NodeId, now: Timestamp) -> Vec<(SlotId, String)> {
    let context = PlanContext::new(state, now);
    let stuck = |slot: &SlotId| {
        if state.replica_sets.contains_key(&slot.service) {
            let is_overdue =
                state.nodes.get(&node).and_then(Node::drain_deadline).is_some_and(|at| at <= now);
            let follows_primary = is_overdue && state.primary_to_stop_before(slot, now).is_some();
            return state.describe_need(slot).filter(|_| !follows_primary);
        }
        // Neither needs another node: the drain waits for the end of a run, and stops a pinned instance.
        if state.job(&slot.service).is_some() || state.is_pinned(&slot.service) {
            return None;
        }
        let is_replacement = |current: &Placement| {
            current.node != node
                && current.phase == Phase::Active
                && current.observed.state != InstanceState::Failed
        };
        // The instance serves until its replacement is ready, and needs no further node.
        if state.slots.get(slot).and_then(|slot| slot.current()).is_some_and(is_replacement) {
            return None;
        }
        let query = PlacementQuery::new(&context, slot, Purpose::Leave(node))?;
        if query.choose().is_some() {
            return None;
        }
        let set = state.volumes.sets.get(&slot.service).filter(|set| set.current_count() == 1);
        let only_copy = set.filter(|set| set.copy_on(node).is_some_and(VolumeCopy::is_current));
        let hosts = state.volume_hosts(&slot.service);
        if let Some((_, cause)) =
            only_copy.filter(|_| !hosts.is_empty()).and_then(|set| state.missing_redundancy(set))
        {
            return Some(format!(
                "{} has the only current copy of its volumes, and {cause}",
                context.name(node)
            ));
        }
        if hosts == [node] {
            return Some(format!("{} has the only copy of its volumes", context.name(node)));
        }
        let is_relevant = |c: &Candidate| c.node != node && (hosts.is_empty() || hosts.contains(&c.node));
        let first_refusal = |c: Candidate| {
            let first = c.refusals.into_iter().find(|r| *r != Refused::ToBeLeft)?;
            Some(format!("{} {first}", context.name(c.node)))
        };
        let others: Vec<_> =
            query.candidates().into_iter().filter(is_relevant).filter_map(first_refusal).collect();
        Some(if others.is_empty() { "there is no other node".to_owned() } else { others.join("; ") })
    };
    let here = state.placements_on(node).filter(|(_, p)| matches!(p.phase, Phase::Active));
    let why = |slot: &SlotId, placement| blocks_drain(&context, slot, placement).or_else(|| stuck(slot));
    here.filter_map(|(slot, placement)| Some((slot.clone(), why(slot, placement)?))).collect()
}

/// An instance that is bound to its data moves by being replaced. Returns the state with its replacement, and that one's slot.
fn with_replacement(state: &State, slot: &SlotId) -> Option<(State, SlotId)> {
    if state.is_pinned(&slot.service) {
        let mut trial = state.clone();
        Arc::make_mut(trial.services.get_mut(&slot.service)?).pinning.nodes.remove(&slot.index);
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
    let current = context.slot(placed).and_then(|s| s.current()).map(|p| p.node);
    let purpose = match current {
        Some(from) if from == to => Purpose::Stay(from),
        Some(from) => Purpose::Leave(from),
        None => Purpose::Place,
    };
    let mut query = PlacementQuery::new(&context, placed, purpose)
        .ok_or_else(|| Refusal::NoSuchService(slot.service.clone()))?;
    // The slot of a replacement is vacant, but the move is planned.
    query.is_planned |= placed != slot;
    match query.refusals(&site).next() {
        None => Ok(()),
        Some(why) => {
            let slot = slot.clone();
            let node = site.node.name.clone();
            Err(Refusal::NotEligible { slot, node, why: why.to_string() })
        }
    }
}

/// The best node other than the current one: the target of a move that names no node.
#[must_use]
pub fn best_elsewhere(state: &State, slot: &SlotId, now: Timestamp) -> Option<NodeId> {
    let replacement = with_replacement(state, slot);
    let (state, slot) = replacement.as_ref().map_or((state, slot), |(state, slot)| (state, slot));
    let context = PlanContext::new(state, now);
    let current = context.slot(slot).and_then(|s| s.current()).map(|p| p.node);
    let purpose = current.map_or(Purpose::Place, Purpose::Leave);
    Some(PlacementQuery::new(&context, slot, purpose)?.choose()?.target.node)
}

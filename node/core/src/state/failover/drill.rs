//! Decides whether the cluster has the margin for a drill, and predicts the drill's effect.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{DrillCommand, KEPT_FAILOVERS};
use crate::id::{NodeId, SlotId};
use crate::refusal::Refusal;
use crate::scheduler::{self, Budget, Item, ItemAction};
use crate::spec::{Fence, Mode, OnQuorumLoss};
use crate::state::State;
use crate::state::node::LostCause;
use crate::state::service::Service;
use crate::state::slot::{InstanceState, Placement, Slot};
use crate::time::Timestamp;

/// The object of a drill.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// One instance.
    Instance(SlotId),
    /// A node with all of its instances.
    Node(NodeId),
}

/// The leader's observations that are not part of the replicated state.
#[derive(Clone, Debug, Default)]
pub struct Liveness {
    /// The nodes whose lease is known to be renewed in time.
    pub renewing: BTreeSet<NodeId>,
    /// The Raft members that respond to the leader and store its entries.
    pub replicating: BTreeSet<NodeId>,
}

/// A drill that may be started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DrillPlan {
    /// The command that starts it.
    pub command: DrillCommand,
    /// The instances that it affects.
    pub instances: Vec<Affected>,
}

/// An instance that a drill affects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Affected {
    /// The instance.
    pub slot: SlotId,
    /// The name of its node.
    pub from: String,
    /// The name of the node that the scheduler would choose now.
    pub to: String,
    /// Whether it is killed. Otherwise it needs no lease, and is replaced only if its node stays away.
    pub killed: bool,
    /// The service's recovery time objective.
    pub rto: Option<Duration>,
}

/// Plans a drill.
///
/// # Errors
/// [`Refusal::Drill`] with the first reason against it.
pub fn plan(
    state: &State,
    subject: &Subject,
    liveness: &Liveness,
    now: Timestamp,
    budget: &Budget<'_>,
) -> Result<DrillPlan, Refusal> {
    let objection = state
        .drill_objection()
        .or_else(|| degraded_node(state, liveness))
        .or_else(|| operation_in_progress(state, now));
    let planned = match (objection, subject) {
        (Some(objection), _) => Err(objection),
        (None, Subject::Instance(slot)) => plan_instance(state, slot, now),
        (None, Subject::Node(node)) => plan_node(state, *node, now, budget),
    };
    planned.map_err(Refusal::Drill)
}

impl State {
    /// Returns a reason against any drill. `apply` repeats this check, because it may arise after the leader's.
    pub(crate) fn drill_objection(&self) -> Option<String> {
        if self.pause.is_some() {
            return Some("the cluster is paused".to_owned());
        }
        if self.is_held() {
            return Some("a disaster recovery is not finished".to_owned());
        }
        if self.failovers.drilled.is_some() || self.failovers.open.values().any(|r| r.drill.is_some()) {
            return Some("another drill is not finished".to_owned());
        }
        self.failovers.open.keys().next().map(|slot| format!("the failover of {slot} is not finished"))
    }
}

fn degraded_node(state: &State, liveness: &Liveness) -> Option<String> {
    state.nodes.values().find_map(|node| {
        let is_voter = state.membership.contains(node.id);
        let is_joining = node.lost.is_some_and(|lost| lost.cause == LostCause::Joining);
        let condition = match state.session_of(node.id) {
            None if is_joining && !is_voter => return None,
            None => "is lost",
            Some(_) if !liveness.renewing.contains(&node.id) => {
                "is suspect: its lease was not renewed in time"
            }
            Some(session) if session.agent_gone.is_some() => "has no working agent",
            Some(_) if is_voter && !liveness.replicating.contains(&node.id) => "does not replicate the log",
            Some(_) => return None,
        };
        Some(format!("{} {} {condition}", if is_voter { "voter" } else { "node" }, node.name))
    })
}

fn operation_in_progress(state: &State, now: Timestamp) -> Option<String> {
    if state.membership.configs.len() > 1 {
        return Some("the voters are being changed".to_owned());
    }
    if let Some(node) = state.fencing.attempts.keys().next() {
        return Some(format!("node {} is being fenced", state.name_of(*node)));
    }
    let mut sets = state.replica_sets.iter();
    if let Some((name, _)) = sets.find(|(_, set)| set.primary().is_some_and(|p| p.switchover.is_some())) {
        return Some(format!("the switchover of {name} is not finished"));
    }
    state.slots_with_services().find_map(|(service, id, slot)| {
        let service = service?;
        let placement = slot.current()?;
        if !state.wants(id) {
            return None;
        }

        let is_on_trial =
            service.is_on_trial(placement, now) && placement.observed.state != InstanceState::Stopped;
        if service.is_outdated(placement) || is_on_trial {
            return Some(format!("the rollout of {} is not finished", id.service));
        }
        let node = state.nodes.get(&placement.node)?;
        if node.drain.is_some() && service.spec.mode != Mode::Everywhere {
            return Some(format!("the drain of {} is not finished", node.name));
        }
        (slot.placements.len() > 1 || placement.is_revoking())
            .then(|| format!("instance {id} is being moved"))
    })
}

fn require_healthy(slot: &SlotId, placement: &Placement) -> Result<(), String> {
    if placement.is_running() {
        return Ok(());
    }
    Err(format!("instance {slot} is not healthy: its state is {}", placement.observed.state.as_str()))
}

/// A run does not fail over, and a drill would lose it.
fn require_no_run(state: &State, slot: &SlotId) -> Result<(), String> {
    match state.job(&slot.service).and_then(|job| job.current()) {
        Some(run) => Err(format!(
            "run {} of job {} is in progress and would be lost; wait until it has finished",
            run.id, slot.service
        )),
        None => Ok(()),
    }
}

fn no_target(slot: &SlotId, from: &str) -> String {
    format!("no other node can run instance {slot}; 'musterctl simulate --lose {from}' shows why")
}

fn plan_instance(state: &State, slot: &SlotId, now: Timestamp) -> Result<DrillPlan, String> {
    let current = if state.wants(slot) { state.slots.get(slot).and_then(Slot::current) } else { None };
    let (service, placement) = state
        .services
        .get(&slot.service)
        .zip(current)
        .ok_or_else(|| format!("instance {slot} is not running"))?;
    if service.spec.mode == Mode::Everywhere {
        return Err(format!("service {} runs on every node and does not fail over", slot.service));
    }
    let from = state.name_of(placement.node);
    if service.spec.mode.is_promotable() {
        return Err(format!(
            "service {0} is promotable; run 'musterctl drill node/{from}' for a failure of this instance's host, or \
             'musterctl service switchover {0}' for a planned change of the primary",
            slot.service
        ));
    }
    if service.spec.pinned {
        return Err(format!("service {} is pinned and does not fail over", slot.service));
    }
    if let Some(why) = state.describe_binding(slot) {
        return Err(format!("{slot} does not fail over: {why}"));
    }
    require_no_run(state, slot)?;
    require_healthy(slot, placement)?;
    if let Some(why) = state.min_ready_obstacle(slot, placement.generation, now) {
        return Err(why.to_string());
    }

    let to = scheduler::best_elsewhere(state, slot, now).filter(|to| *to != placement.node);
    let to = to.ok_or_else(|| no_target(slot, &from))?;
    let affected =
        Affected { slot: slot.clone(), from, to: state.name_of(to), killed: true, rto: service.spec.rto };
    Ok(DrillPlan { command: DrillCommand::Instance { slot: slot.clone(), to }, instances: vec![affected] })
}

fn plan_node(state: &State, node: NodeId, now: Timestamp, budget: &Budget<'_>) -> Result<DrillPlan, String> {
    let name = state.name_of(node);
    let session = state.session_of(node).ok_or_else(|| format!("node {name} has no session"))?.id;
    if !scheduler::keeps_quorum(state, &[node]) {
        return Err(format!(
            "the quorum margin is 0: the cluster would not survive the loss of voter {name}"
        ));
    }
    state.min_ready_obstacle_on(node, now).map_or(Ok(()), Err)?;
    let hosted: Vec<(&SlotId, &Placement, &Service)> = state
        .placements_on(node)
        .filter_map(|(slot, placement)| Some((slot, placement, state.services.get(&slot.service)?.as_ref())))
        .filter(|(slot, _, service)| state.wants(slot) && service.spec.mode != Mode::Everywhere)
        .collect();
    if hosted.len() > KEPT_FAILOVERS {
        return Err(format!(
            "node {name} runs more than {KEPT_FAILOVERS} instances, the number of records kept"
        ));
    }
    for (slot, placement, service) in &hosted {
        require_no_run(state, slot)?;
        require_healthy(slot, placement)?;
        let fences = [service.declaration_of(placement).fence, service.spec.fence];
        if let Some(fence) = fences.into_iter().flatten().find(|fence| *fence != Fence::Watchdog) {
            let fence = fence.as_str();
            return Err(format!(
                "instance {slot} requires a {fence} fence, so the drill would fence node {name}"
            ));
        }
    }
    let items = scheduler::simulate(state, &[node], now, budget);
    if budget.has_ended() {
        return Err(format!("the loss of node {name} could not be simulated in time"));
    }
    if let Some(victim) = items.iter().find_map(|item| displaced(item, &name)) {
        return Err(format!("instance {victim} would be stopped to make room for the instances of {name}"));
    }
    if let Some(item) = items.iter().find(|item| is_outage(state, item, &name)) {
        let effect =
            if state.is_pinned(&item.service) { "have too few instances" } else { "accept no writes" };
        return Err(format!("service {} would {effect} without {name}: {}", item.service, item.reason));
    }
    let targets: BTreeMap<&SlotId, &String> =
        items.iter().filter_map(|item| item.instance.as_ref().zip(item.to.as_ref())).collect();
    let affected = |(slot, placement, service): (&SlotId, &Placement, &Service)| {
        let to = targets.get(slot).map(|to| (*to).clone()).ok_or_else(|| no_target(slot, &name))?;
        let running = service.declaration_of(placement);
        let killed = running.mode.needs_lease() || running.on_quorum_loss == OnQuorumLoss::Stop;
        Ok(Affected { slot: slot.clone(), from: name.clone(), to, killed, rto: service.spec.rto })
    };
    // A standby or a pinned instance needs no lease, and keeps its place.
    let fails_over = |slot: &SlotId| !state.stays_with_data(&slot.service) || state.is_primary(slot);
    let instances = hosted
        .into_iter()
        .filter(|(slot, ..)| fails_over(slot))
        .map(affected)
        .collect::<Result<_, String>>()?;
    Ok(DrillPlan { command: DrillCommand::Node(session), instances })
}

/// Returns whether the item says that a promotable or pinned service, or one with volumes, depends on the node `lost`.
fn is_outage(state: &State, item: &Item, lost: &str) -> bool {
    item.action == ItemAction::Unplaced
        && item.node.as_deref() == Some(lost)
        && (state.stays_with_data(&item.service) || !state.volume_hosts(&item.service).is_empty())
}

/// Returns the instance if it runs on another node than `lost` and would be left without a node.
fn displaced<'a>(item: &'a Item, lost: &str) -> Option<&'a SlotId> {
    let is_elsewhere = item.node.as_deref().is_some_and(|node| node != lost);
    let loses_node = matches!(item.action, ItemAction::Unplaced | ItemAction::Stop);
    if is_elsewhere && loses_node { item.instance.as_ref() } else { None }
}

//! A cluster whose log advances between the computation of a plan and its entry. All guarantees are checked after each entry.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use muster_core::command::{Command, Observation, StopCause, Stopped};
use muster_core::id::{Generation, NodeId, SessionId, SlotId};
use muster_core::plan::Plan;
use muster_core::scheduler;
use muster_core::spec::Failback;
use muster_core::state::State;
use muster_core::state::slot::{InstanceState, Phase, Placement};
use muster_core::time::Timestamp;

use super::promises::{AT_REST, New, WHEN_PLACED};
use super::sight::Sight;
use crate::world::{GUARD, World};

/// More rounds than this for a dozen instances indicate an endless loop.
const MOST_TURNS: usize = 200;
/// Longer than any timeout that a settled cluster could still be waiting for.
const LONG: Duration = Duration::from_secs(30 * 24 * 3600);

pub struct Scene {
    pub world: World,
    /// Session closes with their plans that have not been applied yet.
    pub closes: VecDeque<(SessionId, Plan)>,
    /// A plan that has not been applied yet, with the time at which the leader computed it.
    pub thought: Option<(Timestamp, Plan)>,
    /// The mutant: late plans are treated as current.
    pub is_credulous: bool,
    /// The violated guarantees.
    pub broken: Vec<String>,
}

impl Scene {
    pub fn new(world: World) -> Self {
        Self { world, closes: VecDeque::new(), thought: None, is_credulous: false, broken: Vec::new() }
    }

    /// Applies a command and checks the resulting placements.
    pub fn apply(&mut self, command: Command) -> bool {
        let before = self.world.state.clone();
        let outcome = self.world.apply(command);
        let after = Sight(&self.world.state);
        let new = after.placements().filter(|(_, p)| p.generation.0 == after.0.revision.0);
        for (slot, placement) in new {
            let old = before.slots.get(slot).map_or(&[][..], |s| &s.placements);
            if old.iter().any(|p| p.node == placement.node) {
                continue;
            }
            let new = New { before: &before, after, slot, placement };
            let broken = WHEN_PLACED.iter().filter(|(_, holds)| !holds(&new));
            self.broken
                .extend(broken.map(|(invariant, _)| format!("{invariant}: {slot} on {}", placement.node)));
        }
        outcome.reply.is_ok()
    }

    pub fn give_up(&mut self, node: NodeId) {
        let Some(session) = self.world.state.nodes[&node].session else { return };
        if self.closes.iter().all(|(closed, _)| *closed != session) {
            let plan = scheduler::plan_after_loss(&self.world.state, session, self.world.now);
            self.closes.push_back((session, plan));
        }
    }

    pub fn close(&mut self) {
        if let Some((session, plan)) = self.closes.pop_front() {
            self.apply(Command::Fenced { session, plan, last_heartbeat: None });
        }
    }

    /// Plans and applies. Returns whether the plan had any actions.
    pub fn plan(&mut self) -> bool {
        let plan = scheduler::plan(&self.world.state, self.world.now);
        let any = !plan.actions.is_empty();
        if any {
            self.apply(Command::ApplyPlan(plan));
        }
        any
    }

    pub fn think(&mut self) {
        if self.thought.is_none() {
            let plan = scheduler::plan(&self.world.state, self.world.now);
            self.thought = Some((self.world.now, plan)).filter(|(_, plan)| !plan.actions.is_empty());
        }
    }

    /// Applies the pending plan, regardless of the changes since it was computed.
    pub fn propose(&mut self) {
        let Some((at, mut plan)) = self.thought.take() else { return };
        if self.is_credulous {
            plan.base = self.world.state.topology;
        }
        let before = self.world.state.clone();
        let new = before.with_plan(&scheduler::plan(&before, at));
        self.apply(Command::ApplyPlan(plan));
        let expected = disturbed(&before, &new);
        let found = disturbed(&before, &self.world.state);
        let surplus = found.difference(&expected).filter(|one| {
            !has_reason_to_leave(&before, &one.0)
                && !takes_the_turn_of_another(&before, one, &found, &expected)
        });
        let surplus = surplus.map(|(slot, _)| {
            format!(
                "a late plan disturbs only what a new one would: {slot} {:?}",
                self.world.state.slots.get(slot)
            )
        });
        self.broken.extend(surplus);
    }

    pub fn end(&mut self, slot: SlotId, p: &Placement, why: StopCause) {
        let (node, session, generation) = (p.node, p.session, p.generation);
        self.apply(Command::Stopped(Stopped {
            slot,
            node,
            session,
            generation,
            guard_boot: Some(GUARD),
            why,
        }));
    }

    /// The starts and stops that hosts have not executed yet.
    pub fn orders(&self) -> Vec<(SlotId, Placement)> {
        let open = |(_, p): &(&SlotId, &Placement)| p.session.is_some() && !p.is_running();
        Sight(&self.world.state)
            .placements()
            .filter(open)
            .map(|(slot, p)| (slot.clone(), p.clone()))
            .collect()
    }

    pub fn obey(&mut self, slot: SlotId, p: &Placement) {
        if p.is_revoking() {
            return self.end(slot, p, StopCause::Revoked);
        }
        let (node, generation, state) = (p.node, p.generation, InstanceState::Running);
        self.apply(Command::Observe(Observation {
            slot,
            node,
            generation,
            state,
            restarts: 0,
            message: None,
            restarted_for: None,
            updated: muster_core::id::Revision(0),
        }));
    }

    /// Completes all pending operations, and advances the time for as long as the scheduler waits. Every guarantee must then
    /// hold, and no later plan may have an action.
    pub fn come_to_rest(&mut self) {
        while !self.closes.is_empty() {
            self.close();
        }
        self.propose();
        for _ in 0..MOST_TURNS {
            if self.plan() {
                continue;
            }
            let orders = self.orders();
            if let Some(at) =
                scheduler::next_wakeup(&self.world.state, self.world.now).filter(|_| orders.is_empty())
            {
                self.world.now = at;
            } else if orders.is_empty() {
                return self.look();
            }
            for (slot, placement) in orders {
                self.obey(slot, &placement);
            }
        }
        self.broken.push(format!(
            "it never comes to rest: {:?}",
            scheduler::plan(&self.world.state, self.world.now)
        ));
    }

    fn look(&mut self) {
        let sight = Sight(&self.world.state);
        let broken =
            AT_REST.iter().filter_map(|(invariant, why)| Some(format!("{invariant}: {}", why(sight)?)));
        self.broken.extend(broken);
        let later = scheduler::plan(&self.world.state, self.world.now.plus(LONG));
        if !later.actions.is_empty() {
            self.broken.push(format!("nobody woke up for {later:?}"));
        }
    }
}

/// Whether an instance has its own reason to move. A new plan may leave it in place, because a service that was applied in the
/// meantime takes its target.
fn has_reason_to_leave(state: &State, slot: &SlotId) -> bool {
    let entry = &state.slots[slot];
    let is_drained = |p: &Placement| state.nodes.get(&p.node).is_some_and(|node| node.drain.is_some());
    entry.requested_node.is_some()
        || entry.placements.iter().any(is_drained)
        || scheduler::misplaced(state).iter().any(|misplaced| misplaced.slot == *slot)
        || state.services.get(&slot.service).is_some_and(|s| s.spec.failback == Failback::Auto)
}

/// Whether an instance is restarted instead of another one of its service. The set of running instances may have changed, and
/// with it the order of the rollout.
fn takes_the_turn_of_another(
    state: &State,
    (slot, generation): &(SlotId, Generation),
    found: &BTreeSet<(SlotId, Generation)>,
    expected: &BTreeSet<(SlotId, Generation)>,
) -> bool {
    let placement = |slot: &SlotId, generation: Generation| state.slots[slot].placement(generation);
    let running = |all: &BTreeSet<(SlotId, Generation)>| {
        let of_service = all.iter().filter(|(other, _)| other.service == slot.service);
        of_service.filter(|(id, generation)| placement(id, *generation).unwrap().is_running()).count()
    };
    let service = state.services.get(&slot.service);
    let is_outdated =
        service.zip(placement(slot, *generation)).is_some_and(|(service, p)| service.is_outdated(p));
    is_outdated && running(found) <= running(expected)
}

/// The running instances that must stop or get a replacement.
fn disturbed(before: &State, after: &State) -> BTreeSet<(SlotId, Generation)> {
    let running = Sight(before).placements().filter(|(_, p)| p.phase == Phase::Active);
    let disturbed = running.filter(|(id, p)| {
        let slot = after.slots.get(*id);
        let stays =
            slot.and_then(|slot| slot.placement(p.generation)).is_some_and(|p| p.phase == Phase::Active);
        let alone = slot.map_or(0, |slot| slot.placements.len()) <= before.slots[*id].placements.len();
        !stays || !alone
    });
    disturbed.map(|(id, p)| (id.clone(), p.generation)).collect()
}

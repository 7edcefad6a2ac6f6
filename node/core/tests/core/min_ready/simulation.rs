//! Operators, hosts and a slow scheduler act in any order. No log entry may stop an instance that `min_ready` needs, and every
//! operation finishes once the cluster has recovered.

use std::collections::VecDeque;
use std::time::Duration;

use muster_core::command::{Command, NodeChange};
use muster_core::id::{NodeId, SlotId};
use muster_core::plan::{ActionKind, Plan};
use muster_core::scheduler;
use muster_core::spec::{Mode, ServiceSpec};
use muster_core::state::State;
use muster_core::state::slot::{InstanceState, Phase, Placement, Slot};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

use super::{MIN_HEALTHY, drain, limited, observation, pinned};
use crate::world::{World, name, spec};

const CASES: u32 = 150;
const NODES: u64 = 5;
/// The services and their minimums.
const SERVICES: [(&str, usize); 3] = [("db", 2), ("web", 2), ("edge", 3)];
/// More wake-ups than the restart of all instances needs.
const MAX_WAKEUPS: usize = 100;

/// The numbers select a node, a slot or a service, modulo how many there are.
#[derive(Clone, Debug)]
enum Act {
    Drain {
        node: usize,
        has_deadline: bool,
        force: bool,
    },
    Undrain(usize),
    Restart(usize),
    Scale(u32),
    Move(usize, usize),
    Preempt(u32),
    Fail(usize),
    LoseOrReturn(usize),
    ToggleAgent(usize),
    /// One host reports that it has started or stopped an instance.
    Report(usize),
    Wait(u64),
    /// The scheduler computes a plan, which is committed later.
    Plan,
    Commit,
    PlanAndCommit,
    /// A scheduler that ignores `min_ready` stops an instance.
    Stop(usize),
}

fn acts() -> impl Strategy<Value = Act> {
    let pick = || 0..60_usize;
    let drains = (pick(), any::<bool>(), prop::bool::weighted(0.1));
    let operator = prop_oneof![
        4 => drains.prop_map(|(node, has_deadline, force)| Act::Drain { node, has_deadline, force }),
        3 => pick().prop_map(Act::Undrain),
        3 => pick().prop_map(Act::Restart),
        1 => (3..7_u32).prop_map(Act::Scale),
        2 => (pick(), pick()).prop_map(|(slot, node)| Act::Move(slot, node)),
        1 => (1..5_u32).prop_map(Act::Preempt),
        2 => pick().prop_map(Act::Stop),
    ];
    prop_oneof![
        8 => operator,
        1 => pick().prop_map(Act::Fail),
        1 => pick().prop_map(Act::LoseOrReturn),
        1 => pick().prop_map(Act::ToggleAgent),
        10 => pick().prop_map(Act::Report),
        3 => (1..7_u64).prop_map(Act::Wait),
        2 => Just(Act::Plan),
        2 => Just(Act::Commit),
        5 => Just(Act::PlanAndCommit),
    ]
}

fn choose<T>(all: impl IntoIterator<Item = T>, number: usize) -> Option<T> {
    let mut all: Vec<T> = all.into_iter().collect();
    let index = number.checked_rem(all.len())?;
    Some(all.swap_remove(index))
}

struct Simulation {
    world: World,
    plans: VecDeque<Plan>,
}

impl Simulation {
    fn new(has_min_ready: bool) -> Self {
        let mut world = World::new(NODES, 1);
        let mut web = limited("web", Mode::Replicated { count: 4 }, 2);
        (web.resources.cpu_millis, web.update.max_parallel) = (1500, 4);
        for service in [pinned(), web, limited("edge", Mode::Everywhere, 3)] {
            let min_ready = service.min_ready.filter(|_| has_min_ready);
            world.put(ServiceSpec { min_ready, ..service }).reply.unwrap();
        }
        world.come_to_rest();
        world.wait(MIN_HEALTHY);
        Self { world, plans: VecDeque::new() }
    }

    fn node(&self, number: usize) -> Option<NodeId> {
        choose(self.world.state.nodes.keys().copied(), number)
    }

    fn running(&self, number: usize) -> Option<(SlotId, Placement)> {
        let current = self.world.state.slots.iter().filter_map(|(id, slot)| Some((id, slot.current()?)));
        choose(current.filter(|(_, p)| p.is_running()), number).map(|(id, p)| (id.clone(), p.clone()))
    }

    /// Returns the act's command, or performs an act that stops nothing on purpose.
    fn command(&mut self, act: &Act) -> Option<Command> {
        match *act {
            Act::Drain { node, has_deadline, force } => {
                Some(drain(self.node(node)?, has_deadline.then_some(Duration::from_secs(2)), force))
            }
            Act::Undrain(node) => {
                Some(Command::ChangeNode { node: self.node(node)?, change: NodeChange::Undrain })
            }
            Act::Restart(service) => {
                Some(Command::RestartService { service: name(choose(SERVICES, service)?.0) })
            }
            Act::Scale(count) => Some(Command::ScaleService { service: name("web"), count }),
            Act::Move(slot, node) => {
                Some(Command::MoveInstance { slot: self.running(slot)?.0, to: self.node(node) })
            }
            Act::Preempt(count) => {
                let mut urgent = ServiceSpec { priority: 90, ..spec("urgent", Mode::Replicated { count }) };
                urgent.resources.cpu_millis = 3500;
                Some(Command::PutServices { services: vec![urgent], if_revision: None })
            }
            Act::Fail(slot) => {
                Some(observation(&self.world, &self.running(slot)?.0, InstanceState::Unhealthy))
            }
            Act::LoseOrReturn(node) => {
                let node = self.node(node)?;
                match self.world.state.nodes[&node].session {
                    Some(session) => self.world.close(session),
                    None => drop(self.world.open(node, Vec::new())),
                }
                None
            }
            Act::ToggleAgent(node) => {
                let session = self.world.state.session_of(self.node(node)?)?;
                let gone = session.agent_gone.is_none();
                Some(Command::NoteAgent { session: session.id, gone, not_replicating: false })
            }
            Act::Report(number) => choose(scheduler::reports(&self.world.state), number),
            Act::Wait(seconds) => {
                self.world.wait(Duration::from_secs(seconds));
                None
            }
            Act::Plan => {
                self.plans.push_back(scheduler::plan(&self.world.state, self.world.now));
                None
            }
            Act::Commit => self.plans.pop_front().map(Command::ApplyPlan),
            Act::PlanAndCommit => {
                Some(Command::ApplyPlan(scheduler::plan(&self.world.state, self.world.now)))
            }
            Act::Stop(slot) => {
                let (id, Placement { generation, .. }) = self.running(slot)?;
                Some(Command::ApplyPlan(
                    self.world.step(&id, &ActionKind::Revoke { generation, target: None }),
                ))
            }
        }
    }

    /// Repairs every host and pinned instance, restarts every service, and lets time pass only when the scheduler asks for it.
    fn recover(&mut self) -> Result<(), TestCaseError> {
        let world = &mut self.world;
        for node in world.state.nodes.keys().copied().collect::<Vec<_>>() {
            world.must(Command::ChangeNode { node, change: NodeChange::Undrain });
            match world.state.nodes[&node].session {
                Some(session) => {
                    world.must(Command::NoteAgent { session, gone: false, not_replicating: false })
                }
                None => world.open(node, Vec::new()),
            };
        }
        let db = name("db");
        let members = world.state.slots_of(&db).filter_map(|(id, slot)| Some((id, slot.current()?)));
        let unhealthy = members.filter(|(_, p)| p.observed.state == InstanceState::Unhealthy);
        for id in unhealthy.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            world.must(observation(world, &id, InstanceState::Running));
        }
        world.apply(Command::RemoveService { service: name("urgent") });
        for (service, _) in SERVICES {
            world.must(Command::RestartService { service: name(service) });
        }
        for _ in 0..MAX_WAKEUPS {
            world.come_to_rest();
            let Some(wakeup) = scheduler::next_wakeup(&world.state, world.now) else { break };
            world.now = wakeup;
        }
        for (service, id, slot) in world.state.slots_with_services() {
            // A slot that was vacant at a scale-down keeps its record.
            if slot.placements.is_empty() && !world.state.wants(id) {
                continue;
            }
            let is_done = matches!(slot.placements.as_slice(), [p] if p.is_running() && !service.unwrap().is_outdated(p));
            prop_assert!(is_done && world.state.wants(id), "{id} has not finished: {slot:#?}");
        }
        Ok(())
    }
}

fn is_ready(state: &State, slot: &Slot) -> bool {
    let has_agent =
        |p: &Placement| state.session_of(p.node).is_some_and(|session| session.agent_gone.is_none());
    slot.placements.iter().any(|p| p.has_run_for(MIN_HEALTHY, state.now) && has_agent(p))
}

/// The rule, stated on the states before and after one log entry.
fn check(before: &State, after: &State) -> Result<(), TestCaseError> {
    for (service, minimum) in SERVICES {
        let service = name(service);
        let (mut stopped, mut is_forced) = (Vec::new(), false);
        for (id, slot) in before.slots_of(&service) {
            let now = after.slots.get(id);
            let is_unhealthy_member = |p: &Placement| {
                before.is_pinned(&service)
                    && p.phase == Phase::Active
                    && p.observed.state == InstanceState::Unhealthy
            };
            for placement in slot.placements.iter().filter(|p| p.is_running() || is_unhealthy_member(p)) {
                if now.and_then(|now| now.placement(placement.generation)).is_none_or(Placement::is_revoking)
                {
                    is_forced |= after.nodes[&placement.node].drain.is_some_and(|drain| drain.options.force);
                    stopped.extend((!now.is_some_and(|now| is_ready(after, now))).then_some(id));
                }
            }
        }
        let ready = after.slots_of(&service).filter(|(_, slot)| is_ready(after, slot)).count();
        prop_assert!(
            stopped.is_empty() || is_forced || ready >= minimum,
            "stopping {stopped:?} left {ready} ready"
        );
    }
    Ok(())
}

/// `MUSTER_CASES` and `MUSTER_SEED` select a longer or a different search.
fn search(has_min_ready: bool, config: Config) -> Result<(), String> {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u32>().ok());
    let mut seed = [0; 32];
    seed[..4].copy_from_slice(&number("MUSTER_SEED").unwrap_or(1).to_le_bytes());
    let config =
        Config { cases: number("MUSTER_CASES").unwrap_or(CASES), failure_persistence: None, ..config };
    let mut runner = TestRunner::new_with_rng(config, TestRng::from_seed(RngAlgorithm::ChaCha, &seed));
    let found = runner.run(&prop::collection::vec(acts(), 1..100), |history| {
        let mut simulation = Simulation::new(has_min_ready);
        for act in &history {
            let Some(command) = simulation.command(act) else { continue };
            let before = simulation.world.state.clone();
            simulation.world.apply(command);
            check(&before, &simulation.world.state)?;
        }
        simulation.recover()
    });
    found.map_err(|error| error.to_string())
}

#[test]
fn concurrent_operations_keep_the_minimum_and_finish() {
    if let Err(found) = search(true, Config::default()) {
        panic!("{found}");
    }
}

#[test]
fn without_the_key_the_simulation_finds_a_violation() {
    let found = search(false, Config { max_shrink_iters: 0, ..Config::default() }).unwrap_err();
    assert!(found.contains("stopping"), "{found}");
}

//! Random events in a cluster. Numbers select objects by remainder.

use std::time::Duration;

use muster_core::command::{Command, DrainOptions, NodeChange, NodeDescription, StopCause};
use muster_core::id::{NodeId, SlotId};
use muster_core::scheduler;
use muster_core::spec::selector::{Requirement, Test};
use muster_core::spec::{Failback, Mode, Preference, Resources, ServiceSpec};
use muster_core::state::slot::Placement;
use proptest::prelude::*;

use super::scene::Scene;
use super::sight::Sight;
use crate::world::{name, spec};

#[derive(Clone, Debug)]
pub enum Act {
    /// The leader plans for a host's loss; [`Act::Close`] applies the entry.
    GiveUp(usize),
    Close,
    Return {
        node: usize,
        keeps: bool,
    },
    Agent {
        node: usize,
        gone: bool,
    },
    Plan,
    /// The leader computes a plan; [`Act::Propose`] applies the entry.
    Think,
    Propose,
    Obey(usize),
    Fail(usize),
    Wait(u64),
    Rest,
    Put {
        service: usize,
        shape: Shape,
    },
    Scale(usize, u32),
    Wanted(usize, bool),
    Restart(usize),
    Move {
        instance: usize,
        to: usize,
    },
    Change(usize, Change),
}

#[derive(Clone, Debug)]
pub enum Change {
    Cordon(bool),
    Maintenance(bool),
    Drain(Option<u64>, u32),
    Undrain,
    Zone(u8),
    Capacity(u32),
}

#[derive(Clone, Debug)]
pub struct Shape {
    mode: u8,
    count: u32,
    require: u8,
    spread: bool,
    prefer: i32,
    auto: bool,
    priority: u32,
    cpu: u32,
    /// None, one of two, or both.
    ports: u8,
    max_per_node: u32,
    /// Its relation to each of the other services.
    relations: [u8; SERVICES.len()],
}

const SERVICES: [&str; 5] = ["a", "b", "c", "d", "e"];
const ZONES: [&str; 3] = ["a", "b", "c"];

prop_compose! {
    fn shapes()(
        mode in 0..6_u8, count in 1..4_u32, require in 0..6_u8, spread in any::<bool>(), prefer in -50..50_i32,
        auto in proptest::bool::weighted(0.2), priority in 0..3_u32, cpu in 0..5_u32, ports in 0..8_u8, max_per_node in 0..8_u32,
        relations in [0..12_u8, 0..12_u8, 0..12_u8, 0..12_u8, 0..12_u8],
    ) -> Shape {
        Shape { mode, count, require, spread, prefer, auto, priority, cpu: cpu * 500, ports, max_per_node, relations }
    }
}

fn changes() -> impl Strategy<Value = Change> {
    prop_oneof![
        any::<bool>().prop_map(Change::Cordon),
        any::<bool>().prop_map(Change::Maintenance),
        (proptest::option::of(0..60_u64), 0..3_u32).prop_map(|(d, p)| Change::Drain(d, p)),
        Just(Change::Undrain),
        (0..3_u8).prop_map(Change::Zone),
        (0..5_u32).prop_map(|n| Change::Capacity(n * 1000)),
    ]
}

pub fn acts() -> impl Strategy<Value = Act> {
    let n = 0..64_usize;
    prop_oneof![
        6 => n.clone().prop_map(Act::GiveUp),
        4 => Just(Act::Close),
        3 => (n.clone(), any::<bool>()).prop_map(|(node, keeps)| Act::Return { node, keeps }),
        1 => (n.clone(), any::<bool>()).prop_map(|(node, gone)| Act::Agent { node, gone }),
        6 => Just(Act::Plan),
        4 => Just(Act::Think),
        3 => Just(Act::Propose),
        8 => n.clone().prop_map(Act::Obey),
        1 => n.clone().prop_map(Act::Fail),
        2 => (0..700_u64).prop_map(Act::Wait),
        3 => Just(Act::Rest),
        5 => (n.clone(), shapes()).prop_map(|(service, shape)| Act::Put { service, shape }),
        1 => (n.clone(), 1..5_u32).prop_map(|(s, c)| Act::Scale(s, c)),
        1 => (n.clone(), any::<bool>()).prop_map(|(s, w)| Act::Wanted(s, w)),
        1 => n.clone().prop_map(Act::Restart),
        2 => (n.clone(), n.clone()).prop_map(|(instance, to)| Act::Move { instance, to }),
        4 => (n, changes()).prop_map(|(node, change)| Act::Change(node, change)),
    ]
}

fn shaped(pick: usize, shape: &Shape) -> ServiceSpec {
    let own = pick % SERVICES.len();
    let mut spec = spec(
        SERVICES[own],
        match shape.mode {
            0..=2 => Mode::Exclusive,
            3 | 4 => Mode::Replicated { count: shape.count },
            _ => Mode::Everywhere,
        },
    );
    let zone = |test| Requirement { label: "zone".to_owned(), test };
    match shape.require {
        0 => spec.placement.require.push(zone(Test::In(vec!["a".to_owned(), "b".to_owned()]))),
        1 => spec.placement.require.push(zone(Test::NotIn(vec!["c".to_owned()]))),
        _ => {}
    }
    spec.placement.spread = shape.spread.then(|| "zone".to_owned());
    let preferred = zone(Test::In(vec!["b".to_owned()]));
    spec.placement.prefer = vec![Preference { label: preferred, weight: shape.prefer }];
    spec.failback = if shape.auto { Failback::Auto } else { Failback::Manual };
    spec.priority = shape.priority;
    spec.resources.cpu_millis = shape.cpu;
    spec.ports =
        (0..2_u16).filter(|bit| shape.ports < 4 && shape.ports >> bit & 1 == 1).map(|bit| 80 + bit).collect();
    // With both ports it drains connections, so its replacements start first.
    spec.named_ports.extend((shape.ports == 3).then(|| muster_core::spec::PortSpec::new("http", 80)));
    let most = Some(shape.max_per_node).filter(|most| (1..3).contains(most));
    spec.placement.max_per_node = most.filter(|_| matches!(spec.mode, Mode::Replicated { .. }));
    let others = SERVICES.iter().zip(shape.relations).filter(|(other, _)| **other != SERVICES[own]);
    for (other, relation) in others {
        match relation {
            0 | 1 => spec.placement.apart.push(name(other)),
            2 | 3 => spec.placement.with.push(name(other)),
            4 => spec.placement.after.push(name(other)),
            _ => {}
        }
    }
    spec
}

fn change(scene: &Scene, node: NodeId, change: &Change) -> Command {
    let change = match change {
        Change::Cordon(on) => NodeChange::Cordon(*on),
        Change::Maintenance(on) => NodeChange::Maintenance(*on),
        Change::Drain(deadline, max_parallel) => NodeChange::Drain(DrainOptions {
            deadline: deadline.map(Duration::from_secs),
            max_parallel: *max_parallel,
            force: false,
        }),
        Change::Undrain => NodeChange::Undrain,
        Change::Zone(zone) => {
            NodeChange::Label { key: "zone".to_owned(), value: Some(ZONES[usize::from(*zone)].to_owned()) }
        }
        Change::Capacity(cpu_millis) => {
            let old = scene.world.state.nodes[&node].description.clone();
            let capacity = Resources { cpu_millis: *cpu_millis, ..old.capacity };
            return Command::DescribeNode { node, description: NodeDescription { capacity, ..old } };
        }
    };
    Command::ChangeNode { node, change }
}

fn pick<T>(all: Vec<T>, number: usize) -> Option<T> {
    let at = number.checked_rem(all.len())?;
    all.into_iter().nth(at)
}

pub fn run(scene: &mut Scene, act: &Act) {
    let nodes: Vec<NodeId> = scene.world.state.nodes.keys().copied().collect();
    let node = |n: usize| nodes[n % nodes.len()];
    let service = |n: usize| name(SERVICES[n % SERVICES.len()]);
    match act {
        Act::GiveUp(n) => scene.give_up(node(*n)),
        Act::Close => scene.close(),
        Act::Return { node: n, keeps } => come_back(scene, node(*n), *keeps),
        Act::Agent { node: n, gone } => {
            if let Some(session) = scene.world.state.nodes[&node(*n)].session {
                scene.apply(Command::NoteAgent { session, gone: *gone, not_replicating: false });
            }
        }
        Act::Plan => {
            scene.plan();
        }
        Act::Think => scene.think(),
        Act::Propose => scene.propose(),
        Act::Obey(n) => {
            if let Some((slot, placement)) = pick(scene.orders(), *n) {
                scene.obey(slot, &placement);
            }
        }
        Act::Fail(n) => {
            if let Some((slot, placement)) = pick(reachable(scene), *n) {
                scene.end(
                    slot,
                    &placement,
                    StopCause::Failed { message: "exit status 1".to_owned(), restarts: 0 },
                );
            }
        }
        Act::Wait(seconds) => scene.world.wait(Duration::from_secs(*seconds)),
        Act::Rest => scene.come_to_rest(),
        Act::Put { service, shape } => {
            scene.apply(Command::PutServices { services: vec![shaped(*service, shape)], if_revision: None });
        }
        Act::Scale(s, count) => {
            scene.apply(Command::ScaleService { service: service(*s), count: *count });
        }
        Act::Wanted(s, wanted) => {
            scene.apply(Command::SetServiceWanted { service: service(*s), wanted: *wanted });
        }
        Act::Restart(s) => {
            scene.apply(Command::RestartService { service: service(*s) });
        }
        Act::Move { instance, to } => {
            let (state, now) = (&scene.world.state, scene.world.now);
            let Some((slot, _)) = pick(reachable(scene), *instance) else { return };
            if scheduler::check_move(state, &slot, node(*to), now).is_ok() {
                scene.apply(Command::MoveInstance { slot, to: Some(node(*to)) });
            }
        }
        Act::Change(n, requested) => {
            let command = change(scene, node(*n), requested);
            scene.apply(command);
        }
    }
}

fn reachable(scene: &Scene) -> Vec<(SlotId, Placement)> {
    let all = Sight(&scene.world.state).placements().filter(|(_, p)| p.session.is_some());
    all.map(|(slot, p)| (slot.clone(), p.clone())).collect()
}

fn come_back(scene: &mut Scene, node: NodeId, keeps: bool) {
    let here = scene.world.state.placements_on(node).map(|(slot, p)| (slot.clone(), p.generation));
    let inventory = here.filter(|_| keeps).collect();
    scene.world.open(node, inventory);
}

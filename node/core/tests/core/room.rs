//! Regression tests for reserved capacity: plans that never settled, or starved an instance.

use muster_core::command::Command;
use muster_core::scheduler;
use muster_core::spec::{Mode, ServiceSpec};

use super::{Change, Op, Shape, comes_to_rest, run};
use crate::world::{World, name, slot, spec};

fn needing(own: &str, mode: Mode, cpu_millis: u32, priority: u32) -> ServiceSpec {
    let mut spec = spec(own, mode);
    (spec.resources.cpu_millis, spec.priority) = (cpu_millis, priority);
    spec
}

fn shape(mode: u8, count: u32, cpu: u32, priority: u32) -> Shape {
    Shape {
        mode,
        count,
        require: 0,
        spread: false,
        prefer: 0,
        relation: None,
        cpu,
        priority,
        auto: false,
        command: 0,
    }
}

/// A node was reserved for an instance and so excluded the service to which that instance has affinity. The plan moved that
/// service back and forth endlessly.
#[test]
fn a_reservation_does_not_exclude_affinity_partners() {
    let put = |service, shape| Op::Put { service, shape };
    let mut world = World::new(3, 1);
    let history = [
        put(1, Shape { relation: Some((0, 2)), ..shape(3, 4, 147, 1) }),
        put(2, Shape { prefer: -1, ..shape(0, 1, 395, 0) }),
        Op::Schedule,
        Op::Fail(16),
        Op::Restart(7),
        Op::RemoveNode(0),
        Op::AddNode,
        Op::Schedule,
        put(3, shape(3, 2, 1656, 0)),
        Op::Change(25, Change::Maintenance(true)),
        Op::Lose(22),
        Op::Return { node: 8, keeps: false },
        Op::Schedule,
        Op::Fail(18),
        Op::Schedule,
    ];
    for op in &history {
        run(&mut world, op);
    }
    comes_to_rest(&mut world);
}

/// A lower-priority instance was placed on a node that another was about to leave, and was preempted immediately.
#[test]
fn capacity_is_reserved_while_an_instance_is_stopping() {
    let mut world = World::new(1, 1);
    world.put(needing("leaving", Mode::Exclusive, 2000, 1));
    world.schedule();
    world.must(Command::RemoveService { service: name("leaving") });
    world.put(needing("waiting", Mode::Exclusive, 3000, 1));
    world.put(needing("small", Mode::Exclusive, 1500, 0));
    world.schedule();
    assert_eq!(world.state.slots.keys().map(|slot| slot.service.as_str()).collect::<Vec<_>>(), ["leaving"]);
}

/// A service that waits for another one treated that service's further instances as dependencies, and starved.
#[test]
fn a_reservation_excludes_new_instances_of_a_running_dependency() {
    let mut world = World::new(2, 1);
    world.put(needing("base", Mode::Replicated { count: 1 }, 1000, 50));
    world.schedule();
    comes_to_rest(&mut world);
    let mut filler = needing("filler", Mode::Exclusive, 3000, 60);
    filler.placement.with.push(name("base"));
    world.put(filler);
    world.put(needing("victim", Mode::Exclusive, 3000, 40));
    world.schedule();
    comes_to_rest(&mut world);
    let mut waiting = needing("waiting", Mode::Exclusive, 3500, 60);
    waiting.placement.after.push(name("base"));
    world.put(waiting);
    world.put(needing("base", Mode::Replicated { count: 2 }, 1000, 50));
    world.schedule();
    comes_to_rest(&mut world);
    assert!(world.state.slots[&slot("waiting", 0)].current().is_some(), "{:#?}", world.state.slots);
}

/// The target of a move took up a node's capacity until a later pass gave the move another target. By then the plan had placed
/// instances on that node, which the next plan preempted.
#[test]
fn a_plan_starts_no_instance_that_the_next_one_preempts() {
    let replicated = |count, cpu, priority| shape(3, count, cpu, priority);
    let put = |service, shape| Op::Put { service, shape };
    let mut world = World::new(3, 1);
    let history = [
        put(0, shape(0, 1, 0, 0)),
        put(3, replicated(4, 48, 0)),
        Op::Lose(28),
        Op::Schedule,
        Op::Agent { node: 1, gone: false },
        Op::RemoveNode(19),
        Op::Fail(13),
        put(2, Shape { relation: Some((1, 3)), ..replicated(3, 1334, 1) }),
        Op::Fail(27),
        Op::Fail(10),
        Op::Schedule,
        put(0, replicated(2, 1953, 1)),
        put(2, Shape { command: 1, ..replicated(1, 2048, 1) }),
        Op::Schedule,
        Op::Change(6, Change::Drain(None, 0)),
        Op::Schedule,
    ];
    for op in &history {
        run(&mut world, op);
    }
    comes_to_rest(&mut world);
}

/// `needs-base` reserves its node only after `base` is placed. While a repeated plan kept `middle` from that node, `middle`
/// preempted `running`, although it then fitted beside `needs-base`.
#[test]
fn a_repeated_plan_preempts_nothing_for_a_reservation_that_ends() {
    let mut world = World::new(2, 1);
    let on = |node: &str, mut spec: ServiceSpec| {
        spec.placement.require = vec![format!("node == {node}").parse().unwrap()];
        spec
    };
    let names: Vec<_> = world.state.nodes.values().map(|node| node.name.to_string()).collect();
    world.put(on(&names[1], needing("running", Mode::Exclusive, 4000, 10)));
    comes_to_rest(&mut world);
    world.put(on(&names[0], needing("base", Mode::Exclusive, 0, 50)));
    let mut highest = needing("needs-base", Mode::Exclusive, 2000, 90);
    highest.placement.with.push(name("base"));
    world.put(highest);
    world.put(needing("middle", Mode::Exclusive, 2000, 50));
    world.put(needing("lowest", Mode::Exclusive, 2000, 10));
    let plan = scheduler::plan(&world.state, world.now);
    let mut changed: Vec<_> = plan.actions.iter().map(|action| action.slot.service.as_str()).collect();
    changed.sort_unstable();
    assert_eq!(changed, ["base", "middle", "needs-base"], "{plan:#?}");
}

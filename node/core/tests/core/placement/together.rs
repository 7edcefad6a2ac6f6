//! Tests the simultaneous loss of two hosts: the leader closes both sessions in one round, or one just before it detects the
//! other.

use muster_core::command::{Command, DrainOptions, NodeChange};
use muster_core::event::EventKind;
use muster_core::id::{NodeId, SessionId};
use muster_core::scheduler::{self, Losses};
use muster_core::spec::{Mode, ServiceSpec};

use crate::levels;
use crate::world::{World, name, slot, spec};

/// Applies `a` and `b`, loses both their hosts at once, and returns their new nodes.
fn lose_both(world: &mut World, change: fn(&mut ServiceSpec)) -> [Option<NodeId>; 2] {
    for service in ["a", "b"] {
        let mut spec = spec(service, Mode::Exclusive);
        change(&mut spec);
        world.put(spec).reply.unwrap();
    }
    world.schedule();
    let sessions = homes(world).map(|node| world.state.nodes[&node.unwrap()].session.unwrap());
    assert_ne!(sessions[0], sessions[1]);
    let plans = sessions.map(|session| scheduler::plan_after_loss(&world.state, session, world.now));
    let mut refused = 0;
    for (session, plan) in sessions.into_iter().zip(plans) {
        let events = world.must(Command::Fenced { session, plan, last_heartbeat: None }).events;
        refused += events.iter().filter(|e| e.kind == EventKind::PlanRefused).count();
    }
    let found = homes(world);
    assert_eq!(refused, found.iter().filter(|node| node.is_none()).count(), "what is refused is told");
    found
}

fn homes(world: &World) -> [Option<NodeId>; 2] {
    ["a", "b"].map(|service| world.state.slots.get(&slot(service, 0))?.current().map(|p| p.node))
}

fn check(change: fn(&mut ServiceSpec)) {
    // An old log keeps its meaning: both are placed on the same node, and the next plan fixes that.
    let mut old = World::with_features(4, 1, levels::V0_1);
    let [a, b] = lose_both(&mut old, change);
    assert!(a.is_some() && a == b, "{a:?} {b:?}");
    assert_eq!(scheduler::misplaced(&old.state).len(), 2, "status tells it");
    assert_eq!(scheduler::plan(&old.state, old.now).actions.len(), 1);

    let mut world = World::new(4, 1);
    let [a, b] = lose_both(&mut world, change);
    assert!(a.is_some() && b.is_none(), "{a:?} {b:?}");
    world.schedule();
    let [a, b] = homes(&world);
    assert!(b.is_some() && a != b, "{a:?} {b:?}");
    assert_eq!(scheduler::misplaced(&world.state), []);
}

#[test]
fn concurrent_plans_respect_anti_affinity() {
    check(|spec| {
        let other = if spec.name == name("a") { "b" } else { "a" };
        spec.placement.apart = vec![name(other)];
    });
}

#[test]
fn concurrent_plans_do_not_overcommit_a_node() {
    check(|spec| spec.resources.cpu_millis = 3000);
}

/// Closes both sessions in one round, with their entries in `order`, while two empty hosts remain. Each service gets one of them.
fn gets_two_new_hosts(world: &mut World, lost: [SessionId; 2], order: [usize; 2]) {
    for _ in 0..2 {
        let node = world.add_node();
        world.open(node, Vec::new()).reply.unwrap();
    }
    let mut losses = Losses::new(&world.state, &lost.into(), world.now);
    let plans = lost.map(|session| losses.plan(session));
    for at in order {
        let (session, plan) = (lost[at], plans[at].clone());
        let events = world.must(Command::Fenced { session, plan, last_heartbeat: None }).events;
        assert!(events.iter().all(|event| event.kind != EventKind::PlanRefused), "{events:?}");
    }
    let [a, b] = homes(world);
    assert!(a.is_some() && b.is_some() && a != b, "{a:?} {b:?}");
}

/// Each host would be the best target for the other's service, and each remaining node fits only one of the two.
#[test]
fn hosts_lost_together_are_not_failover_targets() {
    let mut world = World::new(2, 1);
    for service in ["a", "b"] {
        let mut spec = spec(service, Mode::Exclusive);
        spec.resources.cpu_millis = 3000;
        world.put(spec).reply.unwrap();
    }
    world.schedule();
    let lost = homes(&world).map(|node| world.state.nodes[&node.unwrap()].session.unwrap());
    // Their entries may be applied in any order.
    gets_two_new_hosts(&mut world, lost, [1, 0]);
}

/// The second host's instance is in the work queue of both plans, but only the second plan may place it.
#[test]
fn each_failover_plan_places_only_the_instances_of_its_host() {
    let mut world = World::new(2, 1);
    for service in ["a", "b"] {
        let mut spec = spec(service, Mode::Exclusive);
        spec.resources.cpu_millis = 3000;
        world.put(spec).reply.unwrap();
    }
    world.schedule();
    let nodes = homes(&world).map(Option::unwrap);
    let lost = nodes.map(|node| world.state.nodes[&node].session.unwrap());
    let drain = NodeChange::Drain(DrainOptions { deadline: None, max_parallel: 0, force: false });
    world.must(Command::ChangeNode { node: nodes[1], change: drain });
    gets_two_new_hosts(&mut world, lost, [0, 1]);
}

/// Two hosts remain: a full one, and one that has been unresponsive briefly. Only the next plan knows whether that one is lost.
#[test]
fn a_silent_host_causes_no_preemption() {
    let mut world = World::new(3, 1);
    for (service, priority) in [("a", 9), ("b", 0)] {
        let mut spec = ServiceSpec { priority, ..spec(service, Mode::Exclusive) };
        spec.resources.cpu_millis = 3000;
        world.put(spec).reply.unwrap();
    }
    world.schedule();
    let [lost, full] = homes(&world).map(Option::unwrap);
    let free = *world.state.nodes.keys().find(|node| ![lost, full].contains(node)).unwrap();
    let [session, silent] = [lost, free].map(|node| world.state.nodes[&node].session.unwrap());
    let losses = || Losses::new(&world.state, &[session].into(), world.now);
    let plan = losses().with_silent(&[silent].into()).plan(session);
    assert_eq!(plan.actions, []);
    assert_eq!(losses().plan(session).actions.len(), 1, "it takes the free one");
    world.must(Command::Fenced { session, plan, last_heartbeat: None });
    world.schedule();
    assert_eq!(homes(&world), [Some(free), Some(full)]);
}

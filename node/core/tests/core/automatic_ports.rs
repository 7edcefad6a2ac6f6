//! Automatic host ports, and the extra instance with which their services are updated.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_core::command::{Command, RolloutDecision, StopCause, Stopped};
use muster_core::id::NodeId;
use muster_core::scheduler;
use muster_core::spec::port::{AUTOMATIC_PORTS, AutomaticPort};
use muster_core::spec::{Mode, OnUpdateFailure, PortSpec, ServiceSpec};
use muster_core::state::slot::InstanceState;

use super::late::current;
use super::updates::observe;
use super::world::{GUARD, World, name, slot, spec};

fn application(service: &str, count: u32, version: u32) -> ServiceSpec {
    let mut spec = spec(service, Mode::Replicated { count });
    spec.named_ports.push(PortSpec { automatic: Some(AutomaticPort::default()), ..PortSpec::new("http", 0) });
    spec.tasks[0].driver.as_exec_mut().unwrap().command.push(version.to_string());
    spec.update.min_healthy = Duration::ZERO;
    spec
}

fn web(count: u32, version: u32) -> ServiceSpec {
    application("web", count, version)
}

fn running(nodes: u64, spec: ServiceSpec) -> World {
    let mut world = World::new(nodes, 1);
    world.put(spec).reply.unwrap();
    world.come_to_rest();
    world
}

fn port(world: &World, index: u64) -> u16 {
    current(world, &slot("web", index)).ports["http"]
}

fn nodes(world: &World) -> Vec<NodeId> {
    world.state.endpoints(&name("web")).map(|endpoint| endpoint.node.id).collect()
}

/// Whether each instance is outdated.
fn outdated(world: &World) -> Vec<bool> {
    let (web, slots) = (&world.state.services[&name("web")], world.state.slots.values());
    slots.flat_map(|slot| &slot.placements).map(|placement| web.is_outdated(placement)).collect()
}

/// Continues one log entry at a time, and returns the lowest number of ready instances.
fn fewest_ready(world: &mut World) -> usize {
    let ready = |world: &World| world.state.endpoints(&name("web")).filter(|it| it.is_ready()).count();
    let mut fewest = usize::MAX;
    loop {
        world.schedule();
        fewest = fewest.min(ready(world));
        let Some(report) = scheduler::reports(&world.state).pop() else { return fewest };
        world.must(report);
    }
}

fn fail(world: &mut World, index: u64) {
    let (slot, why) = (slot("web", index), StopCause::Failed { message: "no port".to_owned(), restarts: 3 });
    let placement = current(world, &slot);
    let (node, session, generation) = (placement.node, placement.session, placement.generation);
    world.must(Command::Stopped(Stopped { slot, node, session, generation, guard_boot: Some(GUARD), why }));
}

#[test]
fn instances_on_one_node_have_different_ports() {
    let mut world = running(1, web(20, 1));
    world.put(application("api", 20, 1)).reply.unwrap();
    world.come_to_rest();
    let services = [name("web"), name("api")];
    let endpoints = services.iter().flat_map(|service| world.state.endpoints(service));
    let ports: BTreeSet<u16> = endpoints.filter_map(|endpoint| endpoint.port("http")).collect();
    assert_eq!(ports.iter().filter(|port| AUTOMATIC_PORTS.contains(port)).count(), 40);
}

#[test]
fn fixed_and_automatic_ports_avoid_each_other() {
    let reserving = |port: u16| ServiceSpec { ports: [port].into(), ..spec("other", Mode::Exclusive) };
    let place_beside = |port| {
        let mut world = World::new(1, 1);
        world.must(Command::PutServices { services: vec![web(1, 1), reserving(port)], if_revision: None });
        world.come_to_rest();
        world
    };
    let mut world = place_beside(80);
    let first_choice = port(&world, 0);
    assert_ne!(port(&place_beside(first_choice), 0), first_choice);
    let refusal = world.put(reserving(first_choice)).reply.unwrap_err().to_string();
    assert!(refusal.contains("is an automatic port of instance web/0"), "{refusal}");
}

#[test]
fn an_instance_that_cannot_open_its_port_gets_another_one() {
    let mut world = running(1, web(1, 1));
    let taken = port(&world, 0);
    fail(&mut world, 0);
    world.wait(Duration::from_secs(600));
    world.come_to_rest();
    assert_ne!(port(&world, 0), taken);
}

#[test]
fn an_update_keeps_the_capacity_and_the_nodes() {
    for (hosts, count) in [(1, 1), (1, 2), (2, 2), (3, 1), (3, 3)] {
        let mut world = running(hosts, web(count, 1));
        let before = nodes(&world);
        world.put(web(count, 2)).reply.unwrap();
        assert_eq!(fewest_ready(&mut world), before.len(), "{hosts} {count}");
        assert_eq!(outdated(&world), vec![false; before.len()]);
        assert_eq!(nodes(&world), before);
    }
}

#[test]
fn an_update_restarts_in_place_if_no_node_can_take_an_extra_instance() {
    let limited = |version| {
        let mut web = web(2, version);
        web.placement.max_per_node = Some(1);
        web
    };
    let mut world = running(2, limited(1));
    world.put(limited(2)).reply.unwrap();
    assert_eq!((fewest_ready(&mut world), outdated(&world)), (1, vec![false; 2]));
}

#[test]
fn a_version_that_fails_in_the_extra_instance_stops_no_old_one() {
    for on_failure in [OnUpdateFailure::Pause, OnUpdateFailure::Revert] {
        let mut world = running(1, web(1, 1));
        let (old, mut next) = (current(&world, &slot("web", 0)), web(1, 2));
        next.update.on_failure = on_failure;
        world.put(next).reply.unwrap();
        world.schedule();
        fail(&mut world, 1);
        world.come_to_rest();
        assert_eq!((nodes(&world).len(), current(&world, &slot("web", 0))), (1, old));
    }
}

#[test]
fn the_extra_instance_serves_until_a_rollback_has_finished() {
    let mut world = running(1, web(1, 1));
    let mut next = web(1, 2);
    next.update.on_failure = OnUpdateFailure::Revert;
    world.put(next).reply.unwrap();
    while outdated(&world)[0] {
        world.schedule();
        world.must(scheduler::reports(&world.state).pop().unwrap());
    }
    observe(&mut world, 0, InstanceState::Unhealthy);
    assert_eq!(world.state.services[&name("web")].spec.tasks, web(1, 1).tasks);
    assert_eq!((fewest_ready(&mut world), outdated(&world)), (1, vec![false]));
}

#[test]
fn the_extra_instance_is_the_first_canary() {
    let mut world = running(1, web(2, 1));
    let mut next = web(2, 2);
    next.update.canary = 1;
    world.put(next).reply.unwrap();
    world.come_to_rest();
    assert_eq!(outdated(&world), [true, true, false]);
    world.must(Command::DecideRollout { service: name("web"), decision: RolloutDecision::Resume });
    assert_eq!((fewest_ready(&mut world), outdated(&world)), (2, vec![false; 2]));
}

#[test]
fn a_renamed_automatic_port_needs_a_restart() {
    let mut changed = web(1, 1);
    changed.named_ports[0].publish = Some(80);
    assert!(!web(1, 1).needs_rollout(&changed));
    changed.named_ports[0].name = "renamed".to_owned();
    assert!(web(1, 1).needs_rollout(&changed));
}

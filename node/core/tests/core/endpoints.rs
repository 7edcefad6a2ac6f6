//! Readiness, published ports, and rolling updates that start each replacement first.

use std::time::Duration;

use muster_core::command::{Command, RolloutDecision, StopCause, Stopped};
use muster_core::id::NodeId;
use muster_core::problem::{FailingInstance, HostReport};
use muster_core::scheduler;
use muster_core::spec::{Mode, OnUpdateFailure, PortSpec, ServiceSpec};
use muster_core::state::endpoint::Readiness::{self, Leaving, Lost, Ready, Starting, Unhealthy};
use muster_core::state::slot::InstanceState;

use super::late::current;
use super::updates::observe;
use super::world::{GUARD, World, name, slot, spec};

fn with_port(mut spec: ServiceSpec, port: u16, publish: Option<u16>) -> ServiceSpec {
    spec.ports.insert(port);
    spec.named_ports.push(PortSpec { publish, ..PortSpec::new("http", port) });
    spec
}

fn web(count: u32, version: u32) -> ServiceSpec {
    let mut web = with_port(spec("web", Mode::Replicated { count }), 8080, Some(80));
    web.tasks[0].driver.as_exec_mut().unwrap().command.push(version.to_string());
    web.update.min_healthy = Duration::ZERO;
    web
}

fn running(nodes: u64, spec: ServiceSpec) -> World {
    let mut world = World::new(nodes, 1);
    world.put(spec).reply.unwrap();
    world.come_to_rest();
    world
}

fn readiness(world: &World) -> Vec<Readiness> {
    world.state.endpoints(&name("web")).map(|endpoint| endpoint.readiness).collect()
}

/// Finishes a rollout one log entry at a time, and returns the lowest number of ready instances.
fn fewest_ready(world: &mut World) -> usize {
    let ready = |world: &World| readiness(world).into_iter().filter(|state| *state == Ready).count();
    let mut fewest = usize::MAX;
    loop {
        world.schedule();
        fewest = fewest.min(ready(world));
        let Some(report) = scheduler::reports(&world.state).pop() else { break };
        world.must(report);
        fewest = fewest.min(ready(world));
    }
    let service = &world.state.services[&name("web")];
    let mut placements = world.state.slots.values().flat_map(|slot| &slot.placements);
    assert!(placements.all(|placement| !service.is_outdated(placement)), "the rollout is not finished");
    fewest
}

#[test]
fn only_a_running_instance_on_a_live_node_is_ready() {
    let mut world = World::new(3, 1);
    world.put(web(3, 1)).reply.unwrap();
    world.schedule();
    assert_eq!(readiness(&world), [Starting; 3]);
    world.come_to_rest();
    assert_eq!(readiness(&world), [Ready; 3]);
    let service = name("web");
    let first = world.state.endpoints(&service).next().unwrap();
    assert_eq!((first.port("http"), first.port("https")), (Some(8080), None));
    assert_eq!(first.addresses[0].to_string(), format!("10.0.0.{}", first.node.id));

    observe(&mut world, 0, InstanceState::Unhealthy);
    world.close(current(&world, &slot("web", 1)).session.unwrap());
    world.must(Command::ScaleService { service, count: 2 });
    world.schedule();
    assert_eq!(readiness(&world), [Unhealthy, Lost, Leaving]);
}

#[test]
fn unhealthy_instances_get_clients_only_while_none_is_ready() {
    let serving = |world: &World| {
        Vec::from_iter(world.state.serving_endpoints(&name("web")).iter().map(|endpoint| endpoint.slot.index))
    };
    let mut world = running(3, web(3, 1));
    observe(&mut world, 0, InstanceState::Unhealthy);
    observe(&mut world, 1, InstanceState::Starting);
    assert_eq!(serving(&world), [2]);
    observe(&mut world, 2, InstanceState::Unhealthy);
    assert_eq!(serving(&world), [0, 1, 2], "also one that has not recovered after a restart");

    let mut world = World::new(3, 1);
    world.put(web(3, 1)).reply.unwrap();
    world.schedule();
    assert_eq!(serving(&world), [0; 0], "none has ever been ready");

    let mut world = running(2, with_port(spec("web", Mode::Exclusive), 8080, Some(80)));
    observe(&mut world, 0, InstanceState::Unhealthy);
    assert_eq!(serving(&world), [0], "nothing else can serve the clients of an exclusive instance");
}

#[test]
fn unhealthy_instances_take_turns_to_restart() {
    let ahead = |world: &World| [0, 1, 2].map(|index| world.state.restarts_ahead_of(&slot("web", index)));
    let mut world = running(3, web(3, 1));
    for index in [2, 0, 1] {
        world.wait(Duration::from_secs(1));
        observe(&mut world, index, InstanceState::Unhealthy);
    }
    assert_eq!(ahead(&world), [1, 2, 0]);
    observe(&mut world, 2, InstanceState::Starting);
    assert_eq!(ahead(&world)[..2], [1, 2]);
    observe(&mut world, 2, InstanceState::Running);
    assert_eq!(ahead(&world)[..2], [0, 1]);
}

/// The ingress of the first node reports the errors of an instance.
fn report_errors(world: &mut World, index: u64, suspect_errors: Option<u32>) {
    let slot = slot("web", index);
    let failing = FailingInstance { generation: current(world, &slot).generation, slot, suspect_errors };
    let report = HostReport { failing_instances: [failing].into(), ..HostReport::default() }.into();
    world.must(Command::ReportHost { node: NodeId(1), report });
}

/// Version 1 runs twice, and then one instance is replaced. Returns the index of the new one, which is on trial.
fn with_instance_on_trial(on_failure: OnUpdateFailure) -> (World, u64) {
    let mut world = running(2, web(2, 1));
    let mut next = web(2, 2);
    (next.update.on_failure, next.update.min_healthy) = (on_failure, Duration::from_secs(5));
    world.put(next).reply.unwrap();
    world.come_to_rest();
    let updated = updated(&world);
    assert_eq!(updated.len(), 1);
    (world, updated[0])
}

fn updated(world: &World) -> Vec<u64> {
    let service = &world.state.services[&name("web")];
    (0..2).filter(|index| !service.is_outdated(&current(world, &slot("web", *index)))).collect()
}

#[test]
fn an_update_halts_if_a_new_instance_fails_requests() {
    let (mut world, new) = with_instance_on_trial(OnUpdateFailure::Pause);
    report_errors(&mut world, 1 - new, None);
    assert!(!world.state.services[&name("web")].is_paused(), "the old version is the one that fails");
    report_errors(&mut world, new, None);
    assert!(world.state.services[&name("web")].is_paused());

    let (mut world, new) = with_instance_on_trial(OnUpdateFailure::Revert);
    report_errors(&mut world, new, None);
    assert_eq!(world.state.services[&name("web")].spec.tasks, web(2, 1).tasks);
}

#[test]
fn a_few_errors_only_extend_the_trial() {
    let (mut world, new) = with_instance_on_trial(OnUpdateFailure::Pause);
    for (errors, expected) in [(1, 1), (2, 1), (2, 2)] {
        world.wait(Duration::from_secs(1));
        report_errors(&mut world, new, Some(errors));
        world.wait(Duration::from_millis(2100));
        world.come_to_rest();
        assert_eq!(updated(&world).len(), expected, "after {errors} errors");
    }
    world.wait(Duration::from_secs(6));
    world.come_to_rest();
    report_errors(&mut world, new, None);
    assert!(!world.state.services[&name("web")].is_paused(), "the update has finished");
}

#[test]
fn an_update_keeps_all_instances_ready_if_a_node_has_room() {
    for (nodes, count, fewest) in [(2, 1, 1), (4, 3, 3), (3, 3, 2)] {
        let mut world = running(nodes, web(count, 1));
        world.put(web(count, 2)).reply.unwrap();
        assert_eq!(fewest_ready(&mut world), fewest, "{count} instances on {nodes} nodes");
    }
}

#[test]
fn a_service_that_does_not_drain_is_updated_in_place() {
    let version = |number| {
        let mut spec = web(2, number);
        spec.named_ports[0].drain = Some(Duration::ZERO);
        spec
    };
    let mut world = running(3, version(1));
    world.put(version(2)).reply.unwrap();
    assert_eq!(fewest_ready(&mut world), 1);
}

#[test]
fn an_update_does_not_weaken_the_spread() {
    let version = |number| {
        let mut spec = web(3, number);
        spec.placement.spread = Some("zone".to_owned());
        spec
    };
    let mut world = running(5, version(1));
    world.put(version(2)).reply.unwrap();
    fewest_ready(&mut world);
    let service = name("web");
    let zones = world.state.endpoints(&service).map(|endpoint| endpoint.node.all_labels()["zone"].clone());
    assert_eq!(zones.collect::<std::collections::BTreeSet<_>>().len(), 3);
}

/// Version 1 runs, and the replacement of version 2 is starting beside it.
fn with_starting_replacement(on_failure: OnUpdateFailure) -> World {
    let mut world = running(2, web(1, 1));
    let mut next = web(1, 2);
    (next.update.on_failure, next.update.min_healthy) = (on_failure, Duration::from_secs(5));
    world.put(next).reply.unwrap();
    while readiness(&world).len() < 2 {
        scheduler::reports(&world.state).into_iter().for_each(|report| drop(world.must(report)));
        world.schedule();
    }
    assert_eq!(readiness(&world), [Ready, Starting]);
    world
}

#[test]
fn a_failed_replacement_leaves_the_old_instance_running() {
    let mut world = with_starting_replacement(OnUpdateFailure::Pause);
    let new = current(&world, &slot("web", 0));
    world.must(Command::Stopped(Stopped {
        slot: slot("web", 0),
        node: new.node,
        session: new.session,
        generation: new.generation,
        guard_boot: Some(GUARD),
        why: StopCause::Failed { message: "exit status 1".to_owned(), restarts: 0 },
    }));
    world.come_to_rest();
    assert_eq!(readiness(&world), [Ready]);
    assert!(world.state.services[&name("web")].is_paused());
    assert!(world.state.failovers.open.is_empty(), "nothing was down");
}

#[test]
fn a_reverted_or_superseded_replacement_is_stopped_and_the_old_instance_stays() {
    let revert = Command::DecideRollout { service: name("web"), decision: RolloutDecision::Revert };
    let fix = Command::PutServices { services: vec![web(1, 3)], if_revision: None };
    for command in [revert, fix] {
        let mut world = with_starting_replacement(OnUpdateFailure::Pause);
        observe(&mut world, 0, InstanceState::Unhealthy);
        world.must(command);
        world.schedule();
        assert_eq!(readiness(&world), [Leaving, Ready]);
        assert_eq!(fewest_ready(&mut world), 1);
    }
}

#[test]
fn a_published_port_belongs_to_one_service() {
    let mut world = running(2, web(1, 1));
    let api = |port, publish| with_port(spec("api", Mode::Exclusive), port, publish);
    let reserving = ServiceSpec { ports: [80].into(), ..spec("api", Mode::Exclusive) };
    for conflicting in [api(9000, Some(80)), api(80, None), api(9000, Some(8080)), reserving] {
        let refusal = world.put(conflicting).reply.unwrap_err().to_string();
        assert!(refusal.contains("is published by service") && refusal.contains("web"), "{refusal}");
    }
    // One file can move a port from one service to another, and a rollback is then refused.
    let unpublished = with_port(spec("web", Mode::Replicated { count: 1 }), 8080, None);
    world.must(Command::PutServices { services: vec![api(9000, Some(80)), unpublished], if_revision: None });
    assert!(world.apply(Command::RollbackService { service: name("web") }).reply.is_err());
}

#[test]
fn near_restarts_nothing() {
    let mut near = web(1, 1);
    near.named_ports[0].near = Some("zone".to_owned());
    assert!(!web(1, 1).needs_rollout(&near));
}

#[test]
fn a_node_is_remote_if_it_lacks_this_nodes_value_of_the_label() {
    let world = running(2, web(2, 1));
    let mut nodes = world.state.nodes.values().cloned();
    let (mut own, mut other) = (nodes.next().unwrap(), nodes.next().unwrap());
    assert!(own.is_remote(&other, "node") && !own.is_remote(&own, "node"));
    other.description.labels.insert("rack".to_owned(), "1".to_owned());
    assert!(!own.is_remote(&other, "rack") && other.is_remote(&own, "rack"));
    own.description.labels.insert("rack".to_owned(), "2".to_owned());
    assert!(own.is_remote(&other, "rack"));
    own.labels.insert("rack".to_owned(), "1".to_owned());
    assert!(!own.is_remote(&other, "rack"), "an operator's label overrides the host's");
}

#[test]
fn a_port_cannot_be_published_while_a_previous_version_uses_it() {
    let mut world = running(2, web(2, 1));
    let mut moved = web(2, 2);
    (moved.ports, moved.named_ports[0].port) = ([9090].into(), 9090);
    world.put(moved).reply.unwrap();
    let api = with_port(spec("api", Mode::Exclusive), 9000, Some(8080));
    assert!(world.put(api.clone()).reply.unwrap_err().to_string().contains("while instance web/0 uses it"));
    fewest_ready(&mut world);
    world.put(api).reply.unwrap();
}

#[test]
fn a_revert_keeps_earlier_changes_that_needed_no_restart() {
    let mut world = running(2, web(2, 1));
    let generations = |world: &World| [0, 1].map(|index| current(world, &slot("web", index)).generation);
    let before = generations(&world);
    for version in [1, 2] {
        let mut republished = web(2, version);
        republished.named_ports[0].publish = Some(81);
        world.put(republished).reply.unwrap();
    }
    world.must(Command::DecideRollout { service: name("web"), decision: RolloutDecision::Revert });
    world.come_to_rest();
    let spec = &world.state.services[&name("web")].spec;
    assert_eq!((&spec.tasks, spec.named_ports[0].publish), (&web(2, 1).tasks, Some(81)));
    assert_eq!(generations(&world), before);
}

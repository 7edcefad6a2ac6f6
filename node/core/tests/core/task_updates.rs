//! Tests that an update restarts only the changed containers of an exclusive instance, and when it must restart all.

use std::collections::BTreeSet;

use muster_core::command::{Command, Observation};
use muster_core::id::{Revision, TaskName};
use muster_core::spec::driver::container::ContainerSpec;
use muster_core::spec::port::AutomaticPort;
use muster_core::spec::{Driver, Mode, OnUpdateFailure, PortSpec, ServiceSpec, TaskSpec};
use muster_core::state::apply::Outcome;
use muster_core::state::features;
use muster_core::state::slot::{InstanceState, Placement};

use super::late::current;
use super::world::{World, name, slot, spec};
use crate::levels;

fn task(text: &str) -> TaskName {
    TaskName::new(text).unwrap()
}

/// `web` starts after `db`, and `worker` after `web`. The first two have a port.
fn project(images: [u32; 3]) -> ServiceSpec {
    let mut shop = spec("shop", Mode::Exclusive);
    let container = |(name, version): (&str, u32)| {
        let container = ContainerSpec { image: format!("{name}:{version}"), ..ContainerSpec::default() };
        TaskSpec::new(task(name), Driver::Container(container.into()))
    };
    shop.tasks = ["db", "web", "worker"].into_iter().zip(images).map(container).collect();
    let port = |name: &str| PortSpec {
        automatic: Some(AutomaticPort {
            shared_with: None,
            container_port: Some(80),
            task: Some(task(name)),
        }),
        ..PortSpec::new(name, 0)
    };
    shop.named_ports = vec![port("db"), port("web")];
    shop
}

/// The hosts report that they have everything that the services need.
fn probe(world: &mut World) {
    let looked = world.state.revision;
    for (session, node) in Vec::from_iter(world.state.sessions.values().map(|it| (it.id, it.node))) {
        world.must(Command::NotePaths { node, session, missing: BTreeSet::new(), looked });
    }
}

fn put(world: &mut World, spec: ServiceSpec) {
    world.put(spec).reply.unwrap();
    probe(world);
}

fn running(level: u32) -> World {
    let mut world = World::with_features(2, 1, level);
    put(&mut world, project([1, 1, 1]));
    world.come_to_rest();
    world
}

fn placement(world: &World) -> Placement {
    current(world, &slot("shop", 0))
}

fn restarted(world: &World) -> Vec<String> {
    placement(world).update.iter().flat_map(|update| &update.tasks).map(ToString::to_string).collect()
}

fn observe(world: &mut World, state: InstanceState, updated: Revision) -> Outcome {
    let Placement { node, generation, .. } = placement(world);
    let slot = slot("shop", 0);
    let seen = Observation {
        slot,
        node,
        generation,
        state,
        restarts: 0,
        message: None,
        restarted_for: None,
        updated,
    };
    world.apply(Command::Observe(seen))
}

fn ready_ports(world: &World) -> Vec<String> {
    let shop = name("shop");
    let endpoint = world.state.endpoints(&shop).next().unwrap();
    endpoint
        .ports
        .iter()
        .filter(|port| endpoint.for_port(port).is_ready())
        .map(|port| port.name.clone())
        .collect()
}

#[test]
fn a_new_image_restarts_its_container_and_its_dependents_and_the_others_keep_their_clients() {
    let mut world = running(features::HIGHEST);
    let before = placement(&world);
    put(&mut world, project([1, 2, 1]));
    world.schedule();
    assert_eq!(restarted(&world), ["web", "worker"]);
    assert_eq!(ready_ports(&world), ["db"]);

    // A report from before the update says nothing about the new version.
    assert!(observe(&mut world, InstanceState::Running, Revision(0)).reply.is_err());
    world.come_to_rest();
    let after = placement(&world);
    assert!(after.is_running() && !world.state.services[&name("shop")].is_outdated(&after));
    assert_eq!((after.generation, after.ports), (before.generation, before.ports));
    assert_eq!(ready_ports(&world), ["db", "web"]);
}

#[test]
fn a_failed_version_is_reverted_without_a_restart_of_the_others() {
    let mut world = running(features::HIGHEST);
    let before = placement(&world);
    let mut bad = project([1, 1, 2]);
    bad.update.on_failure = OnUpdateFailure::Revert;
    put(&mut world, bad);
    world.schedule();

    let updated = placement(&world).updated();
    observe(&mut world, InstanceState::Failed, updated).reply.unwrap();
    probe(&mut world);
    world.schedule();
    assert_eq!(ready_ports(&world), ["db", "web"]);
    world.come_to_rest();

    let after = placement(&world);
    let version = world.state.services[&name("shop")].version_of(&after).resolved();
    assert_eq!(version.containers().last().unwrap().image, "worker:1");
    assert_eq!(after.generation, before.generation);
    assert!(after.updated() > updated && after.is_running());
}

#[test]
fn a_second_update_includes_the_tasks_of_an_unfinished_one() {
    let mut world = running(features::HIGHEST);
    put(&mut world, project([1, 2, 1]));
    world.schedule();
    put(&mut world, project([1, 2, 2]));
    world.schedule();
    assert_eq!(restarted(&world), ["web", "worker"]);
}

#[test]
fn a_host_that_is_lost_halfway_is_replaced_with_the_new_version() {
    let mut world = running(features::HIGHEST);
    put(&mut world, project([1, 2, 1]));
    world.schedule();
    let lost = placement(&world);
    world.close(lost.session.unwrap());
    world.come_to_rest();
    let after = placement(&world);
    assert!(after.node != lost.node && after.update.is_none() && after.is_running());
    assert_eq!(after.made, lost.made);
}

#[test]
fn the_whole_instance_restarts_for_shared_settings_for_an_operator_and_below_the_feature_level() {
    let restart = || Command::RestartService { service: name("shop") };
    let put = |spec| Command::PutServices { services: vec![spec], if_revision: None };
    let mut with_alias = project([1, 1, 1]);
    let Driver::Container(worker) = &mut with_alias.tasks[2].driver else { unreachable!() };
    worker.options.aliases.insert("queue".to_owned());
    let mut draining = project([1, 2, 1]);
    draining.named_ports[1].drain = Some(std::time::Duration::from_secs(5));

    for (level, commands) in [
        (levels::V0_5, vec![put(project([1, 2, 1]))]),
        (features::HIGHEST, vec![put(project([2, 1, 1]))]),
        (features::HIGHEST, vec![put(with_alias)]),
        (features::HIGHEST, vec![put(draining)]),
        (features::HIGHEST, vec![restart(), put(project([1, 2, 1]))]),
        (features::HIGHEST, vec![put(project([1, 2, 1])), restart()]),
    ] {
        let mut world = running(level);
        let before = placement(&world);
        for command in commands {
            world.must(command);
        }
        probe(&mut world);
        world.come_to_rest();
        let after = placement(&world);
        assert!(after.generation > before.generation && after.update.is_none());
    }
}

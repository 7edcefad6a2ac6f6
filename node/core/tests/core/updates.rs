//! Tests when a rollout waits and which spec it reverts to, with two instances of `web` on two nodes, one step at a time.

use std::sync::Arc;
use std::time::Duration;

use muster_core::command::{Command, Observation, RolloutDecision};
use muster_core::event::EventKind;
use muster_core::id::Revision;
use muster_core::plan::ActionKind;
use muster_core::scheduler;
use muster_core::spec::{HostPath, Mode, ServiceSpec};
use muster_core::state::apply::Outcome;
use muster_core::state::service::Service;
use muster_core::state::slot::{InstanceState, Placement};

use super::late::current;
use super::world::{World, name, slot, spec};
use crate::levels;

fn version(number: u32) -> ServiceSpec {
    let mut web = spec("web", Mode::Replicated { count: 2 });
    web.tasks[0].driver.as_exec_mut().unwrap().command.push(number.to_string());
    web.placement.max_per_node = Some(1);
    web
}

/// Version 1 runs, and these specs were applied afterwards.
fn world_after(declared: impl IntoIterator<Item = ServiceSpec>) -> World {
    let mut world = World::new(2, 1);
    world.put(version(1)).reply.unwrap();
    world.come_to_rest();
    declared.into_iter().for_each(|spec| drop(world.put(spec).reply.unwrap()));
    world
}

fn web(world: &World) -> &Service {
    &world.state.services[&name("web")]
}

fn outdated(world: &World) -> [bool; 2] {
    [0, 1].map(|index| web(world).is_outdated(&current(world, &slot("web", index))))
}

/// Restarts an instance on its node, and asserts that the rollout is not paused.
fn restart_in_place(world: &mut World, index: u64) {
    let id = slot("web", index);
    let Placement { generation, node, .. } = current(world, &id);
    world.must(Command::ApplyPlan(
        world.step(&id, &ActionKind::Revoke { generation, target: Some(world.target(node)) }),
    ));
    while let Some(report) = scheduler::reports(&world.state).pop() {
        assert!(world.must(report).events.iter().all(|event| event.kind != EventKind::RolloutPaused));
    }
}

/// Reports this state for an instance that its host has restarted once.
pub fn observe(world: &mut World, index: u64, state: InstanceState) -> Outcome {
    let (slot, restarted_for) = (slot("web", index), Some("it crashed".to_owned()));
    let Placement { generation, node, .. } = current(world, &slot);
    world.must(Command::Observe(Observation {
        slot,
        node,
        generation,
        state,
        restarts: 1,
        message: None,
        restarted_for,
        updated: Revision(0),
    }))
}

fn decide(world: &mut World, decision: RolloutDecision) -> bool {
    world.apply(Command::DecideRollout { service: name("web"), decision }).reply.unwrap().changed
}

#[test]
fn a_waiting_canary_holds_back_new_instances_from_its_feature_level_on() {
    for (level, is_held_back) in [(levels::V0_1B, false), (levels::RECOVERED, true)] {
        let mut world = world_after([]);
        world.state.features = level;
        let mut new = version(2);
        (new.update.canary, new.placement.max_per_node) = (1, None);
        world.put(new).reply.unwrap();
        restart_in_place(&mut world, 0);
        restart_in_place(&mut world, 1);
        assert_eq!(outdated(&world), [false, is_held_back]);
        assert_eq!(current(&world, &slot("web", 1)).on_trial, !is_held_back);
    }
}

/// Simulates that older agents created version 1 and placed its instances. They record no revisions.
fn made_by_older_agents(world: &mut World) {
    Arc::make_mut(&mut world.state.services[&name("web")]).former[0].made = Revision(0);
    for index in 0..2 {
        world.state.slots[&slot("web", index)].placements[0].made = Revision(0);
    }
}

#[test]
fn a_restart_is_reported_once() {
    let mut world = world_after([]);
    let is_reported =
        |state| observe(&mut world, 0, state).events[0].message.contains("it was restarted: it crashed");
    assert_eq!([InstanceState::Starting, InstanceState::Running].map(is_reported), [true, false]);
}

#[test]
fn a_new_instance_that_fails_pauses_the_rollout_however_late_or_often() {
    for seconds in [0, 60] {
        let mut world = world_after([version(2)]);
        restart_in_place(&mut world, 0);
        world.wait(Duration::from_secs(seconds));
        for state in [InstanceState::Starting, InstanceState::Unhealthy] {
            observe(&mut world, 0, state);
            assert!(web(&world).is_paused(), "{seconds} {state:?}");
        }
    }
}

#[test]
fn only_a_rollout_that_waits_is_resumed() {
    for (canary, resumed) in [(0, [false, false]), (1, [true, false])] {
        let mut next = version(2);
        next.update.canary = canary;
        let mut world = world_after([next]);
        assert_eq!([RolloutDecision::Resume; 2].map(|decision| decide(&mut world, decision)), resumed);
    }
}

#[test]
fn a_revert_selects_the_running_version_and_keeps_the_count() {
    let mode = Mode::Replicated { count: 3 };
    let mut world = world_after([version(2), ServiceSpec { mode, ..version(3) }]);
    let made = web(&world).former[0].made;
    decide(&mut world, RolloutDecision::Revert);
    assert_eq!((&*web(&world).spec, web(&world).made), (&ServiceSpec { mode, ..version(1) }, made));
    assert_eq!(outdated(&world), [false, false]);
}

#[test]
fn instances_already_on_the_target_version_are_not_restarted() {
    let mut world = world_after([2, 3, 1].map(version));
    assert_eq!(outdated(&world), [false, false]);

    made_by_older_agents(&mut world);
    restart_in_place(&mut world, 1);
    for number in [2, 1] {
        world.put(version(number)).reply.unwrap();
    }
    assert_eq!(outdated(&world), [true, false], "what the older one runs is not known");
}

#[test]
fn versions_from_older_agents_are_not_assumed_to_be_running() {
    for newest in [2, 3] {
        let mut world = world_after((2..=newest).map(version));
        made_by_older_agents(&mut world);
        decide(&mut world, RolloutDecision::Revert);
        assert!(*web(&world).spec == version(newest - 1) && web(&world).made > Revision(0));
    }
    let mut world = world_after((2..=6).map(version));
    made_by_older_agents(&mut world);
    world.put(version(7)).reply.unwrap();
    assert_eq!(*web(&world).former[0].spec, version(2));
}

/// Reports that the instance's host has probed the requirements of `web`.
fn looked(world: &mut World, index: u64, is_missing: bool) {
    let Placement { node, session, .. } = current(world, &slot("web", index));
    let missing = web(world).spec.tasks[0].needs.iter().filter(|_| is_missing).cloned().collect();
    world.must(Command::NotePaths { node, session: session.unwrap(), missing, looked: web(world).declared });
}

#[test]
fn a_rollout_is_paused_once_for_a_wanted_instance_that_no_host_can_take() {
    let mut needy = version(2);
    needy.tasks[0].needs = [HostPath::Exists("/srv".to_owned())].into();
    let mut world = world_after([needy.clone()]);
    looked(&mut world, 0, false);
    restart_in_place(&mut world, 0);

    let mut smaller = world.clone();
    smaller.must(Command::ScaleService { service: name("web"), count: 1 });
    looked(&mut smaller, 0, false);
    looked(&mut smaller, 1, true);
    restart_in_place(&mut smaller, 0);
    looked(&mut world, 1, true);
    assert_eq!([&smaller, &world].map(|world| web(world).is_paused()), [false, true]);

    restart_in_place(&mut world, 0);
    world.put(ServiceSpec { priority: 7, ..needy }).reply.unwrap();
    let topology = world.state.topology;
    looked(&mut world, 0, false);
    assert_eq!(world.state.topology, topology, "nobody waits for its word");
}

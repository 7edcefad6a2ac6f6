//! `min_ready`: single operations, and a simulation of concurrent ones.

#[path = "min_ready/simulation.rs"]
mod simulation;

use std::time::Duration;

use muster_core::command::{Command, DrainOptions, NodeChange, Observation};
use muster_core::event::EventKind;
use muster_core::id::{NodeId, SlotId};
use muster_core::plan::ActionKind;
use muster_core::reason::{Cause, Reason};
use muster_core::refusal::Refusal;
use muster_core::scheduler::{self, Budget, ItemAction};
use muster_core::spec::{Mode, ServiceSpec};
use muster_core::state::failover::DrillCommand;
use muster_core::state::slot::InstanceState;

use super::late::current;
use super::world::{World, name, slot, spec};

const MIN_HEALTHY: Duration = Duration::from_secs(5);
const THREE: Mode = Mode::Replicated { count: 3 };

fn limited(service: &str, mode: Mode, min_ready: u32) -> ServiceSpec {
    let mut limited = ServiceSpec { min_ready: Some(min_ready), ..spec(service, mode) };
    limited.update.min_healthy = MIN_HEALTHY;
    limited
}

fn pinned() -> ServiceSpec {
    ServiceSpec { pinned: true, ..limited("db", THREE, 2) }
}

/// A cluster in which all instances of the service are ready.
fn world_with(nodes: u64, service: ServiceSpec) -> World {
    let mut world = World::new(nodes, 1);
    world.put(service).reply.unwrap();
    world.come_to_rest();
    world.wait(MIN_HEALTHY);
    world
}

fn drain(node: NodeId, deadline: Option<Duration>, force: bool) -> Command {
    Command::ChangeNode { node, change: NodeChange::Drain(DrainOptions { deadline, max_parallel: 0, force }) }
}

fn observation(world: &World, id: &SlotId, state: InstanceState) -> Command {
    let placement = current(world, id);
    let (slot, node, generation) = (id.clone(), placement.node, placement.generation);
    Command::Observe(Observation {
        slot,
        node,
        generation,
        state,
        restarts: 0,
        message: None,
        restarted_for: None,
        updated: muster_core::id::Revision(0),
    })
}

fn healthy(world: &World, service: &str) -> usize {
    world
        .state
        .slots_of(&name(service))
        .flat_map(|(_, slot)| &slot.placements)
        .filter(|p| p.is_running())
        .count()
}

fn node_of(world: &World, index: u64) -> NodeId {
    current(world, &slot("db", index)).node
}

#[test]
fn the_second_drain_waits_until_the_first_instance_is_ready_again() {
    let mut world = world_with(3, pinned());
    let (first, second) = (node_of(&world, 0), node_of(&world, 1));
    world.must(drain(first, None, false));
    world.come_to_rest();
    world.must(drain(second, Some(Duration::ZERO), false));
    world.come_to_rest();
    let why = "min_ready is 2, and the stop would leave 1 ready instance because db/0 is not ready";
    let why = Reason { cause: Cause::MinReady, text: why.into() };
    assert_eq!(scheduler::drain_blocked(&world.state, second, world.now), [(slot("db", 1), why)]);

    world.must(Command::ChangeNode { node: first, change: NodeChange::Undrain });
    world.come_to_rest();
    assert_eq!(healthy(&world, "db"), 3);
    assert_eq!(
        scheduler::drain_blocked(&world.state, second, world.now)[0].1.cause,
        Cause::MinReadyTemporary
    );
    assert_eq!(scheduler::next_wakeup(&world.state, world.now), Some(world.now.plus(MIN_HEALTHY)));
    world.wait(MIN_HEALTHY);
    world.come_to_rest();
    assert_eq!(world.state.placements_on(second).count(), 0);
}

#[test]
fn apply_refuses_the_second_stop_and_a_drill() {
    let mut world = world_with(4, limited("db", THREE, 2));
    let stop = |world: &World, index| {
        let generation = current(world, &slot("db", index)).generation;
        world.step(&slot("db", index), &ActionKind::Revoke { generation, target: None })
    };
    let mut plan = stop(&world, 0);
    plan.actions.extend(stop(&world, 1).actions);
    let events = world.must(Command::ApplyPlan(plan)).events;
    assert_eq!(events.iter().filter(|event| event.kind == EventKind::PlanRefused).count(), 1);
    assert_eq!(healthy(&world, "db"), 2);

    let session = current(&world, &slot("db", 1)).session.unwrap();
    let instance = DrillCommand::Instance { slot: slot("db", 1), to: node_of(&world, 0) };
    for drill in [DrillCommand::Node(session), instance] {
        let refusal = world.apply(Command::Drill(drill)).reply.unwrap_err();
        assert!(refusal.to_string().contains("min_ready is 2"), "{refusal}");
    }
}

#[test]
fn an_unhealthy_instance_is_exempt_unless_it_is_pinned() {
    for (service, is_protected) in [(pinned(), true), (limited("db", THREE, 2), false)] {
        let mut world = world_with(3, service);
        for index in 0..2 {
            world.must(observation(&world, &slot("db", index), InstanceState::Unhealthy));
        }
        let generation = current(&world, &slot("db", 0)).generation;
        let obstacle = world.state.min_ready_obstacle(&slot("db", 0), generation, world.now);
        assert_eq!(obstacle.is_some(), is_protected);
    }
}

#[test]
fn a_waiting_drain_keeps_a_pinned_instance_while_all_members_fail() {
    let mut world = world_with(3, pinned());
    let needed = slot("db", 1);
    for index in 0..2 {
        world.must(drain(node_of(&world, index), None, false));
        world.come_to_rest();
    }
    for state in [InstanceState::Unhealthy, InstanceState::Failed, InstanceState::Starting] {
        for index in 1..3 {
            world.must(observation(&world, &slot("db", index), state));
        }
        world.schedule();
        assert!(!current(&world, &needed).is_revoking(), "{state:?}");
        let keeps = |id| world.state.must_keep_restarting(&id, &current(&world, &id));
        assert_eq!((keeps(needed.clone()), keeps(slot("db", 2))), (true, false));
    }
}

#[test]
fn a_pinned_restart_without_a_healthy_member_reports_why_it_waits() {
    let mut world = world_with(3, pinned());
    for index in 0..3 {
        world.must(observation(&world, &slot("db", index), InstanceState::Unhealthy));
    }
    world.must(Command::RestartService { service: name("db") });
    world.schedule();
    let stops = scheduler::blocked_stops(&world.state, world.now);
    assert!(stops[0].reason.text.contains("would leave 0 ready instances"), "{stops:?}");
}

#[test]
fn a_forced_drain_and_a_stopped_service_are_exempt() {
    let mut world = world_with(3, pinned());
    world.must(observation(&world, &slot("db", 0), InstanceState::Unhealthy));
    let (unhealthy, needed) = (node_of(&world, 0), node_of(&world, 1));
    for (force, action) in [(false, ItemAction::Keep), (true, ItemAction::Stop)] {
        let items = scheduler::drain_preview(&world.state, needed, force, world.now, &Budget::untimed());
        assert_eq!(items.unwrap().iter().map(|item| item.action).collect::<Vec<_>>(), [action]);
    }
    world.must(drain(unhealthy, None, false));
    world.must(drain(needed, None, false));
    world.schedule();
    assert!(current(&world, &slot("db", 0)).is_revoking());
    assert_eq!(healthy(&world, "db"), 2);
    world.must(drain(needed, None, true));
    world.schedule();
    assert_eq!(healthy(&world, "db"), 1);

    world.must(Command::SetServiceWanted { service: name("db"), wanted: false });
    world.schedule();
    assert_eq!(healthy(&world, "db"), 0, "a stopped service has no minimum");
}

#[test]
fn instances_that_have_just_started_are_protected_but_do_not_count() {
    let mut world = World::new(3, 1);
    world.put(limited("edge", Mode::Everywhere, 2)).reply.unwrap();
    world.come_to_rest();
    world.must(drain(NodeId(1), None, false));
    world.come_to_rest();
    assert_eq!(healthy(&world, "edge"), 3);
    world.wait(MIN_HEALTHY);
    world.come_to_rest();
    assert_eq!(healthy(&world, "edge"), 2);
}

#[test]
fn a_preview_omits_the_vacant_slot_of_a_drained_node() {
    let mut world = world_with(3, limited("edge", Mode::Everywhere, 1));
    let nodes: Vec<NodeId> = world.state.nodes.keys().copied().collect();
    world.must(drain(nodes[0], None, false));
    world.come_to_rest();
    let items = scheduler::drain_preview(&world.state, nodes[1], false, world.now, &Budget::untimed());
    assert_eq!(items.unwrap().iter().map(|item| item.action).collect::<Vec<_>>(), [ItemAction::Stop]);
}

#[test]
fn an_update_waits_for_a_host_without_an_agent_and_reports_it() {
    let mut world = world_with(3, pinned());
    let session = current(&world, &slot("db", 2)).session.unwrap();
    world.must(Command::NoteAgent { session, gone: true, not_replicating: false });
    world.must(Command::RestartService { service: name("db") });
    assert_eq!(
        world.state.min_ready_obstacle(&slot("db", 2), current(&world, &slot("db", 2)).generation, world.now),
        None
    );
    world.close(session);
    world.come_to_rest();
    let stops = scheduler::blocked_stops(&world.state, world.now);
    let [stop] = stops.as_slice() else { panic!("{stops:?}") };
    assert_eq!((&stop.slot, stop.purpose.as_str()), (&slot("db", 0), "rolling update"));
    assert!(stop.reason.text.ends_with("db/2 is not ready"), "{stop:?}");

    world.put(ServiceSpec { min_ready: Some(1), ..pinned() }).reply.unwrap();
    world.schedule();
    assert!(current(&world, &slot("db", 0)).is_revoking(), "a lower min_ready applies at once");
}

#[test]
fn preemption_keeps_the_minimum_and_reports_it() {
    let mut db = limited("db", THREE, 2);
    let mut urgent = ServiceSpec { priority: 90, ..spec("urgent", Mode::Replicated { count: 2 }) };
    (db.resources.cpu_millis, urgent.resources.cpu_millis) = (3000, 3000);
    let mut world = world_with(3, db);
    world.put(urgent).reply.unwrap();
    world.come_to_rest();
    assert_eq!((healthy(&world, "db"), healthy(&world, "urgent")), (2, 1));
    let reason = scheduler::explain(&world.state, &slot("urgent", 1), world.now).reason;
    assert!(reason.starts_with("it cannot preempt db/") && reason.contains("min_ready is 2"), "{reason}");
}

#[test]
fn the_minimum_is_below_the_count_of_a_service_with_several_instances() {
    let mut world = world_with(3, limited("db", THREE, 2));
    let invalid = [(THREE, 0), (THREE, 3), (Mode::Exclusive, 1), (Mode::Everywhere, 1000)];
    let applies = invalid.map(|(mode, min_ready)| Command::PutServices {
        services: vec![limited("other", mode, min_ready)],
        if_revision: None,
    });
    for command in applies.into_iter().chain([Command::ScaleService { service: name("db"), count: 2 }]) {
        let refusal = world.apply(command).reply.unwrap_err();
        assert!(
            matches!(&refusal, Refusal::InvalidService { why, .. } if why.starts_with("min_ready: ")),
            "{refusal}"
        );
    }
}

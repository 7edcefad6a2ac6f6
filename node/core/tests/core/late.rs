//! Tests plans that were computed from an outdated state.

use muster_core::command::{Command, NodeChange, Observation, StopCause, Stopped};
use muster_core::event::EventKind;
use muster_core::id::{NodeId, ServiceName, SlotId};
use muster_core::plan::{ActionKind, Plan};
use muster_core::refusal::Refusal;
use muster_core::scheduler;
use muster_core::spec::{Mode, ServiceSpec};
use muster_core::state::slot::{InstanceState, Placement};

use super::world::{GUARD, World, name, slot, spec};
use crate::levels;

const REPLICATED: Mode = Mode::Replicated { count: 2 };

fn home(world: &World, id: &SlotId) -> Option<NodeId> {
    world.state.slots.get(id)?.current().map(|p| p.node)
}

pub fn current(world: &World, id: &SlotId) -> Placement {
    world.state.slots[id].current().unwrap().clone()
}

fn cordon(world: &mut World, node: NodeId) {
    world.must(Command::ChangeNode { node, change: NodeChange::Cordon(true) });
}

fn plan(world: &World) -> Plan {
    scheduler::plan(&world.state, world.now)
}

fn running(world: &mut World, services: &[ServiceSpec]) {
    for spec in services {
        world.put(spec.clone()).reply.unwrap();
    }
    world.schedule();
}

fn with(service: &str, mode: Mode, other: &str) -> ServiceSpec {
    let mut spec = spec(service, mode);
    spec.placement.with = vec![name(other)];
    spec
}

#[test]
fn stale_steps_are_replanned_and_the_rest_are_applied() {
    let mut world = World::new(3, 1);
    let services = ["a", "b", "c"];
    for service in services {
        world.put(spec(service, Mode::Exclusive)).reply.unwrap();
    }
    let late = plan(&world);
    let [a, b, c] = services.map(|service| slot(service, 0));
    let target = |id: &SlotId| {
        late.actions.iter().find(|action| action.slot == *id).map(|action| match action.kind {
            ActionKind::Assign(target) => target.node,
            _ => panic!("{action:?}"),
        })
    };
    let [_, to_b, to_c] = [&a, &b, &c].map(|id| target(id).unwrap());
    assert_ne!(to_b, to_c);
    // Change the first service, and the target node of the second.
    world.must(Command::SetServiceWanted { service: name("a"), wanted: false });
    cordon(&mut world, to_b);
    let events = world.must(Command::ApplyPlan(late)).events;
    assert_eq!([&a, &b, &c].map(|id| home(&world, id)), [None, None, Some(to_c)]);
    assert!(events.iter().all(|event| event.kind != EventKind::PlanRefused), "{events:?}");
    world.schedule();
    assert!(home(&world, &b).is_some_and(|node| node != to_b));
}

#[test]
fn a_plan_with_only_stale_steps_is_refused() {
    let mut world = World::new(2, 1);
    world.put(spec("a", Mode::Exclusive)).reply.unwrap();
    let late = plan(&world);
    world.put(ServiceSpec { priority: 7, ..spec("a", Mode::Exclusive) }).reply.unwrap();
    assert!(matches!(world.apply(Command::ApplyPlan(late)).reply, Err(Refusal::StalePlan { .. })));
}

/// An old log keeps its meaning.
#[test]
fn older_rules_refuse_a_late_plan_as_a_whole() {
    for (level, is_taken) in [(levels::V0_1, false), (levels::V0_1B, true)] {
        let mut world = World::with_features(2, 1, level);
        world.put(spec("a", Mode::Exclusive)).reply.unwrap();
        let late = plan(&world);
        world.put(spec("b", Mode::Exclusive)).reply.unwrap();
        assert_eq!(world.apply(Command::ApplyPlan(late)).reply.is_ok(), is_taken, "level {level}");
    }
}

#[test]
fn a_rollout_stops_nothing_while_another_instance_has_ended() {
    let mut world = World::new(3, 1);
    running(&mut world, &[spec("web", REPLICATED)]);
    world.must(Command::RestartService { service: name("web") });
    let late = plan(&world);
    let [stops] = &late.actions[..] else { panic!("{late:?}") };
    let other = slot("web", 1 - stops.slot.index);
    let ended = current(&world, &other);
    world.must(Command::Stopped(Stopped {
        slot: other,
        node: ended.node,
        session: ended.session,
        generation: ended.generation,
        guard_boot: Some(GUARD),
        why: StopCause::Failed { message: "exit status 1".to_owned(), restarts: 0 },
    }));
    assert!(world.apply(Command::ApplyPlan(late)).reply.is_err());
}

/// The host restarts the instance itself, so the crash does not change a scheduler input.
#[test]
fn a_rollout_stops_nothing_while_another_instance_has_crashed() {
    let mut world = World::new(3, 1);
    world.put(spec("web", REPLICATED)).reply.unwrap();
    world.come_to_rest();
    world.must(Command::RestartService { service: name("web") });
    let late = plan(&world);
    let [stops] = &late.actions[..] else { panic!("{late:?}") };
    let other = slot("web", 1 - stops.slot.index);
    let crashed = current(&world, &other);
    world.must(Command::Observe(Observation {
        slot: other,
        node: crashed.node,
        generation: crashed.generation,
        state: InstanceState::Starting,
        restarts: 1,
        message: None,
        restarted_for: None,
        updated: muster_core::id::Revision(0),
    }));
    assert_eq!(late.base, world.state.topology, "it touches nothing");
    world.put(spec("another", Mode::Exclusive)).reply.unwrap();
    assert!(world.apply(Command::ApplyPlan(late)).reply.is_err());
}

/// The leading instance stays because its node changed, and so does the one that would have followed it.
#[test]
fn a_colocated_instance_stays_if_its_partners_move_is_stale() {
    let mut world = World::new(3, 1);
    running(&mut world, &[spec("db", Mode::Exclusive), with("app", Mode::Exclusive, "db")]);
    let (db, app) = (slot("db", 0), slot("app", 0));
    let from = home(&world, &db).unwrap();
    assert_eq!(home(&world, &app), Some(from));
    world.must(Command::ChangeNode {
        node: from,
        change: NodeChange::Drain(muster_core::command::DrainOptions {
            deadline: None,
            max_parallel: 0,
            force: false,
        }),
    });
    let late = plan(&world);
    let moved: Vec<&ServiceName> = late.actions.iter().map(|action| &action.slot.service).collect();
    assert_eq!(moved, [&name("db"), &name("app")]);
    world.put(ServiceSpec { priority: 7, ..spec("db", Mode::Exclusive) }).reply.unwrap();
    assert!(world.apply(Command::ApplyPlan(late)).reply.is_err());
    assert!(!current(&world, &app).is_revoking());
}

/// Two nodes are full. Once a third one joins, no preemption is needed.
#[test]
fn a_late_preemption_is_refused_once_capacity_is_available() {
    let busy = |service, priority| {
        let mut spec = spec(service, Mode::Exclusive);
        (spec.priority, spec.resources.cpu_millis) = (priority, 3000);
        spec
    };
    let mut world = World::new(2, 1);
    running(&mut world, &[busy("a", 0), busy("b", 0)]);
    world.put(busy("vital", 9)).reply.unwrap();
    let late = plan(&world);
    assert!(matches!(late.actions[..], [ref one] if matches!(one.kind, ActionKind::Revoke { .. })));
    let node = world.add_node();
    world.open(node, Vec::new()).reply.unwrap();
    assert!(world.apply(Command::ApplyPlan(late.clone())).reply.is_err());
    // The same holds if the plan accompanies the loss of a host.
    let session = world.state.nodes[&node].session.unwrap();
    world.must(Command::Fenced { session, plan: late, last_heartbeat: None });
    assert!(["a", "b"].iter().all(|service| !current(&world, &slot(service, 0)).is_revoking()));
}

/// The preempted instance has another eligible node, to which the same plan assigns it in a separate step.
#[test]
fn a_late_plan_does_not_move_a_preempted_instance() {
    let busy = |service, priority, cpu_millis| {
        let mut spec = spec(service, Mode::Exclusive);
        (spec.priority, spec.resources.cpu_millis) = (priority, cpu_millis);
        spec
    };
    let mut world = World::new(2, 1);
    running(&mut world, &[busy("a", 0, 2000), busy("b", 0, 2000)]);
    world.put(busy("vital", 9, 3000)).reply.unwrap();
    let late = plan(&world);
    let of_one = |action: &muster_core::plan::Action| action.slot == late.actions[0].slot;
    assert!(late.actions.len() == 2 && late.actions.iter().all(of_one), "{late:?}");
    world.put(spec("c", Mode::Exclusive)).reply.unwrap();
    assert!(world.apply(Command::ApplyPlan(late)).reply.is_err());
}

/// Whether a step that is planned now is still applied after an unrelated change.
fn is_taken_late(world: &World, id: &SlotId, kind: &ActionKind) -> bool {
    let (late, mut world) = (world.step(id, kind), world.clone());
    world.put(spec("another", Mode::Exclusive)).reply.unwrap();
    world.apply(Command::ApplyPlan(late)).reply.is_ok()
}

/// Runs two instances of `web`. Returns the first one's slot, and the node that has none.
fn at_rest() -> (World, SlotId, NodeId) {
    let mut world = World::new(3, 1);
    world.put(spec("web", REPLICATED)).reply.unwrap();
    world.come_to_rest();
    let homes = [0, 1].map(|index| current(&world, &slot("web", index)).node);
    let free = *world.state.nodes.keys().find(|node| !homes.contains(node)).unwrap();
    (world, slot("web", 0), free)
}

#[test]
fn a_plan_base_may_lie_between_the_last_voter_change_and_now() {
    let (mut world, id, free) = at_rest();
    let goes =
        ActionKind::Revoke { generation: current(&world, &id).generation, target: Some(world.target(free)) };
    world.set_voters([NodeId(1), free].into());
    assert_eq!(world.state.modified_revision.all, world.state.topology);
    assert!(is_taken_late(&world, &id, &goes));
    assert!(
        world.apply(Command::ApplyPlan(Plan { base: world.next(), ..world.step(&id, &goes) })).reply.is_err()
    );
}

#[test]
fn a_late_move_needs_an_eligible_target_but_not_healthy_siblings() {
    let (mut world, id, free) = at_rest();
    let goes =
        ActionKind::Revoke { generation: current(&world, &id).generation, target: Some(world.target(free)) };
    let mut restarted = world.clone();
    restarted.must(Command::RestartService { service: name("web") });
    assert!(is_taken_late(&restarted, &id, &goes), "a rollout goes on while all others run");
    super::updates::observe(&mut world, 1, InstanceState::Starting);
    assert!(is_taken_late(&world, &id, &goes));
    cordon(&mut world, free);
    assert!(!is_taken_late(&world, &id, &goes));
}

#[test]
fn a_late_plan_does_not_stop_a_wanted_instance() {
    let (mut world, id, free) = at_rest();
    let stops = ActionKind::Revoke { generation: current(&world, &id).generation, target: None };
    assert!(!is_taken_late(&world, &id, &stops));
    let mut lost = world.clone();
    lost.must(Command::Fenced {
        session: world.target(free).session.unwrap(),
        plan: world.step(&id, &stops),
        last_heartbeat: None,
    });
    assert!(current(&lost, &id).is_revoking());
    world.must(Command::SetServiceWanted { service: name("web"), wanted: false });
    assert!(is_taken_late(&world, &id, &stops));
}

#[test]
fn a_late_plan_replaces_a_lost_replica_unless_in_a_mass_failure() {
    let (mut world, id, free) = at_rest();
    world.must(Command::Fenced {
        session: current(&world, &id).session.unwrap(),
        plan: Plan::default(),
        last_heartbeat: None,
    });
    world.wait(std::time::Duration::from_secs(600));
    assert!(is_taken_late(&world, &id, &ActionKind::Assign(world.target(free))));
}

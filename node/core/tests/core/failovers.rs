//! Records of failovers, and the conditions for a drill.

use std::time::Duration;

use muster_core::command::{Command, DrainOptions, NodeChange, Observation};
use muster_core::event::EventKind;
use muster_core::id::{NodeId, SlotId};
use muster_core::refusal::Refusal;
use muster_core::scheduler::{self, Budget};
use muster_core::spec::{Fence, Mode, ServiceSpec};
use muster_core::state::apply::Outcome;
use muster_core::state::failover::drill::{self, DrillPlan, Liveness, Subject};
use muster_core::state::failover::{BUCKETS_MS, FailoverCause, KEPT_FAILOVERS, STABLE_AFTER};
use muster_core::state::slot::{InstanceState, Placement};

use super::world::{World, name, slot, spec};
use crate::levels;

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn db() -> SlotId {
    slot("db", 0)
}

fn db_spec() -> ServiceSpec {
    ServiceSpec { rto: Some(ms(2000)), ..spec("db", Mode::Exclusive) }
}

fn running(mut world: World, spec: ServiceSpec) -> World {
    world.put(spec).reply.unwrap();
    world.come_to_rest();
    world
}

/// Three voters, of which one runs `db/0`.
fn cluster() -> World {
    running(World::new(3, 3), db_spec())
}

fn placement(world: &World) -> Placement {
    world.state.slots[&db()].current().unwrap().clone()
}

fn other_node(world: &World) -> NodeId {
    *world.state.nodes.keys().find(|node| **node != placement(world).node).unwrap()
}

fn observe(world: &mut World, placement: &Placement, state: InstanceState) -> Outcome {
    let (node, generation) = (placement.node, placement.generation);
    let (message, restarted_for) = (None, None);
    let seen = Observation {
        slot: db(),
        node,
        generation,
        state,
        restarts: 0,
        message,
        restarted_for,
        updated: muster_core::id::Revision(0),
    };
    world.must(Command::Observe(seen))
}

fn report(world: &mut World, state: InstanceState) -> Outcome {
    let current = placement(world);
    observe(world, &current, state)
}

/// Closes the session under `db/0` one second after its last heartbeat.
fn lose_host(world: &mut World) {
    let (session, last_heartbeat) = (placement(world).session.unwrap(), Some(world.now));
    world.wait(ms(1000));
    let plan = scheduler::plan_after_loss(&world.state, session, world.now);
    world.must(Command::Fenced { session, plan, last_heartbeat });
}

fn all_live(world: &World) -> Liveness {
    let nodes = || world.state.nodes.keys().copied().collect();
    Liveness { renewing: nodes(), replicating: nodes() }
}

fn plan_with(world: &World, subject: &Subject, liveness: &Liveness) -> Result<DrillPlan, Refusal> {
    drill::plan(&world.state, subject, liveness, world.now, &Budget::untimed())
}

fn plan(world: &World, subject: &Subject) -> DrillPlan {
    plan_with(world, subject, &all_live(world)).unwrap()
}

fn both_subjects(world: &World) -> [Subject; 2] {
    [Subject::Instance(db()), Subject::Node(placement(world).node)]
}

#[track_caller]
fn assert_refused(world: &World, subjects: &[Subject], liveness: &Liveness, cause: &str) {
    for subject in subjects {
        let outcome = plan_with(world, subject, liveness);
        assert!(
            matches!(&outcome, Err(Refusal::Drill(why)) if why.contains(cause)),
            "{subject:?}: {outcome:?}"
        );
    }
}

#[track_caller]
fn assert_both_refused(world: &World, cause: &str) {
    assert_refused(world, &both_subjects(world), &all_live(world), cause);
}

#[test]
fn a_record_has_each_phase_and_is_compared_with_the_rto() {
    for (health_ms, missed) in [(900, false), (901, true)] {
        let mut world = cluster();
        let began = world.now;
        lose_host(&mut world);
        world.wait(ms(100));
        report(&mut world, InstanceState::Starting);
        assert!(world.state.failovers.finished.is_empty());
        world.wait(ms(health_ms));
        let events = report(&mut world, InstanceState::Running).events;

        let failovers = &world.state.failovers;
        let record = &failovers.finished[0];
        let phases =
            [record.last_heartbeat, Some(record.detected), record.placed, record.started, record.healthy];
        let total = 1100 + health_ms;
        assert_eq!(phases.map(|time| time.unwrap().since(began)), [0, 1000, 1000, 1100, total].map(ms));
        assert_eq!((record.missed_rto(), failovers.totals.missed), (missed, missed.into()));
        assert_eq!(failovers.totals.buckets, BUCKETS_MS.map(|bound| u64::from(total <= bound)));
        assert_eq!((failovers.totals.sum_ms, failovers.open.len()), (total, 0));
        let event = events.iter().find(|event| event.kind == EventKind::InstanceRecovered).unwrap();
        assert!(event.fields.contains(&("duration_ms", total.to_string())), "{event:?}");
    }
}

#[test]
fn a_second_loss_continues_the_record() {
    let mut world = cluster();
    let first = world.state.name_of(placement(&world).node);
    lose_host(&mut world);
    report(&mut world, InstanceState::Starting);
    lose_host(&mut world);
    world.come_to_rest();
    let finished = &world.state.failovers.finished;
    assert_eq!((finished.len(), finished[0].from.to_string()), (1, first));
    assert_eq!((finished[0].duration(), finished[0].started), (Some(ms(2000)), Some(world.now)));
    assert_eq!(finished[0].to, world.state.node_name(placement(&world).node));
}

#[test]
fn a_failover_after_a_crash_ends_only_when_the_instance_stays_up() {
    let mut world = cluster();
    lose_host(&mut world);
    let current = placement(&world);
    let restarted = |world: &mut World, restarts| {
        let (node, generation, state) = (current.node, current.generation, InstanceState::Running);
        let (message, restarted_for) = (None, None);
        world.must(Command::Observe(Observation {
            slot: db(),
            node,
            generation,
            state,
            restarts,
            message,
            restarted_for,
            updated: muster_core::id::Revision(0),
        }));
    };
    let tick = |world: &mut World, after| {
        world.wait(after);
        world.must(Command::KeepServices { services: Vec::new() }).events
    };
    restarted(&mut world, 1);
    assert!(tick(&mut world, STABLE_AFTER / 2).is_empty());
    restarted(&mut world, 2);
    let healthy = world.now;
    assert!(tick(&mut world, STABLE_AFTER / 2).is_empty());
    assert_eq!(world.state.failovers.totals.recovered, [0; 5]);
    assert_eq!(tick(&mut world, STABLE_AFTER / 2)[0].kind, EventKind::InstanceRecovered);
    assert_eq!(world.state.failovers.finished[0].healthy, Some(healthy));
}

#[test]
fn stopping_the_service_abandons_its_failover() {
    let mut world = cluster();
    lose_host(&mut world);
    world.must(Command::SetServiceWanted { service: name("db"), wanted: false });
    let failovers = &world.state.failovers;
    assert_eq!((failovers.open.len(), failovers.finished[0].healthy), (0, None));
    assert_eq!((failovers.totals.abandoned, failovers.totals.recovered), (1, [0; 5]));
}

#[test]
fn planned_moves_and_older_feature_levels_leave_no_record() {
    let mut moved = cluster();
    moved.must(Command::MoveInstance { slot: db(), to: Some(other_node(&moved)) });
    let mut older = running(World::with_features(3, 3, levels::V0_1B), db_spec());
    lose_host(&mut older);
    for mut world in [moved, older] {
        world.come_to_rest();
        assert_eq!(world.state.failovers, Default::default());
    }
}

#[test]
fn a_replica_that_returns_before_its_replacement_is_healthy_has_no_placement_phase() {
    let mut world = running(World::new(3, 3), spec("db", Mode::Replicated { count: 1 }));
    let original = placement(&world);
    lose_host(&mut world);
    world.wait(Duration::from_secs(6));
    world.schedule();
    report(&mut world, InstanceState::Starting);
    assert!(world.state.failovers.open[&db()].placed.is_some());
    world.open(original.node, vec![(db(), original.generation)]);
    observe(&mut world, &original, InstanceState::Running);
    let record = &world.state.failovers.finished[0];
    assert_eq!((record.to.as_ref(), record.placed, record.started), (Some(&record.from), None, None));
}

#[test]
fn phases_stay_in_order_when_the_clock_is_set_back() {
    let mut world = cluster();
    lose_host(&mut world);
    world.now = world.now.minus(Duration::from_secs(600));
    world.must(Command::CorrectClock { to: world.now });
    world.come_to_rest();
    let record = &world.state.failovers.finished[0];
    let phases =
        [record.last_heartbeat, Some(record.detected), record.placed, record.started, record.healthy];
    assert!(phases.is_sorted(), "{record:?}");
}

#[test]
fn old_records_expire_and_the_totals_keep_counting() {
    let mut world = cluster();
    for _ in 0..=KEPT_FAILOVERS {
        world.must(Command::Drill(plan(&world, &Subject::Instance(db())).command));
        world.come_to_rest();
    }
    let failovers = &world.state.failovers;
    assert_eq!(failovers.finished.len(), KEPT_FAILOVERS);
    assert_eq!(failovers.totals.recovered.iter().sum::<u64>(), u64::try_from(KEPT_FAILOVERS).unwrap() + 1);
}

#[test]
fn the_drill_of_an_instance_kills_only_its_old_generation() {
    for mode in [Mode::Exclusive, Mode::Replicated { count: 1 }] {
        let mut world = running(World::new(3, 3), spec("db", mode));
        let (old, planned) = (placement(&world), plan(&world, &Subject::Instance(db())));
        let revision = world.must(Command::Drill(planned.command.clone())).reply.unwrap().revision;
        assert!(world.state.failovers.is_drilled(&db(), old.generation));
        assert_both_refused(&world, "another drill");
        assert!(matches!(world.apply(Command::Drill(planned.command)).reply, Err(Refusal::Drill(_))));

        world.must(scheduler::reports(&world.state).remove(0));
        assert!(!world.state.failovers.is_drilled(&db(), placement(&world).generation));
        world.come_to_rest();
        let record = &world.state.failovers.finished[0];
        assert_eq!(
            (record.cause, record.drill, record.last_heartbeat),
            (FailoverCause::Drill, Some(revision), None)
        );
        assert_eq!(world.state.name_of(placement(&world).node), planned.instances[0].to);
    }
}

#[test]
fn the_drill_of_a_node_ends_with_its_session() {
    let mut world = running(cluster(), spec("agent", Mode::Everywhere));
    let planned = plan(&world, &Subject::Node(placement(&world).node));
    assert_eq!(Vec::from_iter(planned.instances.iter().map(|i| (&i.slot, i.killed))), [(&db(), true)]);
    let revision = world.must(Command::Drill(planned.command)).reply.unwrap().revision;
    assert_both_refused(&world, "another drill");
    lose_host(&mut world);
    let failovers = &world.state.failovers;
    assert_eq!((failovers.drilled, failovers.open.len()), (None, 1));
    assert_eq!(
        (failovers.open[&db()].cause, failovers.open[&db()].drill),
        (FailoverCause::Drill, Some(revision))
    );
    assert_eq!(world.state.name_of(placement(&world).node), planned.instances[0].to);
}

#[test]
fn a_degraded_node_prevents_every_drill() {
    let mut world = cluster();
    let (other, subjects) = (other_node(&world), both_subjects(&world));
    let (mut suspect, mut stalled) = (all_live(&world), all_live(&world));
    suspect.renewing.remove(&other);
    stalled.replicating.remove(&other);
    assert_refused(&world, &subjects, &suspect, "is suspect");
    assert_refused(&world, &subjects, &stalled, "does not replicate");
    let session = world.state.nodes[&other].session.unwrap();
    world.must(Command::NoteAgent { session, gone: true, not_replicating: false });
    assert_both_refused(&world, "has no working agent");
    world.close(session);
    assert_both_refused(&world, &format!("voter {} is lost", world.state.name_of(other)));
}

#[test]
fn an_operation_in_progress_prevents_every_drill() {
    let after = |command: &dyn Fn(&World) -> Command| {
        let mut world = cluster();
        world.must(command(&world));
        world
    };
    let change = || NodeChange::Drain(DrainOptions { deadline: None, max_parallel: 0, force: false });
    assert_both_refused(
        &after(&|w| Command::ChangeNode { node: placement(w).node, change: change() }),
        "the drain of",
    );
    assert_both_refused(&after(&|_| Command::RestartService { service: name("db") }), "the rollout of db");
    assert_both_refused(
        &after(&|w| Command::MoveInstance { slot: db(), to: Some(other_node(w)) }),
        "is being moved",
    );

    let mut world = cluster();
    let (lost, planned) = (placement(&world).node, plan(&world, &Subject::Node(other_node(&world))));
    lose_host(&mut world);
    world.open(lost, Vec::new());
    assert_both_refused(&world, "the failover of db/0");
    assert!(matches!(world.apply(Command::Drill(planned.command)).reply, Err(Refusal::Drill(_))));
}

#[test]
fn an_instance_must_be_healthy_and_have_another_node() {
    let mut world = cluster();
    report(&mut world, InstanceState::Unhealthy);
    assert_both_refused(&world, "db/0 is not healthy");
    report(&mut world, InstanceState::Running);
    let host = placement(&world).node;
    for node in Vec::from_iter(world.state.nodes.keys().copied().filter(|node| *node != host)) {
        world.must(Command::ChangeNode { node, change: NodeChange::Cordon(true) });
    }
    assert_both_refused(&world, "no other node can run instance db/0");
}

#[test]
fn the_drill_of_a_node_needs_quorum_margin_and_must_not_trigger_a_fence() {
    let world = running(World::new(2, 1), db_spec());
    let voter = *world.state.membership.voters().first().unwrap();
    assert_refused(&world, &[Subject::Node(voter)], &all_live(&world), "quorum margin is 0");
    plan(&world, &Subject::Instance(db()));

    for fence in [Fence::Power, Fence::Storage] {
        let mut world = cluster();
        let service = std::sync::Arc::make_mut(world.state.services.get_mut(&name("db")).unwrap());
        std::sync::Arc::make_mut(&mut service.spec).fence = Some(fence);
        assert_refused(
            &world,
            &[Subject::Node(placement(&world).node)],
            &all_live(&world),
            "would fence node",
        );
    }
}

#[test]
fn the_drill_of_a_node_must_not_preempt_other_services() {
    let large = |service: &str, priority| {
        let mut spec = ServiceSpec { priority, ..spec(service, Mode::Exclusive) };
        spec.resources.cpu_millis = 3000;
        spec
    };
    let services = [large("db", 90), large("batch", 10), large("reports", 10)];
    let world = services.into_iter().fold(World::new(3, 3), running);
    assert_refused(&world, &[Subject::Node(placement(&world).node)], &all_live(&world), "to make room");
}

//! Promotable services in the whole state: placement, sessions, drains, rollouts and records. The election rules themselves
//! are simulated in the `promotion` test.

#[path = "promotable/backups.rs"]
mod backups;
#[path = "promotable/deferred_close.rs"]
mod deferred_close;
#[path = "promotable/failback.rs"]
mod failback;
#[path = "promotable/growth.rs"]
mod growth;
#[path = "promotable/needs.rs"]
mod needs;
#[path = "promotable/probes.rs"]
mod probes;
#[path = "promotable/read_only.rs"]
mod read_only;
#[path = "promotable/reboots.rs"]
mod reboots;
#[path = "promotable/removals.rs"]
mod removals;
#[path = "promotable/restores.rs"]
mod restores;
#[path = "promotable/slots.rs"]
mod slots;
#[path = "promotable/zones.rs"]
mod zones;

use std::time::Duration;

use muster_core::command::{Command, DrainOptions, NodeChange, StopCause, Stopped};
use muster_core::event::EventKind;
use muster_core::id::{BootId, NodeId};
use muster_core::plan::ActionKind;
use muster_core::problem::replication::Assessment;
use muster_core::promotion::{Activity, Data, Order, Position, ReplicaSet, Report};
use muster_core::refusal::Refusal;
use muster_core::scheduler;
use muster_core::spec::driver::postgres::Programs;
use muster_core::spec::{Driver, Mode, PostgresSpec, Replication, RoleSpec, ServiceSpec};
use muster_core::state::endpoint::Readiness;
use muster_core::state::replica_sets::PromotionCommand;
use muster_core::state::slot::InstanceState;

use crate::world::{GUARD, World, name, slot, spec};

fn database(count: u32) -> ServiceSpec {
    let mut spec = spec("db", Mode::Promotable(Replication::new(count)));
    let command = vec!["/opt/role".to_owned()];
    spec.tasks[0].role = Some(Box::new(RoleSpec {
        data: "/var/lib/db".to_owned(),
        status: command.clone(),
        position: command.clone(),
        promote: command.clone(),
        follow: command,
        ..RoleSpec::default()
    }));
    spec
}

fn postgres(version: u32, port: u16) -> ServiceSpec {
    let mut spec = spec("db", Mode::Promotable(Replication::new(3)));
    spec.tasks[0].driver = Driver::Postgres(Box::new(PostgresSpec {
        programs: Programs::new(Some(version), String::new()),
        data: "/var/lib/db".to_owned(),
        directories: Default::default(),
        port,
        user: None,
        password: crate::secrets::password(),
        superuser_password: None,
        databases: Default::default(),
        alternate_passwords: Default::default(),
        adopt: None,
        settings: Default::default(),
        tls: None,
        tls_authority: None,
        archive: None,
        keep_old_data: None,
    }));
    spec
}

fn promotion(command: PromotionCommand) -> Command {
    Command::Promotion { service: name("db"), command }
}

fn set(world: &World) -> &ReplicaSet {
    &world.state.replica_sets[&name("db")]
}

fn node(world: &World, member: u64) -> NodeId {
    set(world).members[&member].node.unwrap()
}

fn primary(world: &World) -> Option<u64> {
    set(world).primary().filter(|primary| primary.is_open).map(|primary| primary.member)
}

/// The next report of a member whose database obeys at once and receives no writes.
fn obey(world: &World, member: u64) -> Option<Command> {
    let id = slot("db", member);
    let placement =
        world.state.slots.get(&id)?.current().filter(|p| p.session.is_some() && !p.is_revoking())?;
    let (directive, old) = (world.state.directive(&id)?, &set(world).members[&member].report);
    let on_timeline = Position { timeline: directive.timeline, offset: directive.timeline };
    let data = if old.data == Data::Unknown { Data::Empty } else { old.data };
    let base = Report {
        run: placement.generation.0,
        copy: member + 1,
        data,
        position: old.position,
        archive: old.archive.clone(),
        ..Report::default()
    };
    let with = |activity, position| Report {
        data: Data::Present,
        activity,
        timeline: directive.timeline,
        position,
        ..base.clone()
    };
    let report = match directive.order {
        Order::Seed { .. } => with(Activity::Detached, Some(Position::default())),
        Order::Respond if data == Data::Present => with(Activity::Detached, old.position),
        Order::Wait | Order::Respond => base.clone(),
        Order::Follow { .. } => with(Activity::Streaming, Some(on_timeline)),
        Order::Lead { barrier, .. } => {
            Report { barrier: Some((barrier, on_timeline)), ..with(Activity::Primary, Some(on_timeline)) }
        }
    };
    let (node, generation) = (placement.node, placement.generation);
    (report != *old)
        .then(|| promotion(PromotionCommand::Report { node, member, generation, report: Box::new(report) }))
}

/// Runs hosts and databases until nothing changes. Returns the members that were promoted, and those that were stopped.
fn settle(world: &mut World) -> (Vec<u64>, Vec<u64>) {
    let (mut promoted, mut stopped) = (Vec::new(), Vec::new());
    for _ in 0..200 {
        world.schedule();
        let of_hosts = scheduler::reports(&world.state).into_iter().next();
        let Some(command) = of_hosts.or_else(|| set(world).members.keys().find_map(|id| obey(world, *id)))
        else {
            return (promoted, stopped);
        };
        for event in world.must(command).events {
            let member = event.instance.map(|slot| slot.index);
            promoted.extend(member.filter(|_| event.kind == EventKind::PrimaryPromoted));
            stopped.extend(member.filter(|_| event.kind == EventKind::InstanceStopped));
        }
    }
    panic!("it does not settle: {:#?}", set(world));
}

fn running(nodes: u64) -> World {
    let mut world = World::new(nodes, 3);
    world.put(database(3)).reply.unwrap();
    assert_eq!(settle(&mut world), (vec![0], vec![]));
    assert_eq!(primary(&world), Some(0));
    world
}

fn lose(world: &mut World, member: u64) -> NodeId {
    let node = node(world, member);
    world.close(world.state.nodes[&node].session.unwrap());
    node
}

fn label(world: &mut World, node: NodeId, zone: &str) {
    let change = NodeChange::Label { key: "zone".to_owned(), value: Some(zone.to_owned()) };
    world.must(Command::ChangeNode { node, change });
}

fn drain(world: &mut World, member: u64) {
    let change = NodeChange::Drain(DrainOptions { deadline: None, max_parallel: 0, force: false });
    world.must(Command::ChangeNode { node: node(world, member), change });
}

#[test]
fn a_lost_primary_is_succeeded_and_returns_to_its_data_as_a_standby() {
    let mut world = running(4);
    let lost = lose(&mut world, 0);
    assert_eq!(settle(&mut world).0, [1]);
    let records: Vec<_> =
        world.state.failovers.finished.iter().map(|record| (record.slot.index, record.to.clone())).collect();
    assert_eq!(records, [(0, world.state.node_name(node(&world, 1)))]);

    world.must(Command::ChangeNode { node: lost, change: NodeChange::Cordon(true) });
    world.open(lost, Vec::new());
    assert!(settle(&mut world).0.is_empty());
    assert_eq!(world.state.slots[&slot("db", 0)].current().unwrap().node, lost);
    lose(&mut world, 2);
    assert!(world.state.failovers.open.is_empty(), "the loss of a standby is not a failover");
}

#[test]
fn only_the_primarys_own_guard_can_end_it() {
    let mut world = running(3);
    let (node, timeline) = (node(&world, 0), set(&world).timeline);
    let placement = world.state.slots[&slot("db", 0)].current().unwrap().clone();
    let (session, generation, guard_boot) = (placement.session, placement.generation, Some(BootId(99)));
    let stopped =
        Stopped { slot: slot("db", 0), node, session, generation, guard_boot, why: StopCause::Revoked };
    assert!(matches!(world.apply(Command::Stopped(stopped)).reply, Err(Refusal::StaleReport { .. })));
    for (node, timeline, guard_boot) in
        [(node, timeline, BootId(99)), (node, timeline - 1, GUARD), (self::node(&world, 1), timeline, GUARD)]
    {
        world.must(promotion(PromotionCommand::PrimaryExited { node, timeline, guard_boot }));
        assert_eq!(primary(&world), Some(0));
    }
    world.must(promotion(PromotionCommand::PrimaryExited { node, timeline, guard_boot: GUARD }));
    assert_eq!(set(&world).primary(), None);
}

#[test]
fn an_instance_cannot_be_placed_away_from_its_data() {
    let mut world = running(4);
    let lost = lose(&mut world, 2);
    world.open(lost, Vec::new());
    let others: Vec<_> = world.state.nodes.keys().copied().filter(|node| *node != lost).collect();
    for other in others {
        let plan = world.step(&slot("db", 2), &ActionKind::Assign(world.target(other)));
        assert_eq!(world.must(Command::ApplyPlan(plan)).events[0].kind, EventKind::PlanRefused);
    }
}

#[test]
fn a_host_that_stays_lost_is_replaced_by_a_new_member_if_there_is_a_spare_node() {
    for (nodes, members) in [(3, [0, 1, 2]), (4, [0, 1, 3])] {
        let mut world = running(nodes);
        lose(&mut world, 2);
        settle(&mut world);
        world.wait(Duration::from_secs(29 * 60));
        world.must(promotion(PromotionCommand::Advance));
        assert_eq!(set(&world).next_member, 3);
        world.wait(Duration::from_secs(60));
        assert_eq!(world.state.overdue_replica_sets(world.now).count(), usize::from(nodes == 4));
        world.must(promotion(PromotionCommand::Advance));
        settle(&mut world);
        assert_eq!((&set(&world).quorum.members, &set(&world).next_quorum), (&members.into(), &None));
    }
}

#[test]
fn a_drain_switches_over_first_and_spares_the_last_standby() {
    let mut world = running(3);
    drain(&mut world, 0);
    assert_eq!(settle(&mut world).0, [1]);
    assert_eq!(world.state.placements_on(node(&world, 0)).count(), 0);
    drain(&mut world, 2);
    assert_eq!(settle(&mut world), (vec![], vec![]));
    let blocked = scheduler::drain_blocked(&world.state, node(&world, 2), world.now);
    assert!(blocked[0].1.text.contains("commits would wait"), "{blocked:?}");

    world.must(Command::ChangeNode { node: node(&world, 0), change: NodeChange::Undrain });
    assert_eq!(settle(&mut world), (vec![], vec![2]));
}

#[test]
fn a_restart_takes_the_standbys_first_and_changes_the_primary_once() {
    let mut world = running(3);
    world.must(Command::RestartService { service: name("db") });
    let (mut promoted, mut stopped) = (Vec::new(), Vec::new());
    for _ in 0..5 {
        let round = settle(&mut world);
        promoted.extend(round.0);
        stopped.extend(round.1);
        world.wait(Duration::from_secs(6));
        world.must(promotion(PromotionCommand::Advance));
    }
    assert_eq!((promoted, stopped), (vec![1], vec![1, 2, 0]));
}

#[test]
fn a_stopped_service_resumes_with_its_last_primary_and_a_removed_one_leaves_nothing() {
    let mut world = running(3);
    world.must(promotion(PromotionCommand::Switchover { to: Some(node(&world, 2)) }));
    assert_eq!(settle(&mut world), (vec![2], vec![0]));
    for (wanted, promoted) in [(false, vec![]), (true, vec![2])] {
        world.must(Command::SetServiceWanted { service: name("db"), wanted });
        assert_eq!(settle(&mut world).0, promoted);
    }
    world.must(Command::RemoveService { service: name("db") });
    world.come_to_rest();
    assert!(world.state.replica_sets.is_empty() && world.state.slots.is_empty());
}

#[test]
fn scaling_keeps_the_primary_and_enough_standbys() {
    let mut world = running(5);
    world.must(promotion(PromotionCommand::Switchover { to: Some(node(&world, 2)) }));
    settle(&mut world);
    for (count, members) in [(5, vec![0, 1, 2, 3, 4]), (2, vec![0, 2])] {
        world.must(Command::ScaleService { service: name("db"), count });
        assert!(settle(&mut world).0.is_empty());
        assert_eq!(Vec::from_iter(set(&world).quorum.members.clone()), members);
        assert_eq!(world.state.slots.len(), members.len());
    }
}

#[test]
fn the_adopted_node_gets_the_first_primary_even_if_it_is_named_later() {
    for is_named_at_once in [true, false] {
        let mut world = World::new(5, 3);
        if !is_named_at_once {
            world.put(database(3)).reply.unwrap();
            world.come_to_rest();
        }
        let is_free = |id: &&NodeId| world.state.placements_on(**id).count() == 0;
        let source = *world.state.nodes.keys().rfind(is_free).unwrap();
        let mut spec = database(3);
        spec.tasks[0].role.as_mut().unwrap().adopt = world.state.node_name(source);
        world.put(spec).reply.unwrap();
        let (promoted, _) = settle(&mut world);
        assert_eq!(promoted.iter().map(|member| node(&world, *member)).collect::<Vec<_>>(), [source]);
        assert_eq!((set(&world).quorum.members.len(), set(&world).quorum.confirmed_by), (3, 1));
    }
}

#[test]
fn a_change_that_cannot_be_rolled_out_needs_a_stopped_service() {
    let mut world = crate::secrets::world();
    crate::secrets::create_password(&mut world);
    world.put(postgres(15, 5432)).reply.unwrap();
    world.wait(Duration::from_secs(6));
    settle(&mut world);
    for (spec, key) in [(postgres(16, 5432), "version: "), (postgres(15, 5433), "port: ")] {
        let refusal = world.put(spec).reply.unwrap_err().to_string();
        assert!(refusal.contains(key), "{refusal}");
    }
    world.must(Command::SetServiceWanted { service: name("db"), wanted: false });
    world.come_to_rest();
    world.put(postgres(15, 5433)).reply.unwrap();
}

#[test]
fn the_exit_of_a_primary_on_a_drilled_host_is_recorded_as_that_drill() {
    let mut world = running(3);
    let (node, timeline) = (node(&world, 0), set(&world).timeline);
    let drill = muster_core::state::failover::DrillCommand::Node(world.state.nodes[&node].session.unwrap());
    let revision = world.must(Command::Drill(drill)).reply.unwrap().revision;
    world.must(promotion(PromotionCommand::PrimaryExited { node, timeline, guard_boot: GUARD }));
    lose(&mut world, 0);
    assert_eq!(world.state.failovers.open[&slot("db", 0)].drill, Some(revision));
}

#[test]
fn a_dry_run_of_a_switchover_names_the_primary() {
    let world = running(3);
    let switchover = promotion(PromotionCommand::Switchover { to: Some(node(&world, 1)) });
    let expected = vec![("db/0".to_owned(), scheduler::ItemAction::Switchover)];
    assert_eq!(crate::conditions::actions(&world, switchover), Some(expected));
}

#[test]
fn every_primary_has_a_higher_fencing_token_than_the_one_before() {
    let mut world = running(3);
    let mut tokens = vec![set(&world).primary().unwrap().token.unwrap()];
    for member in [1, 0, 2] {
        world.must(promotion(PromotionCommand::Switchover { to: Some(node(&world, member)) }));
        assert_eq!(settle(&mut world).0, [member]);
        tokens.push(set(&world).primary().unwrap().token.unwrap());
    }
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
}

#[test]
fn a_shutdown_of_the_site_stops_the_primary_before_its_last_standby() {
    let mut world = running(3);
    drain(&mut world, 1);
    assert_eq!(settle(&mut world).1, [1]);
    for (member, seconds) in [(2, 60), (0, 60), (2, 0)] {
        let options =
            DrainOptions { deadline: Some(Duration::from_secs(seconds)), max_parallel: 0, force: false };
        world.must(Command::ChangeNode { node: node(&world, member), change: NodeChange::Drain(options) });
    }
    assert_eq!(scheduler::drain_blocked(&world.state, node(&world, 2), world.state.now), []);
    assert_eq!(settle(&mut world), (vec![], vec![0, 2]));
}

#[test]
fn a_primary_that_reports_a_fault_keeps_its_clients_and_a_standby_does_not() {
    let mut world = running(3);
    for member in [0, 1] {
        let placement =
            world.state.slots.get_mut(&slot("db", member)).unwrap().placements.last_mut().unwrap();
        placement.observed.state = InstanceState::Unhealthy;
    }
    let db = name("db");
    let is_unhealthy: Vec<_> =
        world.state.endpoints(&db).map(|it| it.readiness == Readiness::Unhealthy).collect();
    assert_eq!(is_unhealthy, [false, true, false]);
}

#[test]
fn a_restarted_standby_is_in_sync_while_it_streams_even_if_it_reports_a_problem() {
    let problem = "the disk of /srv/db is nearly full";
    for (state, message, activity, is_in_sync) in [
        (InstanceState::Unhealthy, problem, Activity::Streaming, true),
        (InstanceState::Unhealthy, problem, Activity::Connecting, false),
        (InstanceState::Unhealthy, "task server is unhealthy", Activity::Streaming, false),
        (InstanceState::Starting, "the database is starting", Activity::Streaming, false),
    ] {
        let mut world = running(3);
        let (member, old) = (1, &set(&world).members[&1]);
        let report = Box::new(Report { activity, problem: Some(problem.to_owned()), ..old.report.clone() });
        let (node, generation) = (node(&world, member), old.generation);
        world.must(promotion(PromotionCommand::Report { node, member, generation, report }));
        let placement = world.state.slots.get_mut(&slot("db", 1)).unwrap().placements.last_mut().unwrap();
        placement.observed.restarts = 1;
        (placement.observed.state, placement.observed.message) = (state, Some(message.to_owned()));
        let assessment = Assessment::of(&world.state, &name("db"), world.now).unwrap();
        let found = (assessment.is_in_sync(1), assessment.can_fail_over());
        assert_eq!(found, (is_in_sync, is_in_sync), "{state:?}, {message}, {activity:?}");
    }
}

#[test]
fn a_restarted_primary_with_a_problem_is_in_sync_only_while_its_server_responds() {
    for responds in [true, false] {
        let mut world = running(3);
        let (member, old, problem) = (0, &set(&world).members[&0], Some("a problem".to_owned()));
        let report = Box::new(Report { is_source: responds, problem: problem.clone(), ..old.report.clone() });
        let (node, generation) = (node(&world, member), old.generation);
        world.must(promotion(PromotionCommand::Report { node, member, generation, report }));
        let placement = world.state.slots.get_mut(&slot("db", 0)).unwrap().placements.last_mut().unwrap();
        placement.observed.restarts = 2;
        (placement.observed.state, placement.observed.message) = (InstanceState::Unhealthy, problem);
        assert_eq!(world.state.runs_with_problem(&slot("db", 0)), responds);
        assert_eq!(Assessment::of(&world.state, &name("db"), world.now).unwrap().is_in_sync(0), responds);
    }
}

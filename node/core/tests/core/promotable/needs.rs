//! Planned stops spare the members that a database needs, and drained hosts start them (PROMOTION.md P19).

use std::time::Duration;

use muster_core::command::{Command, DrainOptions, NodeChange};
use muster_core::event::EventKind;
use muster_core::plan::ActionKind;
use muster_core::problem::replication::Assessment;
use muster_core::promotion::Report;
use muster_core::scheduler;
use muster_core::spec::{Driver, Mode, Replication, ServiceSpec, WhenAlone};
use muster_core::state::replica_sets::PromotionCommand;

use super::{database, drain, lose, node, postgres, primary, promotion, running, set, settle};
use crate::world::{World, name, slot, spec};

/// Lets time pass in steps of 6 s, as the leader does. Returns the members that were stopped.
fn pass(world: &mut World, steps: u32) -> Vec<u64> {
    let mut stopped = settle(world).1;
    for _ in 0..steps {
        world.wait(Duration::from_secs(6));
        if world.state.overdue_replica_sets(world.now).count() > 0 {
            world.must(promotion(PromotionCommand::Advance));
        }
        stopped.extend(settle(world).1);
    }
    stopped
}

fn change(world: &mut World, member: u64, change: NodeChange) {
    world.must(Command::ChangeNode { node: node(world, member), change });
}

fn restart(world: &mut World) {
    world.must(Command::RestartService { service: name("db") });
}

fn is_placed(world: &World, member: u64) -> bool {
    world.state.placements_on(node(world, member)).count() > 0
}

/// Member 2 has been stopped by a drain.
fn drained() -> World {
    let mut world = running(3);
    drain(&mut world, 2);
    assert_eq!(pass(&mut world, 3), [2]);
    world
}

#[test]
fn a_restart_waits_for_a_drained_standby_and_says_why() {
    let mut world = drained();
    restart(&mut world);
    assert_eq!(pass(&mut world, 10), [0_u64; 0]);
    let blocked = scheduler::blocked_stops(&world.state, world.now);
    assert!(blocked[0].reason.text.contains("'musterctl undrain "), "{blocked:?}");

    change(&mut world, 2, NodeChange::Undrain);
    assert_eq!(pass(&mut world, 5), [1, 0]);
}

#[test]
fn a_plan_from_before_a_loss_does_not_stop_the_last_standby() {
    let mut world = running(3);
    lose(&mut world, 2);
    let generation = world.state.slots[&slot("db", 1)].current().unwrap().generation;
    let restart = ActionKind::Revoke { generation, target: Some(world.target(node(&world, 1))) };
    let plan = world.step(&slot("db", 1), &restart);
    assert_eq!(world.must(Command::ApplyPlan(plan)).events[0].kind, EventKind::PlanRefused);
}

#[test]
fn a_restart_does_not_wait_if_waiting_cannot_help() {
    let go_on = Replication { when_alone: WhenAlone::GoOn, ..Replication::new(3) };
    for replication in [Replication::new(2), go_on] {
        let mut world = World::new(3, 3);
        world.put(ServiceSpec { mode: Mode::Promotable(replication), ..database(3) }).reply.unwrap();
        settle(&mut world);
        if replication.count == 3 {
            lose(&mut world, 2);
        }
        restart(&mut world);
        assert_eq!(pass(&mut world, 10), [1, 0], "{replication:?}");
    }
}

#[test]
fn the_primary_is_not_updated_before_the_only_standby_that_a_drain_has_to_keep() {
    let mut world = running(3);
    lose(&mut world, 2);
    drain(&mut world, 1);
    restart(&mut world);
    assert_eq!(pass(&mut world, 10), [0_u64; 0]);
    let [blocked] = &scheduler::blocked_stops(&world.state, world.now)[..] else { panic!("no reason") };
    assert!(blocked.reason.text.starts_with("db/1 must be restarted first"), "{blocked:?}");
}

#[test]
fn a_restart_waits_for_an_election_only_until_it_may_be_the_repair() {
    let mut world = running(3);
    lose(&mut world, 0);
    lose(&mut world, 1);
    restart(&mut world);
    assert_eq!(pass(&mut world, 4), [0_u64; 0]);
    assert_eq!(scheduler::next_wakeup(&world.state, world.now), set(&world).settles_at());
    assert_eq!(pass(&mut world, 1), [2]);
}

#[test]
fn only_one_of_two_standbys_is_copied_at_a_time() {
    let mut world = running(3);
    let reinit = |world: &mut World, member| {
        world.apply(promotion(PromotionCommand::Reinit { node: node(world, member) })).reply.map(drop)
    };
    assert_eq!([reinit(&mut world, 1), reinit(&mut world, 1)], [Ok(()), Ok(())]);
    let refusal = reinit(&mut world, 2).unwrap_err().to_string();
    assert!(refusal.contains("commits would wait") && refusal.contains("instance 1 on"), "{refusal}");
}

#[test]
fn a_drained_standby_runs_for_as_long_as_it_is_needed() {
    for lost in [0, 1] {
        let mut world = drained();
        let host = lose(&mut world, lost);
        pass(&mut world, 1);
        assert!(!is_placed(&world, 2), "it starts only after 10 s");
        pass(&mut world, 1);
        let assessment = Assessment::of(&world.state, &name("db"), world.now).unwrap();
        assert!(assessment.open_primary().is_some() && !assessment.are_commits_blocked());
        assert_eq!(pass(&mut world, 10), [0_u64; 0]);

        world.open(host, Vec::new());
        pass(&mut world, 2);
        assert!(primary(&world).is_some() && !is_placed(&world, 2));
    }
}

#[test]
fn a_drained_standby_starts_even_if_no_host_is_open() {
    let mut world = drained();
    change(&mut world, 1, NodeChange::Cordon(true));
    lose(&mut world, 0);
    pass(&mut world, 2);
    assert!(primary(&world).is_some());
}

#[test]
fn nothing_starts_in_maintenance_or_during_a_shutdown() {
    let shutdown = DrainOptions { deadline: Some(Duration::from_secs(60)), max_parallel: 0, force: false };
    for (restriction, remedy) in
        [(NodeChange::Maintenance(true), "maintenance off"), (NodeChange::Drain(shutdown), "undrain")]
    {
        let mut world = drained();
        change(&mut world, 2, restriction);
        lose(&mut world, 0);
        pass(&mut world, 20);
        assert!(!is_placed(&world, 2));
        let obstacle = Assessment::of(&world.state, &name("db"), world.now).unwrap().obstacle().unwrap();
        assert!(obstacle.contains(remedy), "{obstacle}");
    }
}

#[test]
fn neither_a_switchover_nor_a_stop_and_start_starts_a_drained_standby() {
    let wanted = |wanted| Command::SetServiceWanted { service: name("db"), wanted };
    let mut world = drained();
    for command in [promotion(PromotionCommand::Switchover { to: None }), wanted(false), wanted(true)] {
        world.must(command);
        assert!(!pass(&mut world, 5).contains(&2) && !is_placed(&world, 2));
    }
    assert!(primary(&world).is_some());
}

fn amend_report(world: &mut World, member: u64, amend: impl FnOnce(&mut Report)) {
    let known = &set(world).members[&member];
    let generation = known.generation;
    let mut report = Box::new(known.report.clone());
    amend(&mut report);
    world.must(promotion(PromotionCommand::Report { node: node(world, member), member, generation, report }));
}

#[test]
fn a_broken_standby_does_not_block_its_drain() {
    let mut world = running(3);
    lose(&mut world, 2);
    drain(&mut world, 1);
    assert!(scheduler::plan(&world.state, world.now).actions.is_empty());
    amend_report(&mut world, 1, |report| {
        report.activity = muster_core::promotion::Activity::Connecting;
        report.problem = Some("its disk has failed".to_owned());
    });
    assert_eq!(scheduler::plan(&world.state, world.now).actions.len(), 1);
}

#[test]
fn a_warning_of_a_drained_standby_does_not_keep_it_stopped() {
    let mut world = running(3);
    amend_report(&mut world, 1, |report| report.problem = Some("a collation has changed".to_owned()));
    drain(&mut world, 1);
    pass(&mut world, 1);
    assert!(!is_placed(&world, 1));

    lose(&mut world, 2);
    pass(&mut world, 3);
    assert!(is_placed(&world, 1));
}

#[test]
fn a_release_command_waits_for_a_database_that_is_added_with_it() {
    let with_databases = |names: &[&str]| {
        let mut spec = postgres(15, 5432);
        let Driver::Postgres(postgres) = &mut spec.tasks[0].driver else { unreachable!() };
        postgres.databases =
            names.iter().map(|name| ((*name).to_owned(), crate::secrets::password())).collect();
        spec
    };
    let create = |world: &mut World, names: &[&str]| {
        let member = primary(world).unwrap();
        amend_report(world, member, |report| {
            report.is_source = true;
            report.declared_roles = Some(names.iter().map(|name| (*name).to_owned()).collect());
        });
    };
    let mut world = crate::secrets::world();
    crate::secrets::create_password(&mut world);
    world.put(with_databases(&["shop"])).reply.unwrap();
    pass(&mut world, 1);
    create(&mut world, &["shop"]);

    let mut blog = spec("blog", Mode::Replicated { count: 1 });
    blog.tasks[0].release = Some(vec!["/bin/migrate".to_owned()]);
    blog.placement.after = vec![name("db")];
    world.must(Command::PutServices {
        services: vec![with_databases(&["shop", "blog"]), blog],
        if_revision: None,
    });
    assert!(world.state.latest_release_run(&name("blog")).is_none());
    create(&mut world, &["shop", "blog"]);
    assert!(world.state.latest_release_run(&name("blog")).is_some());
}

#[test]
fn a_drain_moves_other_instances_after_the_switchover_or_after_three_seconds() {
    for does_finish in [true, false] {
        let mut world = running(3);
        let host = node(&world, 0);
        world.put(spec("web", Mode::Replicated { count: 3 })).reply.unwrap();
        settle(&mut world);
        let on_host = |world: &World| {
            let mut slots =
                world.state.slots_of(&name("web")).map(|(_, slot)| slot.clone()).collect::<Vec<_>>();
            slots.retain(|slot| slot.current().is_some_and(|placement| placement.node == host));
            slots.len()
        };

        drain(&mut world, 0);
        world.schedule();
        assert_eq!(on_host(&world), 1);
        if does_finish {
            settle(&mut world);
        } else {
            assert_eq!(
                scheduler::next_wakeup(&world.state, world.now),
                Some(world.now.plus(Duration::from_secs(3)))
            );
            world.wait(Duration::from_secs(3));
            world.schedule();
        }
        assert_eq!(on_host(&world), 0);
    }
}

//! A worker and a job follow the update of `web`, with or without a release command.

use muster_core::spec::{JobSpec, Restart, TaskSpec};
use muster_core::state::slot::InstanceState;

use super::super::updates::observe;
use super::*;

fn stack(number: u32, has_release: bool, on_failure: OnUpdateFailure) -> Vec<ServiceSpec> {
    let mut web = version("web", number);
    web.update.min_healthy = Duration::from_secs(5);
    web.update.on_failure = on_failure;
    web.tasks[0].release.take_if(|_| !has_release);

    let worker = version("worker", number);
    let run = TaskSpec { restart: Restart::Once, ..worker.tasks[0].clone() };
    let tick = ServiceSpec {
        job: Some(JobSpec::default()),
        placement: worker.placement.clone(),
        ..ServiceSpec::with_defaults(name("tick"), Mode::Job, vec![run])
    };
    vec![tick, worker, web]
}

fn deploy_stack(world: &mut World, number: u32, has_release: bool, on_failure: OnUpdateFailure) {
    put(world, stack(number, has_release, on_failure));
    if has_release {
        finish(world, RunOutcome::Succeeded);
    }
}

/// The first instance of `web` has version 2, and is on trial.
fn updating(has_release: bool, on_failure: OnUpdateFailure) -> World {
    let mut world = World::new(4, 1);
    for number in [1, 2] {
        deploy_stack(&mut world, number, has_release, on_failure);
    }
    assert_eq!(placed(&world, "web"), [1, 2]);
    world
}

fn pass_time(world: &mut World) {
    for _ in 0..3 {
        world.wait(Duration::from_secs(6));
        settle(world);
    }
}

#[track_caller]
fn assert_followers_have(world: &World, version: u32) {
    assert_eq!(placed(world, "worker"), [version]);
    assert_eq!(number(service(world, "tick").next_version().spec), version);
}

fn fail_trial(world: &mut World) {
    let is_new = |index: &u64| world.state.slots[&slot("web", *index)].current().unwrap().on_trial;
    let index = (0..2).find(is_new).unwrap();
    observe(world, index, InstanceState::Unhealthy);
    settle(world);
}

#[test]
fn followers_get_a_version_only_after_the_last_trial_and_are_reverted_with_it() {
    for has_release in [false, true] {
        let mut world = updating(has_release, OnUpdateFailure::Pause);
        world.wait(Duration::from_secs(6));
        settle(&mut world);
        assert_eq!(placed(&world, "web"), [2]);
        assert_followers_have(&world, 1);
        pass_time(&mut world);
        assert_followers_have(&world, 2);

        for reverted in ["web", "worker"] {
            decide(&mut world, reverted, RolloutDecision::Revert);
            assert_followers_have(&world, 1);
        }
    }
}

#[test]
fn crashes_during_the_wait_do_not_count_against_the_new_version() {
    let mut world = updating(false, OnUpdateFailure::Pause);
    let worker = slot("worker", 0);
    let Placement { node, session, generation, .. } = world.state.slots[&worker].current().unwrap().clone();
    let why = StopCause::Failed { message: "it crashed".to_owned(), restarts: 3 };
    let stopped = Stopped { slot: worker.clone(), node, session, generation, guard_boot: Some(GUARD), why };
    command(&mut world, Command::Stopped(stopped));
    assert!(service(&world, "worker").awaits_release());
    assert!(!world.state.slots[&worker].failures.is_empty());

    while service(&world, "worker").awaits_release() {
        world.wait(Duration::from_secs(1));
        settle(&mut world);
    }
    let after = &world.state.slots[&worker];
    assert!(after.failures.is_empty() && after.crashes.is_none(), "{after:?}");
}

#[test]
fn followers_pause_with_a_refused_version_until_it_is_resumed_or_corrected() {
    for (has_release, is_corrected) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut world = updating(has_release, OnUpdateFailure::Pause);
        fail_trial(&mut world);
        pass_time(&mut world);
        decide(&mut world, "worker", RolloutDecision::Resume);
        assert!(service(&world, "worker").is_paused() && service(&world, "tick").is_paused());
        assert_followers_have(&world, 1);

        if is_corrected {
            put(&mut world, stack(3, has_release, OnUpdateFailure::Pause).split_off(2));
            if has_release {
                finish(&mut world, RunOutcome::Succeeded);
            }
        } else {
            decide(&mut world, "web", RolloutDecision::Resume);
        }
        pass_time(&mut world);
        assert_followers_have(&world, 2);
    }
}

#[test]
fn followers_never_start_a_version_that_was_reverted_or_rolled_back() {
    for has_release in [false, true] {
        let mut world = updating(has_release, OnUpdateFailure::Revert);
        fail_trial(&mut world);
        pass_time(&mut world);
        assert_eq!(number(&service(&world, "worker").spec), 1);
        assert_followers_have(&world, 1);

        let earlier = stack(1, has_release, OnUpdateFailure::Pause).split_off(2);
        for way in [
            Command::RollbackService { service: name("web") },
            Command::PutServices { services: earlier, if_revision: None },
        ] {
            let mut world = updating(has_release, OnUpdateFailure::Pause);
            command(&mut world, way);
            pass_time(&mut world);
            assert!(service(&world, "worker").is_paused());
            assert_followers_have(&world, 1);
        }
    }
}

#[test]
fn a_new_service_waits_only_for_an_update_that_was_applied_with_it() {
    let added = || ServiceSpec { name: name("added"), ..version("worker", 2) };
    let mut world = updating(false, OnUpdateFailure::Pause);
    fail_trial(&mut world);
    put(&mut world, vec![added()]);
    assert!(!service(&world, "added").awaits_release());

    let mut world = World::new(4, 1);
    deploy_stack(&mut world, 1, false, OnUpdateFailure::Pause);
    put(&mut world, [stack(2, false, OnUpdateFailure::Pause), vec![added()]].concat());
    assert!(service(&world, "added").awaits_release());
}

#[test]
fn a_follower_whose_tasks_did_not_change_is_not_reverted() {
    let mut world = updating(false, OnUpdateFailure::Pause);
    pass_time(&mut world);
    let mut services = stack(3, false, OnUpdateFailure::Pause).split_off(2);
    services.push(ServiceSpec { priority: 60, ..version("worker", 2) });
    put(&mut world, services);
    decide(&mut world, "web", RolloutDecision::Revert);
    assert_followers_have(&world, 2);
}

#[test]
fn a_service_does_not_wait_for_a_restart_a_removed_service_or_a_cycle() {
    let mut world = updating(false, OnUpdateFailure::Pause);
    pass_time(&mut world);
    command(&mut world, Command::RestartService { service: name("web") });
    put(&mut world, vec![version("worker", 3)]);
    assert!(!service(&world, "worker").awaits_release());

    pass_time(&mut world);
    let mut cycle = stack(4, false, OnUpdateFailure::Pause);
    cycle[2].placement.after = vec![name("worker")];
    put(&mut world, cycle);
    assert!(!service(&world, "worker").awaits_release() && !service(&world, "web").awaits_release());

    let mut world = updating(false, OnUpdateFailure::Pause);
    fail_trial(&mut world);
    command(&mut world, Command::RemoveService { service: name("web") });
    assert!(!service(&world, "worker").awaits_release() && !service(&world, "worker").is_paused());
}

#[test]
fn the_replacement_of_a_worker_runs_before_the_old_one_stops_unless_they_cannot_share_the_only_host() {
    for (nodes, stop_seconds, mode, overlaps) in [
        (2, 30, Mode::Replicated { count: 1 }, true),
        (1, 600, Mode::Replicated { count: 1 }, true),
        (1, 30, Mode::Replicated { count: 1 }, false),
        (2, 600, Mode::Exclusive, false),
    ] {
        let worker = |number| ServiceSpec {
            stop_timeout: Duration::from_secs(stop_seconds),
            placement: version("worker", number).placement,
            ..ServiceSpec::with_defaults(name("worker"), mode, version("worker", number).tasks)
        };
        let mut world = World::new(nodes, 1);
        put(&mut world, vec![spec("web", Mode::Exclusive), worker(1)]);
        world.put(worker(2)).reply.unwrap();

        let mut always_runs = true;
        for _ in 0..30 {
            world.schedule();
            always_runs &= world.state.is_running(&name("worker"));
            scheduler::reports(&world.state).into_iter().for_each(|report| drop(world.must(report)));
            world.wait(Duration::from_secs(1));
        }
        assert_eq!(always_runs, overlaps, "{nodes} nodes, {stop_seconds} s, {mode:?}");
        assert_eq!(placed(&world, "worker"), [2]);
        assert_eq!(world.state.slots_of(&name("worker")).flat_map(|(_, slot)| &slot.placements).count(), 1);
    }
}

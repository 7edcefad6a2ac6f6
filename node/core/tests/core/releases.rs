//! Release commands: `web` has one, and `worker` names `web` in `placement.after`.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_core::command::{Command, RolloutDecision, StopCause, Stopped};
use muster_core::id::Revision;
use muster_core::plan::ActionKind;
use muster_core::scheduler;
use muster_core::spec::{
    ContainerSpec, Driver, FileSpec, HostPath, Mode, OnUpdateFailure, ServiceSpec, validate,
};
use muster_core::state::image::ImageCommand;
use muster_core::state::job::{JobCommand, RunOutcome, RunResult};
use muster_core::state::restore::RestoreCommand;
use muster_core::state::service::Service;
use muster_core::state::slot::Placement;

#[path = "releases/followers.rs"]
mod followers;

use super::reboots::{gets_turn, obstacle};
use super::world::{GUARD, World, name, slot, spec};

const JOB: &str = "muster-release-web";

fn version(service: &str, number: u32) -> ServiceSpec {
    let mut spec = spec(service, Mode::Replicated { count: 2 });
    spec.tasks[0].driver.as_exec_mut().unwrap().env.insert("VERSION".to_owned(), number.to_string());
    spec.update.min_healthy = Duration::ZERO;
    if service == "web" {
        spec.tasks[0].release = Some(vec!["/bin/migrate".to_owned()]);
    } else {
        spec.placement.after = vec![name("web")];
    }
    spec
}

fn number(spec: &ServiceSpec) -> u32 {
    spec.tasks[0].driver.as_exec().unwrap().env["VERSION"].parse().unwrap()
}

/// Schedules and simulates the hosts' reports, except the end of a release command.
fn settle(world: &mut World) {
    loop {
        world.schedule();
        let mut reports = scheduler::reports(&world.state);
        reports.retain(|it| !matches!(it, Command::Stopped(Stopped { why: StopCause::Finished(_), .. })));
        if reports.is_empty() && world.state.has_expired_wait(world.now) {
            reports.push(Command::KeepServices { services: Vec::new() });
        }
        if reports.is_empty() {
            return;
        }
        reports.into_iter().for_each(|report| drop(world.must(report)));
    }
}

fn command(world: &mut World, command: Command) {
    world.must(command);
    settle(world);
}

fn put(world: &mut World, services: Vec<ServiceSpec>) {
    command(world, Command::PutServices { services, if_revision: None });
}

fn deploy(world: &mut World, number: u32) {
    put(world, vec![version("worker", number), version("web", number)]);
}

fn decide(world: &mut World, service: &str, decision: RolloutDecision) {
    command(world, Command::DecideRollout { service: name(service), decision });
}

fn attempt(world: &World) -> Option<Placement> {
    world.state.slots.get(&slot(JOB, 0))?.current().cloned()
}

fn finish(world: &mut World, outcome: RunOutcome) {
    let Placement { node, session, generation, .. } = attempt(world).unwrap();
    let (slot, why) = (slot(JOB, 0), StopCause::Finished(RunResult::new(outcome, "")));
    command(
        world,
        Command::Stopped(Stopped { slot, node, session, generation, guard_boot: Some(GUARD), why }),
    );
}

fn service<'a>(world: &'a World, service: &str) -> &'a Service {
    &world.state.services[&name(service)]
}

/// The versions of the placements of a service.
fn placed(world: &World, of: &str) -> Vec<u32> {
    let name = name(of);
    let all = world.state.slots_of(&name).flat_map(|(_, slot)| &slot.placements);
    let versions: BTreeSet<u32> = all.map(|p| number(service(world, of).declaration_of(p))).collect();
    versions.into_iter().collect()
}

#[track_caller]
fn assert_both_run(world: &World, number: u32) {
    assert_eq!([placed(world, "web"), placed(world, "worker")], [[number], [number]]);
}

fn runs(world: &World) -> usize {
    world.state.job(&name(JOB)).unwrap().runs().count()
}

/// Version 1 runs on four nodes.
fn released() -> World {
    let mut world = World::new(4, 1);
    deploy(&mut world, 1);
    finish(&mut world, RunOutcome::Succeeded);
    assert_both_run(&world, 1);
    world
}

#[test]
fn the_first_version_starts_after_its_dependency_and_its_command() {
    let mut world = World::new(2, 1);
    let mut web = version("web", 1);
    web.placement.after = vec![name("db")];
    put(&mut world, vec![web]);
    assert_eq!(attempt(&world), None);
    put(&mut world, vec![spec("db", Mode::Exclusive)]);
    let assign = ActionKind::Assign(world.target(attempt(&world).unwrap().node));
    world.must(Command::ApplyPlan(world.step(&slot("web", 0), &assign)));
    assert!(placed(&world, "web").is_empty());
    finish(&mut world, RunOutcome::Succeeded);
    assert_eq!(placed(&world, "web"), [1]);
}

#[test]
fn only_a_new_version_runs_the_command() {
    let mut world = released();
    deploy(&mut world, 2);
    assert_both_run(&world, 1);
    finish(&mut world, RunOutcome::Succeeded);
    assert_both_run(&world, 2);

    deploy(&mut world, 2);
    put(&mut world, vec![ServiceSpec { priority: 60, ..version("web", 2) }, version("worker", 3)]);
    command(&mut world, Command::RestartService { service: name("web") });
    command(&mut world, Command::ScaleService { service: name("web"), count: 3 });
    for wanted in [false, true] {
        command(&mut world, Command::SetServiceWanted { service: name("web"), wanted });
    }
    world.close(world.state.slots[&slot("web", 0)].placements[0].session.unwrap());
    world.wait(Duration::from_secs(10));
    for _ in 0..2 {
        command(&mut world, Command::RollbackService { service: name("web") });
    }
    assert_eq!((number(&service(&world, "web").spec), runs(&world)), (1, 2));
    assert!(placed(&world, "web").contains(&1) && placed(&world, "worker") == [3]);
}

#[test]
fn the_old_version_is_placed_until_a_failed_or_lost_command_has_been_repeated() {
    for is_lost in [false, true] {
        let mut world = released();
        deploy(&mut world, 2);
        if is_lost {
            world.close(attempt(&world).unwrap().session.unwrap());
        } else {
            finish(&mut world, RunOutcome::Failed);
        }
        world.wait(Duration::from_secs(30));
        deploy(&mut world, 2);
        command(&mut world, Command::RestartService { service: name("web") });
        command(&mut world, Command::ScaleService { service: name("web"), count: 3 });
        decide(&mut world, "worker", RolloutDecision::Resume);
        assert!(world.state.slots[&slot("web", 2)].current().is_some());
        assert!(service(&world, "web").is_paused() && service(&world, "worker").is_paused());
        assert_both_run(&world, 1);
        assert_eq!(runs(&world), 2);

        decide(&mut world, "web", RolloutDecision::Resume);
        assert_both_run(&world, 1);
        finish(&mut world, RunOutcome::Succeeded);
        assert!(placed(&world, "web").contains(&2) && placed(&world, "worker").contains(&2));
    }
}

#[test]
fn a_newer_version_waits_for_the_running_command_and_has_its_own_run() {
    let mut world = released();
    deploy(&mut world, 2);
    let first = attempt(&world);
    deploy(&mut world, 3);
    deploy(&mut world, 4);
    assert_eq!((attempt(&world), placed(&world, JOB)), (first, vec![2]));
    finish(&mut world, RunOutcome::Succeeded);
    assert_both_run(&world, 1);
    assert_eq!(placed(&world, JOB), [4]);
    finish(&mut world, RunOutcome::Succeeded);
    assert_both_run(&world, 4);
    assert_eq!(runs(&world), 3);
}

#[test]
fn no_rollback_starts_a_version_whose_command_has_not_succeeded() {
    let ways = [
        Command::RollbackService { service: name("web") },
        Command::DecideRollout { service: name("web"), decision: RolloutDecision::Revert },
        Command::PutServices { services: vec![version("web", 1)], if_revision: None },
    ];
    for way in ways {
        let mut world = released();
        let before = world.state.slots.clone();
        for number in [2, 3] {
            deploy(&mut world, number);
            finish(&mut world, RunOutcome::Failed);
        }
        let is_revert = matches!(way, Command::DecideRollout { .. });
        command(&mut world, way);
        assert_eq!((&world.state.slots, runs(&world)), (&before, 3));
        assert!(service(&world, "web").former.iter().all(|former| number(&former.spec) == 1));
        assert!(!service(&world, "web").is_paused());
        assert_eq!(service(&world, "worker").is_paused(), !is_revert, "a revert includes the worker");
        decide(&mut world, "worker", RolloutDecision::Resume);
        assert_eq!(placed(&world, "worker"), [if is_revert { 1 } else { 3 }]);
    }
}

#[test]
fn a_failure_reverts_on_request_and_a_repetition_approves_no_canary() {
    let mut world = released();
    let mut services = vec![version("worker", 2), version("web", 2)];
    services.iter_mut().for_each(|spec| spec.update.on_failure = OnUpdateFailure::Revert);
    put(&mut world, services);
    finish(&mut world, RunOutcome::Failed);
    assert_eq!(["web", "worker"].map(|it| number(&service(&world, it).spec)), [1, 1]);

    let mut web = version("web", 3);
    web.update.canary = 1;
    put(&mut world, vec![web]);
    finish(&mut world, RunOutcome::Failed);
    decide(&mut world, "web", RolloutDecision::Resume);
    finish(&mut world, RunOutcome::Succeeded);
    assert_eq!(placed(&world, "web"), [1, 3]);
}

#[test]
fn a_stopped_service_runs_its_command_when_it_is_started() {
    let mut world = released();
    command(&mut world, Command::SetServiceWanted { service: name("web"), wanted: false });
    put(&mut world, vec![version("web", 2)]);
    assert_eq!(runs(&world), 1);
    command(&mut world, Command::SetServiceWanted { service: name("web"), wanted: true });
    assert!(placed(&world, "web").is_empty());
    finish(&mut world, RunOutcome::Succeeded);
    assert_eq!(placed(&world, "web"), [2]);
}

#[test]
fn the_job_belongs_to_its_service() {
    let mut world = released();
    assert!(world.apply(Command::Job { service: name(JOB), command: JobCommand::Run }).reply.is_err());
    assert!(world.apply(Command::RemoveService { service: name(JOB) }).reply.is_err());
    assert!(world.put(spec(JOB, Mode::Exclusive)).reply.is_err());
    deploy(&mut world, 2);
    command(&mut world, Command::RemoveService { service: name("web") });
    assert_eq!(world.state.services.keys().collect::<Vec<_>>(), [&name("worker")]);
    assert!(world.put(version("web", 1).release_job().unwrap()).reply.is_err());
    put(&mut world, vec![spec(JOB, Mode::Exclusive)]);
    assert!(world.put(version("web", 1)).reply.is_err());
}

#[test]
fn a_recovery_does_not_repeat_an_unfinished_command() {
    let mut world = released();
    deploy(&mut world, 2);
    let inputs = super::restore::inputs("n1", 2_000_000_000);
    let mut world = World { now: inputs.now, state: world.state.recovered(inputs).unwrap().0 };
    let restore = std::sync::Arc::make_mut(world.state.restore.as_mut().unwrap());
    restore.hosts.retain(|name, _| name.as_str() == "n1");
    world.must(Command::Restore(RestoreCommand::Finish { waited: false }));
    assert!(service(&world, "web").is_paused());
    assert_eq!((runs(&world), number(service(&world, "web").next_version().spec)), (2, 1));
}

#[test]
fn a_container_runs_the_pinned_image_without_its_ports() {
    let mut world = World::new(1, 1);
    let mut web = version("web", 1);
    let ports = vec!["8080:80".parse().unwrap()];
    let container = ContainerSpec { image: "app:1".to_owned(), ports, ..ContainerSpec::default() };
    web.tasks[0].driver = Driver::Container(Box::new(container));
    put(&mut world, vec![web]);
    for (tag, digit) in [("app:1", "1"), ("app:2", "2")] {
        let set = ImageCommand::Set { image: tag.to_owned(), task: None, is_scoped: true };
        command(&mut world, Command::Image { service: name("web"), command: set });
        assert_eq!(attempt(&world), None);
        let digest = format!("sha256:{}", digit.repeat(64));
        let (session, node) = world.state.sessions.values().map(|it| (it.id, it.node)).next().unwrap();
        let missing = [HostPath::Image(format!("{tag} {digest}"))].into();
        let looked: Revision = world.state.revision;
        world.wait(Duration::from_secs(10));
        command(&mut world, Command::NotePaths { node, session, missing, looked });
        let job = service(&world, JOB).version_of(&attempt(&world).unwrap()).resolved();
        let container = job.containers().next().unwrap();
        assert_eq!((&container.image, container.ports.len()), (&format!("app@{digest}"), 0));
        assert_eq!(container.command, ["/bin/migrate"]);
        finish(&mut world, RunOutcome::Succeeded);
    }
}

#[test]
fn a_command_that_would_disturb_the_instances_is_refused() {
    let edits: [fn(&mut ServiceSpec); 3] = [
        |spec| spec.tasks[0].release = Some(Vec::new()),
        |spec| spec.tasks[0].files = vec![FileSpec { path: "/etc/app".to_owned(), ..FileSpec::default() }],
        |spec| {
            spec.tasks.push(spec.tasks[0].clone());
            spec.tasks[1].name = muster_core::id::TaskName::new("second").unwrap();
        },
    ];
    for edit in edits {
        let mut web = version("web", 1);
        edit(&mut web);
        assert_eq!(validate::check(&web).unwrap_err().path, "task.server.release");
    }
}

#[test]
fn a_corrected_placement_reaches_a_run_that_has_no_node() {
    let mut world = released();
    let mut mistyped = version("web", 2);
    mistyped.placement.after = vec![name("bd")];
    put(&mut world, vec![mistyped]);
    assert_eq!(attempt(&world), None);
    put(&mut world, vec![version("web", 2)]);
    finish(&mut world, RunOutcome::Succeeded);
    assert_eq!(placed(&world, "web"), [2]);
}

#[test]
fn a_service_that_is_vacant_at_the_release_starts_its_previous_version_meanwhile() {
    let mut world = released();
    for wanted in [false, true] {
        world.must(Command::SetServiceWanted { service: name("web"), wanted });
        if !wanted {
            settle(&mut world);
        }
    }
    put(&mut world, vec![version("web", 2)]);
    assert_eq!(placed(&world, "web"), [1]);
    finish(&mut world, RunOutcome::Failed);
    assert_eq!(placed(&world, "web"), [1]);
}

#[test]
fn a_pinned_service_has_no_release_command() {
    let error = validate::check(&ServiceSpec { pinned: true, ..version("web", 1) }).unwrap_err();
    assert!(error.to_string().contains("without the data of a pinned service"), "{error}");
}

#[test]
fn the_command_has_a_time_limit_of_an_hour_unless_the_file_sets_one() {
    let mut world = released();
    let timeout = |world: &World| service(world, JOB).spec.job.as_ref().unwrap().timeout.unwrap().as_secs();
    assert_eq!((timeout(&world), service(&world, "web").spec.update.release_timeout), (3600, None));

    let mut web = version("web", 2);
    web.update.release_timeout = Some(Duration::from_secs(5));
    put(&mut world, vec![web.clone()]);
    assert_eq!(timeout(&world), 5);

    web.tasks[0].release = None;
    assert_eq!(validate::check(&web).unwrap_err().path, "update.release_timeout");
}

/// Lets the leader end the waits that have expired.
fn tick(world: &mut World, seconds: u64) {
    world.wait(Duration::from_secs(seconds));
    if world.state.has_expired_wait(world.now) {
        command(world, Command::KeepServices { services: Vec::new() });
    }
    assert!(!world.state.has_expired_wait(world.now), "the leader would propose for ever");
}

#[test]
fn only_a_lost_run_delays_the_next_one() {
    let mut world = released();
    deploy(&mut world, 2);
    finish(&mut world, RunOutcome::Failed);
    deploy(&mut world, 3);
    let session = attempt(&world).expect("a failed run has ended its statements").session.unwrap();

    world.close(session);
    deploy(&mut world, 4);
    tick(&mut world, 29);
    assert_eq!(attempt(&world), None);
    tick(&mut world, 1);
    assert!(attempt(&world).is_some());
}

#[test]
fn every_host_waits_with_its_reboot_for_a_running_command_but_not_for_ever() {
    let mut world = released();
    deploy(&mut world, 2);
    let host = attempt(&world).unwrap().node;
    for node in world.state.nodes.keys() {
        assert_eq!(obstacle(&world, *node).as_deref(), Some("the release command of web is running"));
    }

    let mut finished = world.clone();
    finish(&mut finished, RunOutcome::Succeeded);
    assert!(gets_turn(&mut finished, host));

    assert!(!gets_turn(&mut world, host));
    world.wait(muster_core::state::reboot::REPAIR_WAIT);
    assert!(gets_turn(&mut world, host));
}

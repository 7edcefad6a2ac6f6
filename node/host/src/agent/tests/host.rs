//! Tests of tasks' requirements on their host.

use muster_core::spec::Mount;
use muster_core::spec::mount::Device;

use super::*;
use crate::driver::DriverError;

#[tokio::test]
async fn task_waits_for_its_file_system_and_reports_it() {
    let (world, _agent) = World::with_session().await;
    let mut spec = service("db", Mode::Exclusive, &["server"]);
    let mount = HostPath::Mounted("/srv".to_owned());
    spec.tasks[0].needs = [mount.clone(), HostPath::Exists("/etc".to_owned())].into();
    world.guard.set_missing(std::slice::from_ref(&mount));
    world.cluster.declare(spec);
    world.cluster.place(&slot("db"));
    let missing = || world.cluster.state().session_of(NODE).unwrap().missing.clone();
    until("the lack to be noted", || missing() == [mount.clone()].into()).await;
    let waits = || {
        let message = world.cluster.placement(&slot("db")).and_then(|p| p.observed.message);
        message.is_some_and(|m| m == "task server is waiting for its host: it has nothing mounted at /srv")
    };
    until("the instance to say so", waits).await;
    assert_eq!(world.guard.starts("server"), 0);
    world.guard.set_missing(&[]);
    world.until_state(&slot("db"), InstanceState::Running).await;
    until("the end of the lack to be noted", || missing().is_empty()).await;
    let placement = world.cluster.placement(&slot("db")).unwrap();
    assert_eq!((placement.observed.restarts, world.cluster.failure(&slot("db"))), (0, None));
}

#[tokio::test(start_paused = true)]
async fn a_check_that_times_out_is_retried_slowly_and_costs_no_failover_target_at_first() {
    let (world, agent) = World::with_session().await;
    let path = HostPath::Mounted("/srv".to_owned());
    let mut spec = service("db", Mode::Exclusive, &["server"]);
    spec.tasks[0].needs = [path.clone()].into();
    world.cluster.declare(spec);
    let session = || world.cluster.state().session_of(NODE).unwrap().clone();
    let pass = |seconds| tokio::time::sleep(Duration::from_secs(seconds));
    until("the first check", || session().looked.0 > 0).await;

    world.guard.set_strange(&path, None);
    let before = world.guard.looks();
    pass(35).await;
    assert_eq!(session().missing, [].into());
    assert_eq!(agent.unresponsive_paths(), ["/srv".to_owned()].into());
    assert!(world.guard.looks() - before <= 8, "at most one check every five seconds");
    pass(20).await;
    assert_eq!(session().missing, [path.timed_out()].into());

    // The host responds again, but more slowly than the first limit allows.
    world.guard.set_strange(&path, Some(ExitHow::Code(0)));
    world.guard.set_look_time(Duration::from_secs(8));
    world.cluster.place(&slot("db"));
    pass(90).await;
    assert_eq!((session().missing, agent.unresponsive_paths()), Default::default());
    assert_eq!(world.guard.starts("server"), 1);
}

#[tokio::test(start_paused = true)]
async fn a_file_system_that_does_not_answer_is_the_only_one_that_is_reported() {
    let (world, _agent) = World::with_session().await;
    let [there, hangs] = ["/etc", "/srv"].map(|path| HostPath::Mounted(path.to_owned()));
    let mut spec = service("db", Mode::Exclusive, &["server"]);
    spec.tasks[0].needs = [there.clone(), hangs.clone()].into();
    world.guard.set_strange(&hangs, None);
    world.cluster.declare(spec);
    world.cluster.place(&slot("db"));
    let missing = || world.cluster.state().session_of(NODE).unwrap().missing.clone();
    tokio::time::sleep(Duration::from_secs(50)).await;
    assert_eq!((missing(), world.guard.starts("server")), ([hangs.timed_out()].into(), 0));
    let message = world.cluster.placement(&slot("db")).and_then(|p| p.observed.message).unwrap();
    assert!(message.ends_with("the check of /srv timed out"), "{message}");

    // An invalid probe result says nothing about the host.
    world.guard.set_strange(&there, Some(ExitHow::Code(127)));
    let waits = || {
        let message = world.cluster.placement(&slot("db")).and_then(|p| p.observed.message);
        message.is_some_and(|m| m.ends_with("the guard's response does not match the request"))
    };
    until("the instance to say so", waits).await;
    assert_eq!(missing(), [hangs.timed_out()].into());
}

#[tokio::test(start_paused = true)]
async fn satisfied_paths_are_reported_once_and_probed_every_five_seconds() {
    for (look_seconds, looks) in [(0, 3), (4, 2)] {
        let world = World::new();
        world.guard.set_look_time(Duration::from_secs(look_seconds));
        let agent = world.start_agent_with(world.guard.in_memory());
        until("a valid session", || agent.valid_session().is_some()).await;
        let mut spec = service("db", Mode::Exclusive, &["server"]);
        spec.tasks[0].needs = [HostPath::Exists("/etc".to_owned())].into();
        world.cluster.declare(spec);
        tokio::time::sleep(Duration::from_secs(12)).await;
        let reports = world.cluster.count(|command| matches!(command, Command::NotePaths { .. }));
        assert_eq!((world.guard.looks(), reports), (looks, 1));
    }
}

#[tokio::test]
async fn task_runs_in_the_mount_namespace_of_its_holder() {
    let (world, _agent) = World::with_session().await;
    let mut spec = service("db", Mode::Exclusive, &["server"]);
    let [device, path, kind, options] = ["tmpfs", "/db", "tmpfs", ""].map(str::to_owned);
    spec.tasks[0].mounts = vec![Mount { device: Device::new(device), path, kind, options, is_local: false }];
    world.guard.set_check(ExitHow::Code(0));
    world.run(spec).await;
    let started = world.guard.started();
    let started: Vec<_> = started.iter().map(|start| (&*start.spec.argv[0], start.spec.among_held)).collect();
    assert_eq!(started, [("/nonexistent", false), ("/bin/server", true)]);
}

#[tokio::test]
async fn an_engine_that_hangs_makes_no_container_unhealthy() {
    let (world, agent) = World::with_session().await;
    let logs = Logs { data_dir: PathBuf::new(), journal: false };
    let driver = UnderGuard::new(agent.guard.clone(), logs, world.safe.clone(), PathBuf::new());
    let id = TaskId { slot: slot("db"), task: TaskName::new("server").unwrap() };
    let check = |verb: &str| driver.check(id.clone(), vec!["muster".into(), verb.into()], PATIENCE);
    assert_eq!(check("in-container").await, Err(DriverError::Unknown(GuardError::TimedOut)));
    assert_eq!(check("other").await, Ok(None));
}

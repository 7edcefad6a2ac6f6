//! Tests of the agent while its guard has suspended the tasks. They run on a paused clock.

use muster_core::state::pause::LeaseCommand;

use super::*;

async fn pass(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

/// A host that runs the exclusive service `db`, whose first failed check restarts it.
async fn running() -> (World, AgentHandle) {
    let world = World::new();
    let agent = world.start_agent_with(world.guard.in_memory());
    until("a valid session", || agent.valid_session().is_some()).await;
    let health = HealthSpec {
        check: Check::Exec(vec!["/bin/check".to_owned()]),
        interval: Duration::from_secs(1),
        timeout: Duration::from_secs(1),
        failures: 1,
        start_timeout: None,
        restart_after: None,
    };
    world.guard.set_check(ExitHow::Code(0));
    world.run(with_health(service("db", Mode::Exclusive, &["server"]), health)).await;
    (world, agent)
}

async fn suspend(world: &World, agent: &AgentHandle) {
    world.guard.suspend();
    until("the suspension", || agent.guard_view().is_suspended()).await;
}

fn assert_runs_without_failure(world: &World, starts: usize) {
    let observed = world.cluster.placement(&slot("db")).unwrap().observed;
    assert_eq!((observed.state, observed.restarts), (InstanceState::Running, 0));
    assert_eq!((world.guard.starts("server"), world.guard.stops().len()), (starts, 0));
    assert_eq!(world.cluster.failure(&slot("db")), None);
}

fn is_note(command: &Command) -> bool {
    matches!(command, Command::Lease(LeaseCommand::NoteSuspension { .. }))
}

#[tokio::test(start_paused = true)]
async fn only_tasks_that_are_bound_to_the_lease_may_be_suspended() {
    let (world, _agent) = running().await;
    world.run(service("web", Mode::Replicated { count: 1 }, &["nginx"])).await;
    let settings: Vec<_> =
        world.guard.started().iter().map(|it| (it.spec.suspend_ms, it.spec.withdraws)).collect();
    assert_eq!(settings, [(60_000, false), (0, false)]);
}

#[tokio::test(start_paused = true)]
async fn a_suspended_instance_is_left_alone_even_by_a_new_agent() {
    for is_agent_replaced in [false, true] {
        let (world, mut agent) = running().await;
        suspend(&world, &agent).await;
        world.guard.set_check(ExitHow::Code(1));
        let checks = world.guard.checks();
        if is_agent_replaced {
            agent.stop().await;
            agent = world.start_agent_with(world.guard.in_memory());
        }
        pass(50).await;
        assert!(agent.local_instances()[0].is_suspended);
        assert_eq!(world.guard.checks(), checks);
        assert_runs_without_failure(&world, 1);
        world.guard.set_check(ExitHow::Code(0));
        world.guard.resume(50_000);
        pass(5).await;
        assert!(!agent.local_instances()[0].is_suspended && world.guard.checks() > checks);
        assert_runs_without_failure(&world, 1);
        assert_eq!(world.cluster.count(is_note), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_lapsed_task_restarts_in_place_whenever_its_exit_arrives() {
    let (world, agent) = running().await;
    suspend(&world, &agent).await;
    world.guard.kill_lapsed(&slot("db"), "server");
    pass(5).await;
    assert_eq!(world.guard.starts("server"), 1);
    world.guard.resume(5000);
    pass(5).await;
    assert_runs_without_failure(&world, 2);
    world.guard.suspend();
    world.guard.resume(1);
    world.guard.kill_lapsed(&slot("db"), "server");
    pass(5).await;
    assert_runs_without_failure(&world, 3);
}

#[tokio::test(start_paused = true)]
async fn a_suspended_session_that_the_cluster_has_closed_is_given_up() {
    let (world, agent) = running().await;
    let old = agent.valid_session();
    suspend(&world, &agent).await;
    world.cluster.close_session();
    until("a new session", || agent.valid_session() > old).await;
    assert!(!world.guard.is_running(&slot("db"), "server"));
    assert_eq!((world.cluster.failure(&slot("db")), world.cluster.count(is_note)), (None, 0));
}

#[tokio::test(start_paused = true)]
async fn the_shortest_suspension_is_reported_once_when_there_is_a_leader() {
    let (world, _agent) = running().await;
    world.cluster.set_reachable(false);
    world.guard.suspend();
    world.guard.resume(3);
    pass(5).await;
    world.cluster.set_reachable(true);
    pass(5).await;
    let state = world.cluster.state();
    let duration_ms = state.session_of(NODE).unwrap().last_suspension.as_ref().map(|it| it.duration_ms);
    assert_eq!((duration_ms, world.cluster.count(is_note)), (Some(3), 1));
    assert_runs_without_failure(&world, 1);
}

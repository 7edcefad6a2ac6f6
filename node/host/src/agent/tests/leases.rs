//! Tests of how sessions and leases control the start and stop of tasks.

use super::*;

#[tokio::test]
async fn a_session_is_opened_and_held() {
    let (world, agent) = World::with_session().await;
    let session = world.cluster.state().session_of(NODE).unwrap().clone();
    assert_eq!(world.guard.session(), Some(session.id));
    assert_eq!(session.key.0, [0xab; 32]);
    let status = agent.status().await;
    assert_eq!(status.guard.program, "fake");
    assert_eq!(status.lease.unwrap().session, Some(session.id));
    assert_eq!(world.cluster.count(|c| matches!(c, Command::OpenSession(_))), 1);
}

#[tokio::test]
async fn a_new_guard_gets_a_new_session_once_the_old_one_is_closed() {
    let (world, agent) = World::with_session().await;
    world.run(service("db", Mode::Exclusive, &["server"])).await;
    let old = world.guard.session();
    world.guard.restart();
    until("the new guard", || agent.guard_view().boot == Some(muster_core::id::BootId(2))).await;
    assert_eq!(world.guard.session(), None, "the old session is still open in the cluster");
    assert_eq!(world.guard.starts("server"), 1, "nothing exclusive starts without a lease");
    world.cluster.close_session();
    until("a new session", || agent.valid_session() > old).await;
    world.cluster.place(&slot("db"));
    world.until_state(&slot("db"), InstanceState::Running).await;
    assert_eq!(world.guard.starts("server"), 2);
}

#[tokio::test]
async fn the_end_of_a_lease_is_no_failure_and_leads_to_a_new_session() {
    let (world, agent) = World::with_session().await;
    world.run(service("db", Mode::Exclusive, &["server"])).await;
    world.run(service("web", Mode::Replicated { count: 1 }, &["nginx"])).await;
    let old = world.guard.session();
    world.guard.lapse();
    world.cluster.close_session();
    until("a new session", || agent.valid_session() > old).await;
    assert_eq!(world.cluster.failure(&slot("db")), None);
    world.cluster.place(&slot("db"));
    world.until_state(&slot("db"), InstanceState::Running).await;
    world.until_state(&slot("web"), InstanceState::Running).await;
    assert_eq!(world.guard.starts("nginx"), 1, "what is not exclusive ran on and was bound anew");
}

#[tokio::test]
async fn replicated_task_is_restarted_without_a_leader() {
    let (world, _agent) = World::with_session().await;
    world.run(service("web", Mode::Replicated { count: 1 }, &["nginx"])).await;
    world.cluster.set_reachable(false);
    world.guard.lapse();
    world.guard.exit(&slot("web"), "nginx", ExitHow::Code(1));
    until("a second start", || world.guard.starts("nginx") == 2).await;
}

#[tokio::test]
async fn task_that_stops_on_quorum_loss_needs_a_lease_to_start() {
    let (world, _agent) = World::with_session().await;
    let mut spec = service("web", Mode::Replicated { count: 1 }, &["nginx"]);
    spec.on_quorum_loss = OnQuorumLoss::Stop;
    world.run(spec).await;
    let start = &world.guard.started()[0];
    assert_eq!((start.binding, start.stop_on_quorum_loss), (Binding::Free, true));
}

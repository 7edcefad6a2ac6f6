//! Plans and decisions of rollouts, drains and moves.

use muster_core::command::Command;
use muster_core::id::NodeId;
use muster_core::plan::Plan;
use muster_proto::v1;
use muster_proto::v1::act_on_service_request::Act;

use crate::solo::{Solo, exec_service, meta};

#[tokio::test]
async fn rollouts_are_listed_resumed_and_reverted() {
    let solo = Solo::start().await;
    let mut api = solo.cluster();
    let apply = |umask| {
        let mut db = exec_service("db", &[]);
        let Some(v1::task_spec::Driver::Exec(exec)) = &mut db.tasks[0].driver else { panic!("it is exec") };
        exec.umask = umask;
        v1::ApplyRequest { services: vec![db], ..Default::default() }
    };
    let act = |act| v1::ActOnServiceRequest {
        request: None,
        service: "db".into(),
        act: Some(act),
        conditions: None,
        replace_data: false,
    };
    let decide = |decision: v1::RolloutDecision| act(Act::Rollout(decision.into()));
    api.apply(apply(None)).await.unwrap();
    api.apply(apply(Some(0o27))).await.unwrap();
    let list = v1::ListServicesRequest { with_kept: true, ..Default::default() };
    let listed = api.list_services(list).await.unwrap().into_inner().services;
    let former: Vec<&str> =
        listed[0].kept.iter().flat_map(|kept| &kept.spec).map(|s| s.name.as_str()).collect();
    assert_eq!((former, listed[0].former), (vec!["db"], 1));
    let resumed = api.act_on_service(decide(v1::RolloutDecision::Resume)).await.unwrap().into_inner();
    assert_eq!(
        (resumed.changed, resumed.message.as_str()),
        (false, "service db has no rollout waiting for a decision")
    );
    let reverted = api.act_on_service(decide(v1::RolloutDecision::Revert)).await.unwrap().into_inner();
    assert!(reverted.changed, "{reverted:?}");
    assert!(
        !api.apply(v1::ApplyRequest { dry_run: true, ..apply(None) })
            .await
            .unwrap()
            .into_inner()
            .plan
            .unwrap()
            .changes
    );
    solo.stop().await;
}

#[tokio::test]
async fn drain_and_move_return_their_plan_and_a_dry_run_changes_nothing() {
    let solo = Solo::start().await;
    let mut api = solo.cluster();
    api.apply(v1::ApplyRequest { services: vec![exec_service("db", &[])], ..Default::default() })
        .await
        .unwrap();
    let to = |to: &str, failover| v1::MoveRequest {
        service: "db".into(),
        to: to.into(),
        failover,
        ..Default::default()
    };
    let nothing = api.r#move(to("", false)).await.unwrap_err();
    assert_eq!(meta(&nothing, "muster-code"), "MU1005");
    let session = solo.open_session().await;
    solo.place("db", session).await;
    let stays = api.r#move(to("n1", false)).await.unwrap().into_inner();
    assert_eq!((stays.changed, stays.message.as_str()), (false, "instance db/0 is already on n1"));
    assert_eq!(stays.revision, solo.revision());
    let nowhere = api.r#move(to("", false)).await.unwrap_err();
    assert_eq!(meta(&nowhere, "muster-code"), "MU2015");

    let is_drained = || solo.handles.published.state.borrow().nodes[&NodeId(1)].drain.is_some();
    for dry_run in [true, false] {
        let before = solo.revision();
        let drain = v1::DrainRequest { node: "n1".into(), dry_run, ..Default::default() };
        let reply = api.drain(drain).await.unwrap().into_inner();
        assert_eq!((is_drained(), reply.revision > before), (!dry_run, !dry_run), "{reply:?}");
    }
    let again = api.drain(v1::DrainRequest { node: "n1".into(), ..Default::default() }).await.unwrap();
    assert!(!again.into_inner().changes);
    // Its host is lost, and the service with it. Moving it is a failover, which must be requested explicitly.
    solo.write(Command::Fenced { session, plan: Plan::default(), last_heartbeat: None }).await;
    for (failover, code) in [(false, "MU2013"), (true, "MU2015")] {
        assert_eq!(meta(&api.r#move(to("", failover)).await.unwrap_err(), "muster-code"), code);
    }
    let even = api.rebalance(v1::RebalanceRequest::default()).await.unwrap().into_inner();
    assert_eq!(even.summary, "nothing to move: the cluster is balanced");
    let leads = v1::HandOverRequest { to: "n1".into() };
    let leads = api.transfer_leader(leads).await.unwrap().into_inner();
    assert_eq!((leads.message.as_str(), leads.revision), ("n1 is already the leader", solo.revision()));
    let alone = api.transfer_leader(v1::HandOverRequest::default()).await.unwrap_err();
    assert_eq!(meta(&alone, "muster-code"), "MU2008");
    solo.stop().await;
}

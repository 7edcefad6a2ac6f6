//! Promotable services: status, problems, metrics, HTTP routes and the operator's requests.

#[path = "promotion/database.rs"]
mod database;
#[path = "promotion/plans.rs"]
mod plans;

use muster_core::command::{Command, UserRole};
use muster_core::probe::{Outcome, Probe, kind};
use muster_core::problem::HostReport;
use muster_core::promotion::Activity;
use muster_proto::v1;
use muster_proto::v1::act_on_service_request::Act;
use muster_proto::v1::cluster_client::ClusterClient;

use self::database::{Database, OFFSET};
use crate::solo::{found, meta};

fn switchover(to: &str) -> Act {
    Act::Switchover(v1::SwitchoverAct { to: to.into(), force: false })
}

fn promote(node: &str, accept_loss: bool) -> Act {
    Act::Promote(v1::PromoteAct { node: node.into(), accept_loss })
}

fn reinit(node: &str) -> Act {
    Act::Reinit(v1::ReinitAct { node: node.into() })
}

#[track_caller]
fn assert_refused(result: Result<v1::ActReply, tonic::Status>, cause: &str) {
    let refusal = result.unwrap_err();
    assert_eq!(
        (meta(&refusal, "muster-code"), meta(&refusal, "muster-exit")),
        ("MU1078".into(), "107".into())
    );
    assert!(refusal.message().contains(cause), "{refusal}");
    assert!(meta(&refusal, "muster-hint").contains("musterctl service show db"), "{refusal:?}");
}

#[tokio::test]
async fn a_promotable_service_runs_only_with_an_open_primary() {
    let db = Database::placed(3).await;
    let service = db.service().await;
    assert_eq!(service.state, "starting");
    assert!(service.reason.starts_with("no primary: waiting for instance 0 on n2"), "{}", service.reason);
    assert_eq!(db.problems().await, ["no_primary"]);
    assert_eq!(db.metric("muster_replication_has_primary{service=\"db\"}").await.unwrap(), "0");

    db.follow_directives().await;
    db.report(0, |report| report.standbys = Some([(1, 0), (2, 4096)].into())).await;
    let (service, replication) = (db.service().await, db.replication().await);
    assert_eq!(
        (service.state.as_str(), replication.state.as_str(), replication.can_fail_over),
        ("running", "serving", true)
    );
    let row = |it: &v1::ReplicaStatus| {
        format!("{} {} {} {} {:?} {}", it.instance, it.node, it.role, it.state, it.lag, it.in_sync)
    };
    assert_eq!(
        replication.instances.iter().map(row).collect::<Vec<_>>(),
        [
            "db/0 n2 primary primary None true",
            "db/1 n3 standby streaming Some(0) true",
            "db/2 n4 standby streaming Some(4096) true"
        ]
    );
    assert_eq!(replication.instances[0].position.as_ref().unwrap().lsn, "1/3000148");
    let options = "port=5433 target_session_attrs=read-write connect_timeout=";
    assert!(
        replication.connection_string.starts_with(&format!("host=127.0.0.2,127.0.0.3,127.0.0.4 {options}"))
    );
    assert!(replication.vip_connection_string.starts_with(&format!("host=192.0.2.50 {options}")));
    assert_eq!(replication.vip_uri, "postgresql://192.0.2.50:5433/DATABASE");
    // Without a published port, no other address always leads to the primary.
    assert_eq!([&replication.local_uri, &replication.published_uri], [""; 2]);
    assert_eq!(db.problems().await, [""; 0]);
    assert_eq!(db.metric("muster_replica_lag_bytes{service=\"db\",node=\"n4\"}").await.unwrap(), "4096");
    assert_eq!(db.metric("muster_replica_is_primary{service=\"db\",node=\"n2\"}").await.unwrap(), "1");
    let (_, published) = db.solo.get("/v1/status").await;
    assert!(published.contains("\"primary\":\"n2\"") && !published.contains("127.0.0.2"), "{published}");

    db.act(Act::Wanted(false)).await.unwrap();
    db.schedule().await;
    assert_eq!((db.service().await.state, db.problems().await), ("stopped".into(), Vec::new()));
    assert_eq!(db.metric("muster_replication_has_primary").await, None);
    db.solo.stop().await;
}

#[tokio::test]
async fn every_loss_of_redundancy_is_a_problem() {
    let db = Database::serving(3).await;
    db.report(0, |report| {
        (report.problem, report.pending_restart) =
            (Some("archiving fails".into()), vec!["max_connections".into()]);
    })
    .await;
    assert_eq!(db.problems().await, ["replica_fault", "(pending_restart)"]);
    assert_eq!(db.metric("muster_replica_problem{service=\"db\",node=\"n2\"}").await.unwrap(), "1");
    db.follow_directives().await;

    let note = |gone| Command::NoteAgent { session: db.session("n3"), gone, not_replicating: false };
    db.solo.write(note(true)).await;
    assert_eq!(db.problems().await, ["cannot_fail_over", "replica_stale"]);
    assert_eq!(db.metric("muster_replica_streaming{service=\"db\",node=\"n3\"}").await.unwrap(), "0");
    db.solo.write(note(false)).await;

    for (is_paused, problems) in [(true, vec!["failover_paused"]), (false, Vec::new())] {
        assert!(db.act(Act::PauseFailover(is_paused)).await.unwrap().changed);
        assert!(!db.act(Act::PauseFailover(is_paused)).await.unwrap().changed);
        assert_eq!(db.problems().await, problems);
    }

    db.report(2, |report| report.activity = Activity::Starting).await;
    let restarting = db.replication().await;
    assert!(!restarting.can_fail_over && !restarting.instances[2].in_sync, "{restarting:?}");
    assert!(restarting.failover_obstacle.starts_with("too few standbys"), "{restarting:?}");

    db.lose("n4").await;
    assert_eq!(db.problems().await, ["cannot_fail_over"]);
    db.report(1, |report| report.activity = Activity::Connecting).await;
    assert_eq!(db.problems().await, ["commits_blocked", "cannot_fail_over"]);
    let service = db.service().await;
    assert!(service.state == "degraded" && service.reason.starts_with("commits are blocked"), "{service:?}");
    db.solo.stop().await;
}

#[tokio::test]
async fn a_standby_is_streaming_only_once_the_primary_lists_it() {
    let db = Database::serving(3).await;
    db.report(0, |report| report.standbys = Some([(1, 0)].into())).await;
    assert_eq!(db.replication().await.instances[2].state, "connecting");
    assert_eq!(db.metric("muster_replica_streaming{service=\"db\",node=\"n4\"}").await.unwrap(), "0");
    assert_refused(db.act(switchover("n4")).await, "not streaming");

    db.follow_directives().await;
    assert_eq!(db.replication().await.instances[2].state, "streaming");
    assert!(db.act(switchover("n4")).await.unwrap().changed);
    db.solo.stop().await;
}

/// Reports that all probes of a node have passed, except its connection to `closed`.
async fn report_probes(db: &Database, node: &str, closed: &str) {
    let connection = |peer: &str| {
        let outcome = if peer == closed { Outcome::Failed("timeout".into()) } else { Outcome::Passed };
        (Probe::of(kind::REPLICATION, &database::name()).to(db.node(peer)), outcome)
    };
    let write = (Probe::of(kind::WRITE, &database::name()), Outcome::Passed);
    let peers = ["n2", "n3", "n4"].into_iter().filter(|peer| *peer != node);
    let report =
        HostReport { probes: peers.map(connection).chain([write]).collect(), ..HostReport::default() };
    db.solo.write(Command::ReportHost { node: db.node(node), report: report.into() }).await;
}

#[tokio::test]
async fn readiness_needs_passed_probes_and_a_failed_one_refuses_a_switchover() {
    let db = Database::serving(3).await;
    assert_eq!(db.replication().await.failover_readiness, "unknown");
    for node in ["n2", "n3", "n4"] {
        report_probes(&db, node, "").await;
    }
    let ready = "muster_replication_failover_readiness{service=\"db\",state=\"ready\"}";
    assert_eq!(db.metric(ready).await.unwrap(), "1");
    report_probes(&db, "n3", "n2").await;
    assert_eq!(db.problems().await, ["replica_fault"]);

    report_probes(&db, "n3", "n4").await;
    assert_eq!(db.replication().await.failover_readiness, "not_ready");
    assert_eq!(db.problems().await, ["cannot_fail_over"]);
    assert_refused(db.act(switchover("n4")).await, "the replication probe from n3 to n4 has failed: timeout");
    let forced = Act::Switchover(v1::SwitchoverAct { to: "n4".into(), force: true });
    assert!(db.act(forced).await.unwrap().changed);
    db.solo.stop().await;
}

#[tokio::test]
async fn a_failover_needs_a_quorum_of_voters() {
    let db = Database::serving(3).await;
    db.lose("n1").await;
    assert_eq!(db.problems().await, ["cannot_fail_over"]);
    db.solo.stop().await;
}

#[tokio::test]
async fn a_forced_promotion_names_the_writes_that_it_gives_up() {
    let db = Database::serving(3).await;
    assert_refused(db.act(promote("n3", true)).await, "instance 0 on n2 is the primary");
    db.report(0, |report| report.position.as_mut().unwrap().offset = OFFSET + 0x100).await;
    db.lose("n4").await;
    db.lose("n2").await;
    db.follow_directives().await;
    assert_eq!((db.service().await.state, db.problems().await), ("down".into(), vec!["no_primary".into()]));
    let explain = v1::ExplainRequest { service: "db".into(), ..Default::default() };
    let summary = db.solo.cluster().explain(explain).await.unwrap().into_inner().summary;
    assert!(
        summary.contains("there is no primary") && summary.contains("instance 2 on n4 is lost"),
        "{summary}"
    );

    assert_refused(db.act(switchover("")).await, "it has no primary");
    assert_refused(db.act(promote("n3", false)).await, "add --accept-loss");
    let warnings = db.act(promote("n3", true)).await.unwrap().warnings.join("\n");
    for part in ["every write after LSN 1/3000148", "had reached at least LSN 1/3000248", "commits alone"] {
        assert!(warnings.contains(part), "{warnings}");
    }
    let again = db.act(promote("n3", true)).await.unwrap();
    assert!(!again.changed && again.warnings.is_empty(), "{again:?}");
    db.follow_directives().await;
    assert_eq!(db.problems().await, ["confirmations_reduced", "cannot_fail_over"]);
    db.solo.stop().await;
}

#[tokio::test]
async fn a_switchover_and_a_reinit_are_checked_and_can_be_repeated() {
    let db = Database::serving(3).await;
    assert_refused(db.act(switchover("n5")).await, "it has no instance on n5");
    assert_refused(db.act(reinit("n2")).await, "is the primary");
    assert_eq!(meta(&db.act(switchover("n9")).await.unwrap_err(), "muster-exit"), "105");

    assert!(db.act(switchover("n4")).await.unwrap().changed);
    assert_eq!(db.replication().await.switchover_to, "n4");
    db.follow_directives().await;
    assert_eq!(db.replication().await.primary, "n4");
    assert!(!db.act(switchover("n4")).await.unwrap().changed);

    let failover =
        v1::MoveRequest { service: "db".into(), to: "n3".into(), failover: true, ..Default::default() };
    db.solo.cluster().r#move(failover).await.unwrap();
    db.follow_directives().await;
    assert_eq!(db.replication().await.primary, "n3");

    let first = db.act(reinit("n2")).await.unwrap();
    assert!(first.changed && first.warnings.is_empty() && db.replication().await.instances[0].reinit_pending);
    assert!(!db.act(reinit("n2")).await.unwrap().changed);
    db.report(0, |report| (report.activity, report.copy) = (Activity::Copying, 2)).await;
    assert_refused(db.act(reinit("n4")).await, "commits would wait without this standby");
    db.solo.stop().await;
}

#[tokio::test]
async fn only_operators_may_act_and_every_attempt_is_audited() {
    let db = Database::serving(3).await;
    db.solo.record_calls();
    let request = |act| v1::ActOnServiceRequest {
        request: None,
        service: "db".into(),
        act: Some(act),
        conditions: None,
        replace_data: false,
    };
    let mut viewer = ClusterClient::new(db.solo.with(db.solo.user("vera", UserRole::Viewer).await));
    for act in [switchover(""), promote("n3", true), reinit("n3"), Act::PauseFailover(true)] {
        assert_eq!(
            viewer.act_on_service(request(act)).await.unwrap_err().code(),
            tonic::Code::PermissionDenied
        );
    }
    let mut operator = ClusterClient::new(db.solo.with(db.solo.user("otto", UserRole::Operator).await));
    operator.act_on_service(request(switchover("n3"))).await.unwrap();
    operator.act_on_service(request(promote("n4", true))).await.unwrap_err();
    for expected in
        [("service switchover", "db node=n3", ""), ("service promote", "db node=n4 accept-loss", "MU1078")]
    {
        let record = found(expected.0, async || {
            let trail =
                db.solo.cluster().read_audit(v1::ReadAuditRequest::default()).await.unwrap().into_inner();
            trail
                .records
                .into_iter()
                .find(|it| (it.verb.as_str(), it.target.as_str(), it.code.as_str()) == expected)
        });
        assert_eq!(record.await.actor.unwrap().name, "user otto");
    }
    db.solo.stop().await;
}

#[tokio::test]
async fn a_host_without_a_running_instance_receives_no_clients() {
    let db = Database::serving(3).await;
    for (path, code, cause) in [
        ("db/leader", 503, "does not run a primary"),
        ("db/replica", 503, "no instance on this node"),
        ("db/replica?lag=16MB", 503, "no instance on this node"),
        ("db/replica?lag=soon", 400, "?lag=16MB"),
        ("db/replica?max_lag=1", 400, "the only parameter is lag"),
        ("other/replica", 404, "there is no service other"),
    ] {
        let response = db.solo.get(&format!("/v1/services/{path}")).await;
        assert!(response.0 == code && response.1.contains(cause), "{path}: {response:?}");
    }
    let signal = v1::SignalRequest { service: "db".into(), signal: "USR1".into(), ..Default::default() };
    let refusal = db.solo.cluster().signal(signal).await.unwrap_err();
    assert!(refusal.message().contains("accepts only the signals HUP"), "{refusal}");
    db.solo.stop().await;
}

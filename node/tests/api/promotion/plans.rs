//! Simulations, moves, drains, preemption and drills with instances that stay with their data.

use muster_core::id::SlotId;
use muster_core::scheduler::{self, Budget};
use muster_core::state::failover::drill::{self, Liveness, Subject};
use muster_proto::v1;
use muster_proto::v1::act_on_service_request::Act;
use serde_json::{Value, json};

use super::assert_refused;
use super::database::{Database, name};

fn lines(plan: &v1::PlanReply) -> Vec<String> {
    let line = |item: &v1::PlanItem| format!("{} {} {}", item.instance, item.action, item.to);
    plan.items.iter().map(|item| line(item).trim_end().to_owned()).collect()
}

/// Without names, the worst loss of one node.
async fn losing(db: &Database, nodes: &[&str]) -> Vec<String> {
    let lose_nodes = nodes.iter().map(|node| (*node).to_owned()).collect();
    let request = v1::SimulateRequest { lose_nodes, survive: nodes.is_empty().into(), ..Default::default() };
    lines(&db.solo.cluster().simulate(request).await.unwrap().into_inner())
}

async fn draining(db: &Database, node: &str) -> Vec<String> {
    let request = v1::DrainRequest { node: node.into(), dry_run: true, ..Default::default() };
    lines(&db.solo.cluster().drain(request).await.unwrap().into_inner())
}

fn application(name: &str, placement: &Value) -> Value {
    let task = json!({"name": "main", "exec": {"command": ["/bin/true"]}});
    json!({"name": name, "mode": "exclusive", "priority": 100, "placement": placement, "task": [task]})
}

fn plan_drill(db: &Database, subject: &Subject) -> Result<Vec<String>, String> {
    let state = db.solo.state();
    let all = || state.nodes.keys().copied().collect();
    let liveness = Liveness { renewing: all(), replicating: all() };
    let plan = drill::plan(&state, subject, &liveness, state.now, &Budget::untimed())
        .map_err(|error| error.to_string())?;
    Ok(plan.instances.iter().map(|it| format!("{} {} {}", it.slot, it.to, it.killed)).collect())
}

#[tokio::test]
async fn three_instances_survive_the_loss_of_any_one() {
    let db = Database::serving(3).await;
    assert_eq!(losing(&db, &["n2"]).await, ["db/0 failover n3"]);
    assert_eq!(losing(&db, &["n4"]).await, ["db/2 keep"]);
    assert_eq!(losing(&db, &["n3", "n4"]).await, ["db/1 unplaced", "db/2 unplaced"]);
    assert_eq!(draining(&db, "n2").await, ["db/0 switchover n3"]);
    assert_eq!(draining(&db, "n4").await, ["db/2 stop"]);
    assert_eq!(plan_drill(&db, &Subject::Node(db.node("n2"))).unwrap(), ["db/0 n3 true"]);
    assert_eq!(plan_drill(&db, &Subject::Node(db.node("n3"))).unwrap(), [""; 0]);
    let refusal = plan_drill(&db, &Subject::Instance(SlotId { service: name(), index: 0 })).unwrap_err();
    assert!(refusal.contains("musterctl drill node/n2"), "{refusal}");

    db.act(Act::PauseFailover(true)).await.unwrap();
    assert_eq!(losing(&db, &["n2"]).await, ["db/0 unplaced"]);
    let refusal = plan_drill(&db, &Subject::Node(db.node("n2"))).unwrap_err();
    assert!(refusal.contains("automatic failover is paused"), "{refusal}");
    db.solo.stop().await;
}

#[tokio::test]
async fn two_instances_that_wait_for_each_other_survive_no_loss() {
    let db = Database::serving(2).await;
    assert!(db.replication().await.can_fail_over);
    assert_eq!(losing(&db, &["n2"]).await, ["db/0 unplaced"]);
    assert_eq!(losing(&db, &["n3"]).await, ["db/1 unplaced"]);
    assert_eq!(draining(&db, "n2").await, ["db/0 keep"]);
    assert_eq!(draining(&db, "n3").await, ["db/1 keep"]);
    db.solo.stop().await;
}

#[tokio::test]
async fn services_that_start_after_the_database_survive_the_loss_of_its_primary() {
    let db = Database::serving(3).await;
    for (service, after) in [("app", json!(["db"])), ("front", json!(["db", "app"]))] {
        db.apply(application(service, &json!({"after": after}))).await;
        db.solo.place(service, db.session("n2")).await;
    }
    db.follow_directives().await;
    let actions = losing(&db, &["n2"]).await;
    let survives =
        |line: &String| line.contains(if line.starts_with("db/") { " failover n" } else { " move n" });
    assert!(actions.len() == 3 && actions.iter().all(survives), "{actions:?}");
    db.solo.stop().await;
}

#[tokio::test]
async fn a_standby_is_moved_by_replacing_it() {
    let db = Database::serving(3).await;
    let move_to = async |index, to: &str| {
        let request =
            v1::MoveRequest { service: "db".into(), index: Some(index), to: to.into(), ..Default::default() };
        db.solo.cluster().r#move(request).await.map(tonic::Response::into_inner)
    };
    assert_refused(move_to(0, "n5").await, "run 'musterctl service switchover' first");
    assert!(move_to(1, "n1").await.unwrap_err().message().contains("cordoned"));
    move_to(1, "n4").await.unwrap_err();
    assert!(!move_to(1, "n3").await.unwrap().changed);
    assert_eq!(
        move_to(1, "n5").await.unwrap().message,
        "instance db/1 is being replaced by a new instance on n5"
    );
    assert!(!move_to(1, "n5").await.unwrap().changed);
    for _ in 0..2 {
        db.schedule().await;
    }
    let service = db.service().await;
    let members =
        service.replication.unwrap().instances.into_iter().map(|it| format!("{} {}", it.instance, it.node));
    assert_eq!(members.collect::<Vec<_>>(), ["db/0 n2", "db/2 n4", "db/3 n5"]);
    assert_eq!((service.state.as_str(), service.running, service.wanted), ("running", 3, 3));
    db.solo.stop().await;
}

#[tokio::test]
async fn an_instance_is_neither_preempted_nor_rebalanced() {
    let db = Database::serving(3).await;
    db.apply(application("urgent", &json!({"require": ["node == n3"], "apart": ["db"]}))).await;
    let state = db.solo.state();
    assert_eq!(scheduler::plan(&state, state.now).actions, []);
    assert_eq!(scheduler::rebalance(&state, state.now, &Budget::untimed()).actions, []);
    db.solo.stop().await;
}

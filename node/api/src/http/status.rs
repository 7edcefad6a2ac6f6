//! `/v1/status`: the same JSON as `musterctl status -o json`, from this node's copy of the state.

use axum::Json;
use axum::extract::State;
use muster_core::calendar::UtcTime;
use muster_proto::v1;
use serde_json::{Value, json};

use crate::handles::Handles;

pub(super) async fn status(State(handles): State<Handles>, details: bool) -> Json<Value> {
    let mut status = crate::local_status(&handles).await;
    if !details {
        forget_details(&mut status);
    }
    Json(cluster(&status))
}

/// Takes out what helps an attacker, and all text of users and tasks: nobody here has shown who they are.
fn forget_details(status: &mut v1::ClusterStatus) {
    status.warnings.clear();
    for node in &mut status.nodes {
        node.addresses.clear();
        node.labels.clear();
        for blocked in node.drain.iter_mut().flat_map(|drain| &mut drain.blocked) {
            blocked.reason.clear();
        }
    }
    for service in &mut status.services {
        service.reason.clear();
        service.instances.iter_mut().for_each(|instance| instance.message.clear());
        service.rollout_status.iter_mut().for_each(|rollout| rollout.message.clear());
    }
}

fn cluster(status: &v1::ClusterStatus) -> Value {
    json!({
        "cluster": {
            "id": status.id,
            "name": status.name,
            "revision": status.revision,
            "term": status.term,
            "leader": or_null(&status.leader),
            "quorum": {"voters": status.voters, "alive": status.voters_alive, "margin": status.margin},
            "answered_by": status.answered_by,
            "stale": status.stale,
            "warnings": status.warnings,
        },
        "nodes": status.nodes.iter().map(node).collect::<Vec<_>>(),
        "services": status.services.iter().map(service).collect::<Vec<_>>(),
    })
}

fn node(node: &v1::NodeStatus) -> Value {
    let drain = node.drain.as_ref().map(|drain| {
        json!({
            "since": rfc3339(drain.since_ms),
            "deadline": drain.deadline_ms.map(rfc3339),
            "remaining": drain.remaining,
            "blocked": drain.blocked.iter().map(|b| json!({"instance": b.instance, "reason": b.reason})).collect::<Vec<_>>(),
        })
    });
    json!({
        "name": node.name,
        "id": node.id,
        "role": node.role,
        "state": node.state,
        "session": node.session,
        "cordoned": node.cordoned,
        "maintenance": node.maintenance,
        "drain": drain,
        "agent": node.agent,
        "labels": node.labels,
        "addresses": node.addresses,
        "version": node.version,
        "lease": {"ttl_ms": node.lease_ttl_ms, "headroom_ms": node.lease_headroom_ms},
        "instances": node.instances,
    })
}

fn service(service: &v1::ServiceStatus) -> Value {
    json!({
        "name": service.name,
        "mode": service.mode,
        "wanted": service.wanted,
        "running": service.running,
        "healthy": service.healthy,
        "state": service.state,
        "reason": or_null(&service.reason),
        "revision": service.revision,
        "rollout_status": service.rollout_status.as_ref().map(rollout),
        "instances": service.instances.iter().map(instance).collect::<Vec<_>>(),
    })
}

fn rollout(rollout: &v1::RolloutStatus) -> Value {
    json!({
        "state": rollout.state,
        "message": or_null(&rollout.message),
        "updated": rollout.updated,
        "outdated": rollout.outdated,
    })
}

fn instance(instance: &v1::InstanceStatus) -> Value {
    json!({
        "id": instance.id,
        "node": or_null(&instance.node),
        "state": instance.state,
        "generation": instance.generation,
        "since": rfc3339(instance.since_ms),
        "restarts": instance.restarts,
        "message": or_null(&instance.message),
    })
}

/// Whole seconds without a fraction.
fn rfc3339(ms: u64) -> String {
    UtcTime(ms).to_string().replace(".000Z", "Z")
}

fn or_null(text: &str) -> Value {
    if text.is_empty() { Value::Null } else { Value::from(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strangers_are_told_no_address_no_label_and_no_message() {
        let secret = || "token=secret".to_owned();
        let blocked = vec![v1::BlockedInstance { instance: "db/0".into(), reason: secret() }];
        let drain = Some(v1::DrainStatus { blocked, ..Default::default() });
        let labels = [("zone".to_owned(), secret())].into();
        let node = v1::NodeStatus {
            name: "n1".into(),
            addresses: vec![secret()],
            labels,
            drain,
            ..Default::default()
        };
        let instance = v1::InstanceStatus { message: secret(), ..Default::default() };
        let service = v1::ServiceStatus {
            name: "db".into(),
            reason: secret(),
            instances: vec![instance],
            rollout_status: Some(v1::RolloutStatus { message: secret(), ..Default::default() }),
            ..Default::default()
        };
        let mut status = v1::ClusterStatus {
            nodes: vec![node],
            services: vec![service],
            warnings: vec![secret()],
            ..Default::default()
        };
        assert_eq!(cluster(&status).to_string().matches("secret").count(), 7);
        forget_details(&mut status);
        let told = cluster(&status).to_string();
        assert!(told.contains("n1") && told.contains("db") && !told.contains("secret"), "{told}");
    }

    #[test]
    fn whole_seconds_have_no_fraction() {
        assert_eq!(rfc3339(951_782_400_000), "2000-02-29T00:00:00Z");
        assert_eq!(rfc3339(1_767_225_599_999), "2025-12-31T23:59:59.999Z");
    }

    #[test]
    fn the_shape_is_the_published_one() {
        let status = v1::ClusterStatus {
            nodes: vec![v1::NodeStatus { name: "n1".into(), ..Default::default() }],
            services: vec![v1::ServiceStatus { instances: vec![Default::default()], ..Default::default() }],
            ..Default::default()
        };
        let value = cluster(&status);
        let keys = |value: &Value| value.as_object().unwrap().keys().cloned().collect::<Vec<_>>();
        for key in ["id", "name", "revision", "term", "leader", "quorum"] {
            assert!(keys(&value["cluster"]).contains(&key.to_owned()), "cluster.{key}");
        }
        let node =
            ["name", "id", "role", "state", "session", "cordoned", "maintenance", "drain", "agent", "labels"];
        for key in node.into_iter().chain(["addresses", "version", "lease", "instances"]) {
            assert!(keys(&value["nodes"][0]).contains(&key.to_owned()), "node.{key}");
        }
        for key in
            ["name", "mode", "wanted", "running", "healthy", "state", "reason", "revision", "instances"]
        {
            assert!(keys(&value["services"][0]).contains(&key.to_owned()), "service.{key}");
        }
        assert_eq!(value["cluster"]["leader"], Value::Null);
        assert_eq!(value["services"][0]["instances"][0]["node"], Value::Null);
    }
}

//! `/v1/status`: a subset of `musterctl status -o json`, from this node's copy of the state.
//!
//! Clients are not authenticated, so only the fields in [`PUBLISHED`] are returned. A field that is added to [`Status`] stays
//! private until it is listed there.

use axum::Json;
use axum::extract::State;
use muster_proto::v1;
use muster_view::status::Status;
use serde_json::{Value, json};

use crate::handles::Handles;

/// The published fields of a JSON object, or of each object in a list.
struct Fields {
    /// Fields that are published with their whole value.
    whole: &'static [&'static str],
    /// Fields of whose value only a part is published.
    nested: &'static [(&'static str, Fields)],
}

const PUBLISHED: Fields =
    Fields { whole: &[], nested: &[("cluster", CLUSTER), ("nodes", NODE), ("services", SERVICE)] };
const CLUSTER: Fields = Fields {
    whole: &["id", "name", "revision", "term", "leader", "answered_by", "stale", "warnings"],
    nested: &[("quorum", Fields::only(&["voters", "alive", "margin"]))],
};
const NODE: Fields = Fields {
    whole: &[
        "name",
        "id",
        "role",
        "state",
        "session",
        "cordoned",
        "maintenance",
        "agent",
        "labels",
        "addresses",
        "version",
        "instances",
    ],
    nested: &[("drain", DRAIN), ("lease", Fields::only(&["ttl_ms", "headroom_ms"]))],
};
const DRAIN: Fields = Fields {
    whole: &["since", "deadline", "remaining"],
    nested: &[("blocked", Fields::only(&["instance", "reason"]))],
};
const SERVICE: Fields = Fields {
    whole: &["name", "mode", "wanted", "running", "healthy", "state", "reason", "revision"],
    nested: &[
        ("rollout_status", Fields::only(&["state", "message", "updated", "outdated"])),
        ("instances", Fields::only(&["id", "node", "state", "generation", "since", "restarts", "message"])),
        ("replication", REPLICATION),
    ],
};
const REPLICATION: Fields = Fields {
    whole: &[
        "state",
        "primary",
        "timeline",
        "confirmed_by",
        "declared_confirmed_by",
        "commits_blocked",
        "failover_paused",
        "can_fail_over",
        "failover_readiness",
    ],
    nested: &[("instances", Fields::only(&["instance", "node", "role", "state", "lag", "in_sync", "stale"]))],
};

impl Fields {
    const fn only(whole: &'static [&'static str]) -> Self {
        Self { whole, nested: &[] }
    }

    /// Removes all other fields from `value`.
    fn retain(&self, value: &mut Value) {
        if let Some(items) = value.as_array_mut() {
            items.iter_mut().for_each(|item| self.retain(item));
        } else if let Some(object) = value.as_object_mut() {
            object.retain(|key, value| match self.nested.iter().find(|(name, _)| name == key) {
                Some((_, fields)) => {
                    fields.retain(value);
                    true
                }
                None => self.whole.contains(&key.as_str()),
            });
        }
    }
}

pub(super) async fn status(State(handles): State<Handles>, details: bool) -> Json<Value> {
    let mut status = crate::local_status(&handles).await;
    if !details {
        clear_details(&mut status);
    }
    Json(to_json(status))
}

/// Clears addresses and all text that comes from users or tasks, for agents without `http.details`.
fn clear_details(status: &mut v1::ClusterStatus) {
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

fn to_json(status: v1::ClusterStatus) -> Value {
    let mut status = Status::from(status);
    keep_v1_formats(&mut status);
    let mut value = json!(status);
    PUBLISHED.retain(&mut value);
    value
}

/// Compatibility: the formats in which this route differs from `musterctl`. A time on a whole second has no fraction, and
/// `since` and `answered_by` are never null.
fn keep_v1_formats(status: &mut Status) {
    const EPOCH: &str = "1970-01-01T00:00:00Z";
    let shorten = |time: &mut String| *time = time.replace(".000Z", "Z");
    let never_null = |time: &mut Option<String>| shorten(time.get_or_insert_with(|| EPOCH.to_owned()));
    status.cluster.answered_by.get_or_insert_default();
    for drain in status.nodes.iter_mut().filter_map(|node| node.drain.as_mut()) {
        never_null(&mut drain.since);
        drain.deadline.iter_mut().for_each(shorten);
    }
    for instance in status.services.iter_mut().flat_map(|service| &mut service.instances) {
        never_null(&mut instance.since);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_labels_and_messages_are_cleared() {
        let secret = || "token=secret".to_owned();
        let blocked =
            vec![v1::BlockedInstance { instance: "db/0".into(), reason: secret(), ..Default::default() }];
        let drain = Some(v1::DrainStatus { blocked, ..Default::default() });
        let labels = [("zone".to_owned(), secret())].into();
        let node = v1::NodeStatus {
            name: "n1".into(),
            addresses: vec![secret()],
            labels,
            drain,
            ..Default::default()
        };
        let instance = v1::InstanceStatus { message: secret(), reason: secret(), ..Default::default() };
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
            problems: vec![v1::Problem { message: secret(), ..Default::default() }],
            ..Default::default()
        };
        assert_eq!(to_json(status.clone()).to_string().matches("secret").count(), 7);
        clear_details(&mut status);
        let text = to_json(status).to_string();
        assert!(text.contains("n1") && text.contains("db") && !text.contains("secret"), "{text}");
    }

    /// A status with every optional object, and `time_ms` for every time.
    fn example(time_ms: u64) -> v1::ClusterStatus {
        let blocked = vec![v1::BlockedInstance {
            instance: "db/0".into(),
            reason: "full".into(),
            ..Default::default()
        }];
        let node = v1::NodeStatus {
            name: "n1".into(),
            labels: [("zone".to_owned(), "a".to_owned())].into(),
            drain: Some(v1::DrainStatus {
                since_ms: time_ms,
                deadline_ms: Some(time_ms),
                remaining: 1,
                blocked,
            }),
            lease_ttl_ms: 1000,
            lease_headroom_ms: Some(900),
            ..Default::default()
        };
        let service = v1::ServiceStatus {
            name: "db".into(),
            rollout_status: Some(v1::RolloutStatus::default()),
            instances: vec![v1::InstanceStatus {
                id: "db/0".into(),
                since_ms: time_ms,
                ..Default::default()
            }],
            ..Default::default()
        };
        v1::ClusterStatus {
            answered_by: "n1".into(),
            nodes: vec![node],
            services: vec![service],
            ..Default::default()
        }
    }

    #[test]
    fn the_fields_and_formats_are_the_published_ones() {
        let time = "2000-02-29T00:00:00Z";
        let expected = json!({
            "cluster": {
                "id": "", "name": "", "revision": 0, "term": 0, "leader": null, "answered_by": "n1", "stale": false,
                "quorum": { "voters": 0, "alive": 0, "margin": 0 }, "warnings": [],
            },
            "nodes": [{
                "name": "n1", "id": "", "role": "", "state": "", "session": null, "cordoned": false, "maintenance": false,
                "agent": "", "labels": { "zone": "a" }, "addresses": [], "version": "", "instances": 0,
                "lease": { "ttl_ms": 1000, "headroom_ms": 900 },
                "drain": {
                    "since": time, "deadline": time, "remaining": 1, "blocked": [{ "instance": "db/0", "reason": "full" }],
                },
            }],
            "services": [{
                "name": "db", "mode": "", "wanted": 0, "running": 0, "healthy": 0, "state": "", "reason": null, "revision": 0,
                "rollout_status": { "state": "", "message": null, "updated": 0, "outdated": 0 },
                "instances": [{
                    "id": "db/0", "node": null, "state": "", "generation": 0, "since": time, "restarts": 0, "message": null,
                }],
            }],
        });
        assert_eq!(to_json(example(951_782_400_000)), expected);
    }

    #[test]
    fn since_and_answered_by_are_never_null() {
        let value = to_json(v1::ClusterStatus { answered_by: String::new(), ..example(0) });
        assert_eq!(value["cluster"]["answered_by"], "");
        assert_eq!(value["nodes"][0]["drain"]["since"], "1970-01-01T00:00:00Z");
        assert_eq!(value["services"][0]["instances"][0]["since"], "1970-01-01T00:00:00Z");
    }

    #[test]
    fn every_value_is_the_one_that_musterctl_prints() {
        fn assert_subset(part: &Value, whole: &Value) {
            match (part, whole) {
                (Value::Object(part), Value::Object(whole)) => {
                    part.iter().for_each(|(key, value)| assert_subset(value, &whole[key]));
                }
                (Value::Array(part), Value::Array(whole)) if part.len() == whole.len() => {
                    part.iter().zip(whole).for_each(|(part, whole)| assert_subset(part, whole));
                }
                _ => assert_eq!(part, whole),
            }
        }
        let status = example(1_767_225_599_999);
        assert_subset(&to_json(status.clone()), &json!(Status::from(status)));
    }
}

//! The `replication` object of `musterctl -o json service show`.

use muster_harness::Cluster;
use serde_json::Value;

use super::SERVICE;

/// The replication status of the service.
#[derive(Clone, Debug)]
pub struct Replication {
    /// `serving`, `opening` or `electing`.
    pub state: String,
    /// The primary's node.
    pub primary: Option<String>,
    /// The number of the current timeline.
    pub timeline: u64,
    /// The number of confirmations that is in force.
    pub confirmed_by: u64,
    /// Whether the loss of the primary would lead to a promotion.
    pub can_fail_over: bool,
    /// All instances.
    pub instances: Vec<Instance>,
    /// The whole object, for the other fields.
    pub json: Value,
}

/// One instance in [`Replication`].
#[derive(Clone, Debug)]
pub struct Instance {
    /// Its node; empty if it is not placed.
    pub node: String,
    /// `primary`, `standby` or `unknown`.
    pub role: String,
    /// Its activity, or `down`.
    pub state: String,
    /// Whether it counts as a complete copy.
    pub in_sync: bool,
    /// The whole object, for the other fields.
    pub json: Value,
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

impl Replication {
    /// Queries the cluster once.
    pub fn read(cluster: &Cluster) -> Result<Self, String> {
        let shown = cluster.musterctl(&["-o", "json", "service", "show", SERVICE]);
        let shown = shown.and_then(|shown| shown.success()).map_err(|error| error.to_string())?;
        let service: Value = serde_json::from_str(&shown.stdout).map_err(|error| error.to_string())?;
        let json = service["replication"].clone();
        let instances =
            json["instances"].as_array().ok_or_else(|| format!("no replication status in {service}"))?;
        let instances = instances.iter().map(|json| Instance {
            node: text(&json["node"]),
            role: text(&json["role"]),
            state: text(&json["state"]),
            in_sync: json["in_sync"] == true,
            json: json.clone(),
        });
        Ok(Self {
            state: text(&json["state"]),
            primary: json["primary"].as_str().map(str::to_owned),
            timeline: json["timeline"].as_u64().unwrap_or_default(),
            confirmed_by: json["confirmed_by"].as_u64().unwrap_or_default(),
            can_fail_over: json["can_fail_over"] == true,
            instances: instances.collect(),
            json,
        })
    }

    /// The primary's node, if the service is serving.
    pub fn serving(&self) -> Option<&str> {
        self.primary.as_deref().filter(|_| self.state == "serving")
    }

    /// The instance on a node.
    pub fn on(&self, node: &str) -> Option<&Instance> {
        self.instances.iter().find(|instance| instance.node == node)
    }

    /// The nodes of the standbys that are streaming and in sync.
    pub fn standbys(&self) -> Vec<String> {
        let is_good = |one: &&Instance| one.role == "standby" && one.state == "streaming" && one.in_sync;
        self.instances.iter().filter(is_good).map(|instance| instance.node.clone()).collect()
    }

    /// Whether the service is serving with all standbys in sync and the declared number of confirmations.
    pub fn is_healthy(&self) -> bool {
        self.serving().is_some()
            && self.standbys().len() + 1 == self.instances.len()
            && self.json["declared_confirmed_by"] == self.confirmed_by
            && (self.can_fail_over || self.confirmed_by == 0 || self.json["failover_paused"] == true)
    }
}

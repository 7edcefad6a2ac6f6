//! The messages of `GET /v1/watch`.

use schemars::JsonSchema;
use serde::Serialize;

use crate::node::Node;
use crate::service::Service;
use crate::status::Cluster;

/// `GET /v1/watch`, event `change`: the difference from the previous `snapshot` or `change`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct StatusChange {
    /// Cluster-wide status; replaces the previous one.
    pub cluster: Cluster,
    /// New and changed nodes, sorted by name. A change of `lease.headroom_ms` or `lease.least_ms` alone is not reported.
    pub nodes: Vec<Node>,
    /// New and changed services, sorted by name.
    pub services: Vec<Service>,
    /// Names of the removed nodes.
    pub removed_nodes: Vec<String>,
    /// Names of the removed services.
    pub removed_services: Vec<String>,
}

/// `GET /v1/watch`, event `tick`: the source and the age of the data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Tick {
    /// Increases when the status, the events or the recoveries change. Each server counts separately.
    pub version: u64,
    /// The revision of the cluster state.
    pub revision: u64,
    /// The agent that supplied the data.
    pub answered_by: Option<String>,
    /// The leader, if that agent knew one.
    pub leader: Option<String>,
    /// Time since that agent's last known contact with a leader or, if it leads, with a quorum; null if unknown.
    pub leader_contact_ms: Option<u64>,
    /// Time since the data was read.
    pub age_ms: u64,
    /// Whether the data may be out of date.
    pub stale: bool,
    /// Why the data may be out of date; null unless `stale` is true.
    pub reason: Option<String>,
}

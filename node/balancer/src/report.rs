//! The state of a balancer process, as it reports it to the agent. Missing fields have their defaults, because the process may
//! be of an earlier release.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::table::{RouteId, Version};

/// The state of one process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The label with which it was started.
    pub label: String,
    /// The version of its table, if it has one.
    pub version: Option<Version>,
    /// Whether it has stopped listening and only finishes its connections.
    pub is_retiring: bool,
    /// Its client connections.
    pub connections: u64,
    /// The most client connections that it accepts.
    pub connection_limit: u64,
    /// The published ports.
    pub ports: Vec<PortReport>,
    /// The routed ports. Their `number` is 0.
    pub routes: Vec<PortReport>,
    /// The services with a routed port whose socket it cannot open, and the error numbers.
    pub route_failures: Vec<(String, i32)>,
    /// The addresses on which it cannot listen.
    pub listen_failures: Vec<ListenFailure>,
}

/// The state of one port.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PortReport {
    /// The port.
    pub number: u16,
    /// The service that publishes it.
    pub service: String,
    /// The instances that are ready and not set aside.
    pub usable_backends: u64,
    /// The instances that are ready but set aside after a failed connect.
    pub set_aside_backends: u64,
    /// Its connections and their totals.
    pub counters: Counters,
    /// The listener of a routed port.
    pub route: Option<RouteId>,
    /// The instances that are set aside, have too many errors or are unproven.
    pub instances: Vec<InstanceReport>,
    /// Whether requests wait, and no instance has answered one for a minute.
    pub is_unresponsive: bool,
}

/// The balancer's experience with one instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceReport {
    /// Where it listens.
    pub address: SocketAddr,
    /// Its placement.
    pub generation: u64,
    /// Whether other instances are preferred to it.
    pub is_set_aside: bool,
    /// Its fault, once that is confirmed.
    pub fault: Option<Fault>,
    /// The result of its first requests, if it [is unproven](crate::table::Backend::is_unproven).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proof: Option<Proof>,
}

/// The result of a new instance's first requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Proof {
    /// It has not served yet, but is expected to get requests, or does not accept connections yet.
    Pending,
    /// It has had more successes than failures.
    Served,
    /// It was tried, and has not served in time.
    Failed(Fault),
}

/// Why an instance is set aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fault {
    /// It responds with a status from 500 on, or closes connections without a response.
    Errors,
    /// It answers none of its requests.
    Stalls,
    /// Connects to it keep failing. Values of later releases are read as this one.
    #[serde(other)]
    Unreachable,
}

/// The connections of a port, and totals since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counters {
    /// Current client connections, including waiting ones.
    pub open: u64,
    /// Current client connections that wait for an instance.
    pub waiting: u64,
    /// Connections that were accepted.
    pub accepted: u64,
    /// Connections that were refused at the connection limit.
    pub over_limit: u64,
    /// Connections that were reset because the wait queue was full.
    pub queue_full: u64,
    /// Connections that were reset because no instance could be reached in time.
    pub no_instance: u64,
    /// Connections that were reset because their instance was lost or demoted.
    pub instance_lost: u64,
    /// Connects to instances that failed or timed out.
    pub connect_failures: u64,
    /// Bytes read from clients.
    pub received_bytes: u64,
    /// Bytes read from instances.
    pub sent_bytes: u64,
    /// Routed requests that an instance has answered.
    pub responses: u64,
    /// The sum of the times from the end of each of them to the head of its response.
    pub response_time_us: u64,
}

/// An address on which the balancer cannot listen. It tries again every second.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListenFailure {
    /// The address.
    pub address: SocketAddr,
    /// The operating system's error number.
    pub errno: i32,
}

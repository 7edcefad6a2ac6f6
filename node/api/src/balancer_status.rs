//! The state of this node's load balancer.

use std::collections::BTreeMap;

use muster_core::id::Revision;

/// The latest report of the load balancer.
#[derive(Clone, Debug, Default)]
pub struct BalancerStatus {
    /// The latest revision with which the balancer's table agrees; `None` if no balancer runs on this node. It is 0 until the
    /// agent has found out.
    pub revision: Option<Revision>,
    /// Whether a balancer serves this node's published ports; `None` if the node needs none.
    pub is_up: Option<bool>,
    /// The processes that were replaced or are no longer needed, and still finish their connections.
    pub retiring_processes: usize,
    /// The most connections that the serving process accepts.
    pub connection_limit: Option<u64>,
    /// The ports of the serving process.
    pub ports: Vec<PortStatus>,
    /// For the listener of each routed port, the number of its responses and the sum of their times in microseconds.
    pub response_times: BTreeMap<u64, [u64; 2]>,
}

/// A published port on this node. The totals count from the start of the serving process.
#[derive(Clone, Debug, Default)]
pub struct PortStatus {
    /// The port.
    pub number: u16,
    /// The service that publishes it.
    pub service: String,
    /// Whether it is open on all configured addresses.
    pub is_listening: bool,
    /// The instances that are ready, including those that are set aside.
    pub ready_instances: u64,
    /// The instances that are set aside after a failed connect.
    pub set_aside_instances: u64,
    /// The client connections, including those of retiring processes.
    pub connections: u64,
    /// The client connections that wait for an instance.
    pub waiting: u64,
    /// The total of accepted connections.
    pub accepted: u64,
    /// The totals of connections that the balancer has reset, by reason.
    pub resets: Vec<(&'static str, u64)>,
    /// The total of failed connects to instances.
    pub connect_failures: u64,
    /// The total of bytes from clients.
    pub received_bytes: u64,
    /// The total of bytes from instances.
    pub sent_bytes: u64,
}

//! The guard's measurements of its links to the voters.

use std::net::SocketAddr;

use muster_core::id::NodeId;
use serde::{Deserialize, Serialize};

/// The heartbeats to one address of a voter, in the current session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkStatus {
    /// The voter.
    pub voter: NodeId,
    /// Its address.
    pub address: SocketAddr,
    /// The number of heartbeats sent to it.
    pub sent: u64,
    /// The number of acks received from it.
    pub acked: u64,
    /// The time since the last ack or, without one, since the first heartbeat.
    pub silent_ms: u64,
    /// The smoothed round-trip time; `None` before the first ack.
    pub round_trip_us: Option<u64>,
}

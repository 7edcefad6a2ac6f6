//! The counters of this node's DNS server.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::time::Instant;

/// The counters. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct DnsStatus(Arc<Mutex<DnsCounters>>);

/// The values of the counters.
#[derive(Clone, Debug, Default)]
pub struct DnsCounters {
    /// The configured addresses, and whether each is bound. Empty if the node has no DNS server.
    pub listening: BTreeMap<SocketAddr, bool>,
    /// Queries by transport and result.
    pub queries: BTreeMap<(&'static str, &'static str), u64>,
    /// TCP connections that were closed because of a limit.
    pub rejected_connections: u64,
    /// Until when the node's state counts as current. `None` until the agent has first caught up with a leader.
    pub current_until: Option<Instant>,
}

impl DnsStatus {
    /// Locks the counters.
    pub fn lock(&self) -> MutexGuard<'_, DnsCounters> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

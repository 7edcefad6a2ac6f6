//! The interface through which a node that drains connections waits for the load balancers and DNS servers.

use std::time::Duration;

use futures::future::BoxFuture;
use muster_core::id::Revision;

/// The longest wait for the other nodes. A healthy cluster needs milliseconds.
pub const ROUTING_TIME: Duration = Duration::from_secs(3);

/// The load balancers and DNS servers of all nodes.
pub trait Routers: Send + Sync {
    /// Returns when all that respond have seen this revision, and after [`ROUTING_TIME`] at the latest.
    fn await_revision(&self, revision: Revision) -> BoxFuture<'_, ()>;
}

/// For an agent that runs without a cluster.
#[derive(Clone, Copy, Debug)]
pub struct NoRouters;

impl Routers for NoRouters {
    fn await_revision(&self, _revision: Revision) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}

/// A load balancer uses an instance for this long after it last knew that the instance's port belongs to the service: from an
/// agent whose state is current, or from a successful connect within that time. It covers three probes.
pub const ROUTE_VALIDITY: Duration = Duration::from_secs(5);

/// Returns the time for which the port of a published service stays closed before another service may open it. It outlasts
/// every route to the port: an agent's state counts as current for one lease, and a connect may take a quarter of a lease.
#[must_use]
pub fn port_reuse_delay(lease: Duration) -> Duration {
    ROUTE_VALIDITY + lease + lease / 4
}

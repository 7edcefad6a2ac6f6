//! The state of this node's load balancer.

use muster_core::id::Revision;

/// The latest report of the load balancer.
#[derive(Clone, Debug, Default)]
pub struct BalancerStatus {
    /// The latest revision with which the balancer's table agrees; `None` if no balancer runs on this node.
    pub revision: Option<Revision>,
}

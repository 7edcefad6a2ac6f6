//! Runs this node's load balancer under the guard.

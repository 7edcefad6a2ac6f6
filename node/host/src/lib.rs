//! Runs the instances assigned to this host: reconciler, drivers, health checks, guard client and task logs.
//!
//! # Where to make a change
//!
//! - Health check types: `agent/health/`.
//! - The agent's side of a database: `agent/replica.rs`.
//! - Containers: the choice of a network in `driver/container/network.rs`, messages about registry credentials in
//!   `agent/images/login.rs`, the removal of images in `agent/images/removal.rs`.
//! - Jobs: the steps in `agent/instance/attempt.rs`, the logs in `task_logs/attempts.rs`. The guard keeps the record of each attempt.
//! - Hosts that can serve a virtual IP: `agent/paths/vips.rs`.
//! - Connection draining: the decision in `agent/instance/drain.rs`, the count in `connections/`, and the delay before another service
//!   reuses a port in `agent/draining/released_ports.rs`.
//! - Usage for autoscaling: `agent/usage.rs`.
//! - Updates of a task's files: `agent/files/`.

#![forbid(unsafe_code)]

pub mod agent;
pub mod connections;
pub mod driver;
pub mod guard_link;
pub mod task_logs;

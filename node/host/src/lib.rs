//! Runs the instances assigned to this host: reconciler, drivers, health checks, guard client and task logs.

#![forbid(unsafe_code)]

pub mod agent;
pub mod connections;
pub mod driver;
pub mod guard_link;
pub mod task_logs;

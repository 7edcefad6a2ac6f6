//! The `muster` binary: the command line, host monitoring, and the start-up code that assembles an agent.

#![forbid(unsafe_code)]

mod autoscaler;
mod backups;
mod balancer;
pub mod command;
mod dns;
mod fencer;
mod freshness;
mod guard_session;
mod hooks;
pub mod http_api;
mod jobs;
mod leadership;
pub mod monitor;
pub mod node;
mod notices;
pub mod program;
pub mod telemetry;
mod traces;
mod ui;

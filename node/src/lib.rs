//! The `muster` binary: the command line, host monitoring, and the start-up code that assembles an agent.
//!
//! # Where to make a change
//!
//! - Start-up: `node.rs` and `node/parts.rs`.
//! - Schedules of backups and jobs, fence agents, hooks, trace spans and autoscaler samples: `leader/`.
//! - Probes of the host, the load balancer's table and processes, and DNS listeners: `local/`. `local/freshness.rs` decides when an
//!   agent answers `SERVFAIL`.
//! - Authentication of HTTP requests, `ui.listen` and OpenID Connect: `web/`.
//! - Disaster recovery: the command in `command/recover/`, the `Superseded` notice in `notices.rs`.

#![forbid(unsafe_code)]

pub mod command;
mod daemon;
mod database_signer;
mod guard_session;
mod leader;
mod local;
pub mod node;
mod notices;
pub mod program;
pub mod telemetry;
mod web;

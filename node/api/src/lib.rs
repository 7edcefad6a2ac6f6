//! The agent's API: operations, and the gRPC and HTTP servers that expose them.
//!
//! ```text
//!   grpc ─┐         ┌─ reads, checked writes ──▶ leader (ops::forward)
//!         ├─▶ ops ──┼─ other writes ───────────▶ Proposer (ops::submit)
//!   http ─┘         ├─ dry runs, events ───────▶ local state
//!                   └─ logs, signals, exec ────▶ the nodes that run the tasks (ops::forward)
//! ```
//!
//! **Architecture invariant:** this crate reaches the controller and the agent only through their handles.
//!
//! # Where to make a change
//!
//! - Status messages: `ops/view/` builds them from the state.
//! - Backups: `ops/backup/`.
//! - Hooks: retries and the cursor in `ops/hooks/progress.rs`, requests and commands in `ops/hooks/sender.rs`.
//! - The separation of HTTP from gRPC on one port: `grpc/shared_port.rs`.

#![forbid(unsafe_code)]

pub mod autoscaler_status;
pub mod balancer_status;
pub mod dns_status;
mod grpc;
pub mod handles;
pub mod http;
pub mod ingress_status;
mod methods;
mod ops;
pub mod subprocess;
pub mod supplied_certificates;
pub mod trace_status;
pub mod usage_history;
pub mod voter_clocks;

pub use self::grpc::{Api, InProcess, serve};
pub use self::ops::{backup, hooks, joining, restore};
use self::ops::{local_routes, local_status};

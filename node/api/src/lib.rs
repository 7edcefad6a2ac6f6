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

#![forbid(unsafe_code)]

pub mod autoscaler_status;
pub mod balancer_status;
pub mod dns_status;
mod grpc;
pub mod handles;
pub mod http;
mod ops;
pub mod subprocess;
pub mod trace_status;
pub mod voter_clocks;

pub use self::grpc::{Api, InProcess, serve};
use self::ops::local_status;
pub use self::ops::{backup, hooks, joining, restore};

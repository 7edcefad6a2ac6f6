//! The TCP load balancer for published ports and routes: `muster balance`.
//!
//! ```text
//!   agent ──Unix socket──▶ control thread ──▶ event loop ◀── clients
//!          (table, reports,                       │
//!           listening sockets)                    └──▶ instances
//! ```
//!
//! The balancer knows nothing of the cluster. It serves the last [`table::Table`] that it was given, so it does not depend on
//! a running agent. [`policy`] holds the decisions, without I/O or clocks.

pub mod control;
mod log;
pub mod policy;
pub mod program;
pub mod proxy_header;
pub mod report;
pub mod server;
pub mod sticky;
pub mod table;

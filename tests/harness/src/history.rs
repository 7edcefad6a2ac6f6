//! Histories of the operator API. Concurrent clients read, write and compare-and-set through any agent while hosts fail. Their
//! requests and responses are checked for linearizability one register at a time, because a history is linearizable if and only
//! if the history of each register is.
//!
//! ```text
//!   clients ──▶ any agent          each call: invoked, returned, outcome      per register: is there an order?
//!      └──────────────▶ recorder ─────────────────────────────────────────────▶ judge ──▶ verdict
//! ```
//! A call with an unknown outcome (no response) may have taken effect at any time after it was sent, or never.

pub mod clients;
pub mod judge;
pub mod operation;
pub mod recorder;
pub mod registers;

pub use clients::Clients;
pub use judge::{Verdict, judge};
pub use operation::{Call, Operation, Value};
pub use recorder::Recorder;

//! A fault campaign on real processes: each round injects a fault, heals it, and requires all services to run again.
//!
//! ```text
//!   seed ─▶ schedule ─▶ round: inject, wait, heal, everything runs ─▶ invariants ─▶ tally
//!                         │ services stamp, clients count and record      ▲
//!                         └───────────────────────────────────────────────┘
//! ```
//! The checks use only the observations of the services and the clients. A violation is *wrong* (a guarantee was broken) or
//! *late* (a time bound was missed, after subtracting the machine's own stalls). A seed determines the order, the targets and the
//! durations of the faults, but not their exact timing relative to the processes.

pub mod counter;
pub mod fault;
pub mod invariants;
pub mod ledger;
mod limits;
pub mod options;
pub mod play;
pub mod round;
pub mod scene;
pub mod schedule;
pub mod services;
pub mod story;
pub mod tally;

pub use options::Options;
pub use play::play;
pub use scene::Scene;
pub use tally::Tally;

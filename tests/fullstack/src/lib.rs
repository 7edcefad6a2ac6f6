//! The full-stack simulation: many hosts in one process. It runs the unmodified agent, with openraft, tonic, the controller, the
//! API and the lease voter, on a simulated network, disks and clocks. A seed determines every message of a run.
//!
//! ```text
//!   World ── step ──▶ Network   what is due arrives
//!         ├─ step ──▶ Machine   clocks, tasks, the kernel's timer
//!         ├─ step ──▶ Process   agent · guard · operators, each a runtime of its own
//!         └─ Faults, then peace ──▶ Checker: one file for each promise
//! ```

pub mod agent;
pub mod database;
pub mod disk;
pub mod faults;
pub mod guard;
pub mod invariants;
pub mod kernel;
pub mod machine;
pub mod mutant;
pub mod network;
pub mod operators;
pub mod pairs;
pub mod planning;
pub mod process;
pub mod programs;
pub mod run;
pub mod runner;
pub mod tasks;
pub mod trace;
pub mod world;

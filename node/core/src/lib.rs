//! The pure core of Muster: it makes the decisions, and its callers perform the I/O.
//!
//! # Where to make a change
//!
//! - Restarts and the order of tasks: `lifecycle.rs` and `lifecycle/order.rs`.
//! - Validation of a plan that was computed from an older state: `state/apply/placements/late.rs`.
//! - The choice of voters: `control_plane/choice.rs`; the safety of a step is in `control_plane.rs`.
//! - Readiness of an instance: `state/endpoint.rs`, which the API, DNS, the load balancer, templates and the autoscaler all use.
//! - Health of a promotable service: `problem/replication.rs`.
//! - Refusal of a drill: `state/failover/drill.rs`.
//! - A job's queue, attempts and history: `state/apply/jobs.rs`.
//! - Autoscaling: `autoscale.rs`.
//! - Replicated volumes: the record's rules in `volume.rs`, and those of hosts in `volume/host.rs`.
//! - The memory of the services' data, and the check of changes that would replace it: `data.rs`.
//! - Audit records of logged commands: `audit/describe.rs`.

#![forbid(unsafe_code)]
#![warn(clippy::iter_over_hash_type, clippy::float_arithmetic, clippy::wildcard_enum_match_arm)]

pub mod audit;
pub mod autoscale;
pub mod backoff;
pub mod calendar;
pub mod check;
pub mod clock_skew;
pub mod command;
pub mod control_plane;
pub mod data;
pub mod detector;
pub mod event;
pub mod id;
pub mod lease;
pub mod lifecycle;
pub mod plan;
pub mod probe;
pub mod problem;
pub mod promotion;
pub mod reason;
pub mod redact;
pub mod refusal;
pub mod repository;
pub mod scheduler;
pub mod spec;
pub mod state;
pub mod time;
pub mod volume;
pub mod voter_rollback;

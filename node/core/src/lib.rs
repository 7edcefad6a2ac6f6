//! The pure core of Muster: it makes the decisions, and its callers perform the I/O.

#![forbid(unsafe_code)]
#![warn(clippy::iter_over_hash_type, clippy::float_arithmetic, clippy::wildcard_enum_match_arm)]

pub mod audit;
pub mod autoscale;
pub mod calendar;
pub mod check;
pub mod clock_skew;
pub mod command;
pub mod control_plane;
pub mod detector;
pub mod event;
pub mod id;
pub mod lease;
pub mod lifecycle;
pub mod plan;
pub mod problem;
pub mod promotion;
pub mod refusal;
pub mod scheduler;
pub mod spec;
pub mod state;
pub mod time;

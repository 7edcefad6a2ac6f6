//! The `muster` binary: the command line, host monitoring, and the start-up code that assembles an agent.

#![forbid(unsafe_code)]

pub mod command;
mod guard_session;
mod leader;
mod local;
pub mod node;
mod notices;
pub mod program;
pub mod telemetry;
mod web;

//! Promotable services: a seeded simulation of the production rules against simulated databases, its mutants, and directed
//! tests of the decisions that do not concern safety. [`volumes`] checks the promotion of replicated volumes, and
//! [`voters`] the election of a leader after the rollback of a voter. See
//! `docs/internals/proof.md`.

#![allow(clippy::unwrap_used, reason = "tests; functions beside the tests are not exempted")]

/// Adds a line to the trace of a run, if it is being traced.
macro_rules! note {
    ($world:expr, $($text:tt)*) => {
        if let Some(trace) = &mut $world.trace {
            trace.push(format!($($text)*));
        }
    };
}

mod agent;
mod checks;
mod database;
mod decisions;
mod faults;
mod mutants;
mod random;
mod regions;
mod runner;
mod scenarios;
mod simulation;
mod upgrades;
mod volumes;
mod voters;
mod world;

//! The schedules of jobs: cron expressions, time zones, and the decision which ticks to fire (LEASES.md R24).
//!
//! Nothing here reads a clock. The only input besides the arguments is the time zone database.
//!
//! # Where to make a change
//!
//! - The firing of ticks: first the simulation in `tests/firing/`, then `firing.rs`.

#![forbid(unsafe_code)]

mod clocks;
pub mod crontab;
mod firing;
mod pattern;
mod schedule;
mod zone;

pub use clocks::VoterClocks;
pub use firing::{GRACE_PERIOD, next_firing};
use muster_core::spec::ServiceSpec;
use muster_core::spec::validate::SpecError;
pub use schedule::Schedule;

/// Why a schedule cannot be used. The path is the key `schedule` or `zone`.
pub type ScheduleError = SpecError;

/// Checks the schedules of a job and of a service's backups.
///
/// # Errors
/// See [`Schedule::new`].
pub fn check(spec: &ServiceSpec) -> Result<(), SpecError> {
    if let Some(expression) = &spec.backup.schedule {
        pattern::Pattern::parse(expression)
            .map_err(|error| SpecError { path: "backup.schedule".to_owned(), ..error })?;
    }
    let schedule = spec.job.as_ref().and_then(|job| job.schedule.as_ref());
    schedule.map_or(Ok(()), |schedule| Schedule::new(schedule).map(drop))
}

//! The decision which ticks to fire, alone and together with the replicated state (LEASES.md R24).

mod catch_up;
mod decision;
mod ledger;
mod simulation;

use muster_core::command::Command;
use muster_core::id::ServiceName;
use muster_core::spec::job::{Missed, Overlap, ScheduleSpec};
use muster_core::spec::{JobSpec, Mode, Restart, ServiceSpec};
use muster_core::state::State;
use muster_core::state::job::{Job, JobCommand};
use muster_core::time::Timestamp;

fn name() -> ServiceName {
    ServiceName::new("report").expect("a valid name")
}

fn job(state: &State) -> &Job {
    state.job(&name()).expect("the job")
}

fn at(text: &str) -> Timestamp {
    Timestamp(text.parse::<jiff::Timestamp>().expect("a timestamp").as_millisecond().unsigned_abs())
}

/// Creates or changes the job, whose zone is Europe/Berlin.
fn put(cron: &str, missed: Missed, overlap: Overlap) -> Command {
    let mut tasks = muster_fixtures::service("any").tasks;
    tasks.iter_mut().for_each(|task| task.restart = Restart::Once);
    let schedule = Some(ScheduleSpec { cron: cron.to_owned(), zone: "Europe/Berlin".to_owned(), missed });
    let job = Some(JobSpec { schedule, overlap, ..JobSpec::default() });
    let spec = ServiceSpec { job, ..ServiceSpec::with_defaults(name(), Mode::Job, tasks) };
    Command::PutServices { services: vec![spec], if_revision: None }
}

fn on_job(command: JobCommand) -> Command {
    Command::Job { service: name(), command }
}

//! The commands of feature level 13.

use std::time::Duration;

use muster_core::command::{Command, StopCause, Stopped};
use muster_core::id::{BootId, Generation, NodeId, Revision, SessionId, TaskName};
use muster_core::spec::job::{JobSpec, Missed, OnLost, Overlap, ScheduleSpec};
use muster_core::spec::{Mode, ServiceSpec};
use muster_core::state::job::{Firing, JobCommand, RunOutcome, RunResult, Tick, TickRange};
use muster_core::time::Timestamp;

use super::{db, slot, spec};

pub fn commands() -> Vec<Command> {
    let job = JobSpec {
        schedule: Some(ScheduleSpec {
            cron: "30 2 * * *".to_owned(),
            zone: "Europe/Oslo".to_owned(),
            missed: Missed::All,
        }),
        timeout: Some(Duration::from_secs(60)),
        overlap: Overlap::Replace,
        on_lost: OnLost::Retry,
        retries: 2,
        release_of: None,
    };
    let mut service = ServiceSpec { mode: Mode::Job, job: Some(job), ..spec() };
    service.tasks[0].after = Some([TaskName::new("setup").expect("a legal name")].into());
    let tick = |key| Tick { key, at: Timestamp(key * 1000) };
    let missed = Some(TickRange { first: tick(60), last: tick(120), count: 2 });
    let result =
        RunResult { outcome: RunOutcome::TimedOut, exit_code: Some(143), message: "slow".to_owned() };
    let of_job = [
        JobCommand::Fire(Firing { epoch: Revision(5), missed, tick: Some(tick(180)), is_catching_up: true }),
        JobCommand::Run,
        JobCommand::Cancel(Some(Revision(9))),
        JobCommand::Cancel(None),
        JobCommand::Rewind(Timestamp(7000)),
    ];
    let stopped = Stopped {
        slot: slot(),
        node: NodeId(1),
        session: Some(SessionId(3)),
        generation: Generation(7),
        guard_boot: Some(BootId(4)),
        why: StopCause::Finished(result),
    };
    let others =
        [Command::PutServices { services: vec![service], if_revision: None }, Command::Stopped(stopped)];
    of_job.into_iter().map(|command| Command::Job { service: db(), command }).chain(others).collect()
}

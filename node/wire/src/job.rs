//! Jobs: their settings, commands and stored state.

use std::sync::Arc;
use std::time::Duration;

use muster_core::command::Command;
use muster_core::id::{Generation, Revision, ServiceName};
use muster_core::spec::file::Named;
use muster_core::spec::job::{JobSpec, Missed, OnLost, Overlap, ScheduleSpec};
use muster_core::state::job::{
    Attempt, Cursor, Firing, HistoryEntry, Job, JobCommand, JobTotals, Run, RunEnd, RunOutcome, RunResult,
    SkipReason, Tick, TickRange,
};
use muster_core::time::Timestamp;
use muster_proto::v1;
use muster_proto::v1::job_command::Command as Wire;
use muster_proto::v1::stored_job::Cursor as WireCursor;
use muster_proto::v1::stored_job_entry::{Entry, Skipped, Unknown};

use crate::error::{DecodeError, at_position, node_name, required, service_name, to_ms};

/// The inverse of [`at_position`].
fn position_of<T: PartialEq>(all: &[T], value: &T) -> u32 {
    (0..).zip(all).find(|(_, other)| *other == value).map_or(0, |(position, _)| position)
}

/// The settings of a job as a message.
#[must_use]
pub fn job_spec_to_proto(job: &JobSpec) -> v1::JobSpec {
    v1::JobSpec {
        schedule: job.schedule.as_ref().map(|schedule| v1::JobSchedule {
            cron: schedule.cron.clone(),
            zone: schedule.zone.clone(),
            missed: position_of(Missed::VALUES, &schedule.missed),
        }),
        timeout_ms: job.timeout.map(to_ms),
        overlap: position_of(Overlap::VALUES, &job.overlap),
        retry_when_lost: job.on_lost == OnLost::Retry,
        retries: job.retries,
        release_of: job.release_of.as_ref().map(ToString::to_string),
    }
}

pub(crate) fn job_spec_from_proto(job: v1::JobSpec) -> Result<JobSpec, DecodeError> {
    let schedule = |schedule: v1::JobSchedule| {
        let missed = at_position(Missed::VALUES, schedule.missed, "job.schedule.missed")?;
        Ok(ScheduleSpec { cron: schedule.cron, zone: schedule.zone, missed })
    };
    Ok(JobSpec {
        schedule: job.schedule.map(schedule).transpose()?,
        timeout: job.timeout_ms.map(Duration::from_millis),
        overlap: at_position(Overlap::VALUES, job.overlap, "job.overlap")?,
        on_lost: if job.retry_when_lost { OnLost::Retry } else { OnLost::GiveUp },
        retries: job.retries,
        release_of: job.release_of.map(|name| service_name(&name, "job.release_of")).transpose()?,
    })
}

pub(crate) fn command_to_proto(service: &ServiceName, command: JobCommand) -> v1::JobCommand {
    let command = match command {
        JobCommand::Fire(firing) => Wire::Fire(v1::JobFiring {
            epoch: firing.epoch.0,
            missed: firing.missed.map(range_to_proto),
            tick: firing.tick.map(tick_to_proto),
            catching_up: firing.is_catching_up,
        }),
        JobCommand::Run => Wire::Run(true),
        JobCommand::Cancel(Some(run)) => Wire::CancelRun(run.0),
        JobCommand::Cancel(None) => Wire::CancelAll(true),
        JobCommand::Rewind(to) => Wire::RewindToMs(to.0),
    };
    v1::JobCommand { service: service.as_str().to_owned(), command: Some(command) }
}

pub(crate) fn command_from_proto(message: &v1::JobCommand) -> Result<Command, DecodeError> {
    let command = match required(message.command, "job.command")? {
        Wire::Fire(firing) => JobCommand::Fire(Firing {
            epoch: Revision(firing.epoch),
            missed: firing.missed.map(range_from_proto).transpose()?,
            tick: firing.tick.map(tick_from_proto),
            is_catching_up: firing.catching_up,
        }),
        Wire::Run(_) => JobCommand::Run,
        Wire::CancelRun(run) => JobCommand::Cancel(Some(Revision(run))),
        Wire::CancelAll(_) => JobCommand::Cancel(None),
        Wire::RewindToMs(to) => JobCommand::Rewind(Timestamp(to)),
    };
    Ok(Command::Job { service: service_name(&message.service, "job.service")?, command })
}

fn tick_to_proto(tick: Tick) -> v1::JobTick {
    v1::JobTick { key: tick.key, at_ms: tick.at.0 }
}

fn tick_from_proto(tick: v1::JobTick) -> Tick {
    Tick { key: tick.key, at: Timestamp(tick.at_ms) }
}

fn range_to_proto(ticks: TickRange) -> v1::JobTickRange {
    v1::JobTickRange {
        first: Some(tick_to_proto(ticks.first)),
        last: Some(tick_to_proto(ticks.last)),
        count: ticks.count,
    }
}

fn range_from_proto(ticks: v1::JobTickRange) -> Result<TickRange, DecodeError> {
    Ok(TickRange {
        first: tick_from_proto(required(ticks.first, "job.ticks.first")?),
        last: tick_from_proto(required(ticks.last, "job.ticks.last")?),
        count: ticks.count,
    })
}

pub(crate) fn result_to_proto(result: &RunResult) -> v1::StoredRunResult {
    v1::StoredRunResult {
        outcome: position_of(&RunOutcome::ALL, &result.outcome),
        exit_code: result.exit_code,
        message: result.message.clone(),
    }
}

pub(crate) fn result_from_proto(result: v1::StoredRunResult) -> Result<RunResult, DecodeError> {
    let outcome = at_position(&RunOutcome::ALL, result.outcome, "run.outcome")?;
    Ok(RunResult { outcome, exit_code: result.exit_code, message: result.message })
}

fn end_to_proto(end: &RunEnd) -> v1::StoredRunEnd {
    v1::StoredRunEnd { at_ms: end.at.0, result: Some(result_to_proto(&end.result)) }
}

fn end_from_proto(end: v1::StoredRunEnd) -> Result<RunEnd, DecodeError> {
    Ok(RunEnd {
        at: Timestamp(end.at_ms),
        result: result_from_proto(required(end.result, "run.end.result")?)?,
    })
}

fn run_to_proto(run: &Run) -> v1::StoredRun {
    let attempt = |attempt: &Attempt| v1::StoredAttempt {
        node: attempt.node.as_str().to_owned(),
        generation: attempt.generation.0,
        started_ms: attempt.started.0,
        end: attempt.end.as_ref().map(end_to_proto),
    };
    v1::StoredRun {
        id: run.id.0,
        tick: run.tick.map(tick_to_proto),
        queued_ms: run.queued.0,
        attempts: run.attempts.iter().map(attempt).collect(),
        cancelled: run.cancelled.clone(),
        replaced_by: run.replaced_by.map(|id| id.0),
        end: run.end.as_ref().map(end_to_proto),
    }
}

fn run_from_proto(run: v1::StoredRun) -> Result<Arc<Run>, DecodeError> {
    let attempt = |attempt: v1::StoredAttempt| {
        Ok(Attempt {
            node: node_name(&attempt.node, "run.attempt.node")?,
            generation: Generation(attempt.generation),
            started: Timestamp(attempt.started_ms),
            end: attempt.end.map(end_from_proto).transpose()?,
        })
    };
    Ok(Arc::new(Run {
        id: Revision(run.id),
        tick: run.tick.map(tick_from_proto),
        queued: Timestamp(run.queued_ms),
        attempts: run.attempts.into_iter().map(attempt).collect::<Result<_, DecodeError>>()?,
        cancelled: run.cancelled,
        replaced_by: run.replaced_by.map(Revision),
        end: run.end.map(end_from_proto).transpose()?,
    }))
}

fn entry_to_proto(entry: &HistoryEntry) -> v1::StoredJobEntry {
    let entry = match entry {
        HistoryEntry::Run(run) => Entry::Run(run_to_proto(run)),
        HistoryEntry::Skipped { ticks, reason } => Entry::Skipped(Skipped {
            ticks: Some(range_to_proto(*ticks)),
            reason: position_of(&SkipReason::ALL, reason),
        }),
        HistoryEntry::Unknown { from, to } => Entry::Unknown(Unknown { from_ms: from.0, to_ms: to.0 }),
    };
    v1::StoredJobEntry { entry: Some(entry) }
}

fn entry_from_proto(entry: v1::StoredJobEntry) -> Result<HistoryEntry, DecodeError> {
    Ok(match required(entry.entry, "job.history.entry")? {
        Entry::Run(run) => HistoryEntry::Run(run_from_proto(run)?),
        Entry::Skipped(skipped) => HistoryEntry::Skipped {
            ticks: range_from_proto(required(skipped.ticks, "job.history.ticks")?)?,
            reason: at_position(&SkipReason::ALL, skipped.reason, "job.history.reason")?,
        },
        Entry::Unknown(Unknown { from_ms, to_ms }) => {
            HistoryEntry::Unknown { from: Timestamp(from_ms), to: Timestamp(to_ms) }
        }
    })
}

pub(crate) fn job_to_proto(job: &Job) -> v1::StoredJob {
    v1::StoredJob {
        epoch: job.epoch.0,
        cursor: Some(match job.cursor {
            Cursor::Since(at) => WireCursor::SinceMs(at.0),
            Cursor::After(tick) => WireCursor::After(tick_to_proto(tick)),
        }),
        queue: job.queue.iter().map(|run| run_to_proto(run)).collect(),
        history: job.history.iter().map(entry_to_proto).collect(),
        last_run: job.last_run.as_deref().map(run_to_proto),
        last_success_ms: job.last_success.map(|at| at.0),
        runs: job.totals.runs.to_vec(),
        skipped: job.totals.skipped.to_vec(),
    }
}

pub(crate) fn job_from_proto(job: v1::StoredJob) -> Result<Box<Job>, DecodeError> {
    fn counters<const N: usize>(stored: &[u64]) -> [u64; N] {
        std::array::from_fn(|position| stored.get(position).copied().unwrap_or_default())
    }
    Ok(Box::new(Job {
        epoch: Revision(job.epoch),
        cursor: match required(job.cursor, "job.cursor")? {
            WireCursor::SinceMs(at) => Cursor::Since(Timestamp(at)),
            WireCursor::After(tick) => Cursor::After(tick_from_proto(tick)),
        },
        queue: job.queue.into_iter().map(run_from_proto).collect::<Result<_, _>>()?,
        history: job.history.into_iter().map(entry_from_proto).collect::<Result<_, _>>()?,
        last_run: job.last_run.map(run_from_proto).transpose()?,
        last_success: job.last_success_ms.map(Timestamp),
        totals: JobTotals { runs: counters(&job.runs), skipped: counters(&job.skipped) },
    }))
}

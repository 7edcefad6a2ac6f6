//! Converts the guard's record of an attempt to the result that is reported to the cluster.

use muster_core::command::StopCause;
use muster_core::id::{NodeName, TaskName};
use muster_core::lifecycle::{Exit, is_holder};
use muster_core::spec::duration::Time;
use muster_core::spec::{ServiceSpec, TaskSpec};
use muster_core::state::job::{RunOutcome, RunResult};
use muster_guard::protocol::{AttemptRecord, ExitHow, Refusal, Verdict};

use crate::driver::under_guard::{cause_of, reason};

/// As in shells, the status of a killed task is this plus the signal.
const SIGNALLED: i32 = 128;

/// Whether all tasks have succeeded. The holders of mounts run until they are stopped.
pub(super) fn is_complete(spec: &ServiceSpec, record: &AttemptRecord) -> bool {
    unfinished(spec, record).is_none()
}

fn unfinished<'a>(spec: &'a ServiceSpec, record: &AttemptRecord) -> Option<&'a TaskSpec> {
    spec.tasks.iter().find(|task| !is_holder(task) && !record.succeeded.contains(&task.name))
}

/// The result of an attempt that has ended. `is_revoked`: the cluster has asked for it to stop.
pub(super) fn of(spec: &ServiceSpec, record: &AttemptRecord, is_revoked: bool, node: &NodeName) -> StopCause {
    let not_started = |task: &TaskName, why: String| {
        RunResult::new(RunOutcome::Failed, format!("task {task} {}", Exit::NotStarted(why)))
    };
    StopCause::Finished(match (&record.verdict, unfinished(spec, record)) {
        (Some(Verdict::Exited { task, how, was_ready }), _) => exited(spec, task, *how, *was_ready),
        (Some(Verdict::Refused { task, refusal }), _) => {
            not_started(task, cause_of(refusal.clone(), node.clone()).to_string())
        }
        (Some(Verdict::NotStarted { task, why }), _) => not_started(task, why.clone()),
        // The time limit may pass between the end of the last task and the return of the agent.
        (Some(Verdict::Closed | Verdict::TimedOut) | None, None) => RunResult::new(RunOutcome::Succeeded, ""),
        (Some(Verdict::TimedOut), Some(task)) => {
            let limit = Time(spec.job.as_ref().and_then(|job| job.timeout).unwrap_or_default());
            let progress = if record.started.contains(&task.name) { "finished" } else { "started" };
            RunResult::new(
                RunOutcome::TimedOut,
                format!("task {} had not {progress} after {limit}", task.name),
            )
        }
        (Some(Verdict::Interrupted { task }), _) if !is_revoked => RunResult::new(
            RunOutcome::Lost,
            format!("task {task} was interrupted on its host, so it is unknown whether the work was done"),
        ),
        (Some(Verdict::Closed | Verdict::Interrupted { .. }) | None, _) => return StopCause::Revoked,
    })
}

/// The result of an attempt for which the guard keeps no record.
pub(super) fn without_record(refusal: &Refusal, is_revoked: bool, node: &NodeName) -> StopCause {
    let (outcome, message) = match refusal {
        _ if is_revoked => return StopCause::Revoked,
        Refusal::GenerationRevoked { .. } => {
            (RunOutcome::Lost, format!("the guard on {node} no longer has a record of it"))
        }
        other => (RunOutcome::Failed, other.to_string()),
    };
    StopCause::Finished(RunResult::new(outcome, message))
}

/// The task whose log has the cause of its failure, and the description that refers to that log.
pub(super) fn unexplained(spec: &ServiceSpec, record: &AttemptRecord) -> Option<(TaskName, String)> {
    let Some(Verdict::Exited { task, how, was_ready }) = &record.verdict else { return None };
    let declared = spec.tasks.iter().find(|declared| declared.name == *task)?;
    Some((task.clone(), start_failure(declared, *how, *was_ready).filter(|why| reason::is_in_log(why))?))
}

/// The meaning of an exit status that a runner reserves for a failed start.
fn start_failure(task: &TaskSpec, how: ExitHow, was_ready: bool) -> Option<String> {
    match how {
        ExitHow::Code(status) if !was_ready => task.driver.meaning(status),
        ExitHow::Code(_) | ExitHow::Signal(_) => None,
    }
}

fn exited(spec: &ServiceSpec, task: &TaskName, how: ExitHow, was_ready: bool) -> RunResult {
    let declared = spec.tasks.iter().find(|declared| declared.name == *task);
    let (exit, status) = match how {
        // The status of a killed container arrives as an exit status of its runner. Here the runner itself was killed.
        ExitHow::Signal(_) if declared.is_some_and(|task| task.driver.as_container().is_some()) => {
            let message = format!("the exit status of the container of task {task} is unknown");
            return RunResult::new(RunOutcome::Lost, message);
        }
        ExitHow::Signal(signal) => (Exit::Signal(signal), SIGNALLED.saturating_add(signal)),
        ExitHow::Code(status) => (Exit::Status(status), status),
    };

    let why = declared.and_then(|task| start_failure(task, how, was_ready));
    RunResult {
        outcome: RunOutcome::Failed,
        exit_code: if declared.is_some_and(is_holder) { None } else { u32::try_from(status).ok() },
        message: format!("task {task} {}", why.map_or(exit, Exit::NotStarted)),
    }
}

//! Builds the status, the history and the problems of jobs.

mod next_tick;
mod stalled;

use std::time::Duration;

use muster_core::id::{Revision, ServiceName};
use muster_core::problem::kind;
use muster_core::refusal::Refusal;
use muster_core::state::job::{Attempt, HistoryEntry, Job, Run, RunEnd, RunOutcome};
use muster_core::state::service::Service;
use muster_core::state::slot::InstanceState;
use muster_proto::v1;
use muster_proto::v1::job_history_entry::{Entry, Skipped, Unknown};
use muster_view::state::{HasState, RolloutState, RunState, ServiceState};

use super::problems::cluster_problem;
use super::{View, count};

/// A run that has had no node for this long is reported as unplaced. The scheduler normally places it within milliseconds.
const UNPLACED_AFTER: Duration = Duration::from_secs(3);
/// The maximum number of failed jobs that get a problem of their own.
const MAX_FAILED_LISTED: usize = 50;

impl View<'_> {
    /// The status and the history of a job, or of `only` one run.
    pub fn job(&self, name: &ServiceName, only: Option<Revision>) -> Result<v1::GetJobReply, Refusal> {
        let service = self.state.services.get(name).ok_or_else(|| Refusal::NoSuchService(name.clone()))?;
        let job = service.job.as_deref().ok_or_else(|| Refusal::Job {
            service: name.clone(),
            why: "it is not a job; only a service with mode = \"job\" has runs".to_owned(),
        })?;
        let mut status = self.service(name, service);
        self.explain_missing(vec![&mut status]);

        let of_run = |run: &Run| {
            let mut shown = run_status(run, 0);
            let head_of_queue = if shown.state() == RunState::Queued { job.current() } else { None };
            match head_of_queue {
                Some(first) if first.id == run.id => shown.message.clone_from(&status.reason),
                Some(first) => shown.message = format!("run {} has not finished", first.id),
                None if shown.state() == RunState::Running && status.state() == ServiceState::Starting => {
                    shown.message.clone_from(&status.reason);
                }
                None => {}
            }
            Entry::Run(shown)
        };
        let entries: Vec<Entry> = match only {
            Some(id) => job.runs().filter(|run| run.id == id).map(of_run).collect(),
            None => job.history.iter().map(entry).chain(job.queue.iter().map(|run| of_run(run))).collect(),
        };

        Ok(v1::GetJobReply {
            revision: self.state.revision.0,
            state: status.state,
            reason: status.reason,
            status: status.job.map(|status| *status),
            history: entries.into_iter().map(|entry| v1::JobHistoryEntry { entry: Some(entry) }).collect(),
            cursor_ms: job.cursor.at().0,
        })
    }

    /// Adapts the status of a service to a job, which is in its desired state without an instance.
    pub(super) fn consider_job(&self, service: &Service, job: &Job, status: &mut v1::ServiceStatus) {
        status.job = Some(Box::new(job_status(service, job)));
        // Each attempt starts with the spec of its time, so there is no rollout, unless the new version is held back.
        if !service.is_paused() {
            status.rollout_status =
                Some(v1::RolloutStatus { state: RolloutState::Done.to_string(), ..Default::default() });
        }
        if !service.wanted || status.state() == ServiceState::Down {
            return;
        }
        let state = match job.current() {
            None => ServiceState::Idle,
            Some(run) if run.open_attempt().is_some() => {
                if let Some(obstacle) = self.obstacle(&service.spec.name) {
                    status.wanted = 1;
                    status.running = 0;
                    status.healthy = 0;
                    status.state = ServiceState::Starting.to_string();
                    status.reason = obstacle;
                    return;
                }
                status.wanted = 1;
                status.running = 1;
                status.healthy = 1;
                ServiceState::Running
            }
            Some(run) if self.waited(job, run) < UNPLACED_AFTER => ServiceState::Queued,
            Some(_) => ServiceState::Unplaced,
        };
        status.state = state.to_string();
        status.reason.clear();
    }

    /// The reason why the current attempt has not started, once that has lasted.
    fn obstacle(&self, name: &ServiceName) -> Option<String> {
        let placement = self.state.slots_of(name).find_map(|(_, slot)| slot.current())?;
        let observed = &placement.observed;
        let is_held_up = !matches!(observed.state, InstanceState::Running | InstanceState::Stopping)
            && self.live_status.now.since(observed.since) >= UNPLACED_AFTER;
        if !is_held_up {
            return None;
        }

        let message = observed.message.as_ref()?;
        Some(format!("{name}/0 on {}: {message}", self.state.name_of(placement.node)))
    }

    /// How long the current run has been ready for a node.
    fn waited(&self, job: &Job, run: &Run) -> Duration {
        let last_attempts = job.runs().filter_map(|run| run.attempts.last());
        let slot_freed = last_attempts.rev().find_map(|attempt| Some(attempt.end.as_ref()?.at));
        self.live_status.now.since(run.queued.max(slot_freed.unwrap_or_default()))
    }

    /// One problem for each started job whose latest run did not succeed, and for each that has stopped completing.
    pub(super) fn job_problems(&self) -> Vec<v1::Problem> {
        // The problems of backups and of rollouts cover the generated jobs.
        let generated = &self.state.data_backups.jobs;
        let started = self.state.services.iter().filter(|(name, service)| {
            service.wanted && !generated.contains_key(*name) && service.spec.release_of().is_none()
        });
        let mut failed = started.clone().filter_map(|(name, service)| {
            let run = service.job.as_ref()?.last_run.as_deref()?;
            Some((name, run, run.end.as_ref().filter(|end| end.result.outcome != RunOutcome::Succeeded)?))
        });
        let listed = failed.by_ref().take(MAX_FAILED_LISTED).map(|(name, run, end)| v1::Problem {
            service: name.to_string(),
            ..cluster_problem(kind::JOB_FAILED, describe_failure(name, run, end))
        });
        let mut problems: Vec<v1::Problem> = listed.collect();
        let more = failed.count();
        if more > 0 {
            let message =
                format!("the latest runs of {more} more jobs did not succeed; see 'musterctl job list'");
            problems.push(cluster_problem(kind::JOB_FAILED, message));
        }
        let stalled = started.filter_map(|(name, service)| {
            let message = stalled::describe(name, service.job.as_ref()?)?;
            Some(v1::Problem { service: name.to_string(), ..cluster_problem(kind::JOB_STALLED, message) })
        });
        problems.extend(stalled.take(MAX_FAILED_LISTED));
        problems
    }
}

fn describe_failure(name: &ServiceName, run: &Run, end: &RunEnd) -> String {
    let verb = match end.result.outcome {
        RunOutcome::TimedOut => "timed out",
        RunOutcome::Lost => "was lost",
        RunOutcome::Succeeded | RunOutcome::Failed | RunOutcome::Cancelled => "failed",
    };
    let on = run.attempts.last().map(|attempt| format!(" on {}", attempt.node)).unwrap_or_default();
    format!(
        "run {id} of job {name} {verb}{on}: {}; see 'musterctl job logs {name} {id}', and repeat it with 'musterctl job run \
         {name}'",
        end.result.message,
        id = run.id
    )
}

fn job_status(service: &Service, job: &Job) -> v1::JobStatus {
    let spec = service.spec.job.as_ref();
    let schedule = if service.wanted { spec.and_then(|spec| spec.schedule.as_ref()) } else { None };
    let next = schedule.map(|schedule| next_tick::of(&service.spec.name, schedule, job.cursor)).transpose();
    let brief = |run: &Run| run_status(run, run.attempts.len().saturating_sub(1));
    v1::JobStatus {
        schedule: spec.and_then(|spec| muster_wire::job_spec_to_proto(spec).schedule),
        next_tick_ms: next.as_ref().ok().copied().flatten().flatten().map(|at| at.0),
        schedule_error: next.err().unwrap_or_default(),
        queued: count(job.queue.iter().filter(|run| run.open_attempt().is_none()).count()),
        current: job.current().map(brief),
        last: job.last_run.as_deref().map(brief),
        last_success_ms: job.last_success.map(|at| at.0),
    }
}

fn entry(entry: &HistoryEntry) -> Entry {
    match entry {
        HistoryEntry::Run(run) => Entry::Run(run_status(run, 0)),
        HistoryEntry::Skipped { ticks, reason } => Entry::Skipped(Skipped {
            first_ms: ticks.first.at.0,
            last_ms: ticks.last.at.0,
            count: ticks.count,
            reason: reason.as_str().to_owned(),
            message: reason.describe().to_owned(),
        }),
        HistoryEntry::Unknown { from, to } => Entry::Unknown(Unknown { from_ms: from.0, to_ms: to.0 }),
    }
}

/// A run without its first `omitted` attempts.
fn run_status(run: &Run, omitted: usize) -> v1::RunStatus {
    let result = run.end.as_ref().map(|end| &end.result);
    let state = match (result, &run.cancelled, run.open_attempt()) {
        (Some(result), ..) => RunState::from(result.outcome),
        (None, Some(_), _) => RunState::Cancelling,
        (None, None, Some(_)) => RunState::Running,
        (None, None, None) => RunState::Queued,
    };
    v1::RunStatus {
        id: run.id.0,
        state: state.to_string(),
        tick_ms: run.tick.map(|tick| tick.at.0),
        queued_ms: run.queued.0,
        started_ms: run.attempts.first().map(|attempt| attempt.started.0),
        ended_ms: run.end.as_ref().map(|end| end.at.0),
        exit_code: result.and_then(|result| result.exit_code),
        message: result.map(|result| &result.message).or(run.cancelled.as_ref()).cloned().unwrap_or_default(),
        attempts: (1..).zip(&run.attempts).skip(omitted).map(attempt_status).collect(),
    }
}

fn attempt_status((number, attempt): (u32, &Attempt)) -> v1::AttemptStatus {
    let result = attempt.end.as_ref().map(|end| &end.result);
    v1::AttemptStatus {
        number,
        node: attempt.node.to_string(),
        generation: attempt.generation.0,
        state: result.map_or(RunState::Running, |result| result.outcome.into()).to_string(),
        started_ms: attempt.started.0,
        ended_ms: attempt.end.as_ref().map(|end| end.at.0),
        exit_code: result.and_then(|result| result.exit_code),
        message: result.map(|result| result.message.clone()).unwrap_or_default(),
    }
}

//! The attempts of a run. Each is a placement in the job's exclusive slot, so R10 keeps two from overlapping (LEASES.md R23).

use std::sync::Arc;

use crate::command::{StopCause, Stopped};
use crate::event::{Event, EventKind};
use crate::id::{Generation, NodeId, Revision, ServiceName, SlotId};
use crate::spec::job::OnLost;
use crate::state::State;
use crate::state::job::{Attempt, Job, MAX_RESULT_BYTES, RunEnd, RunOutcome, RunResult};
use crate::state::slot::{Failure, Placement};

impl State {
    /// Records the placement that this entry has made, if the slot is a job's.
    pub(in crate::state::apply) fn begin_attempt(&mut self, slot: &SlotId, node: NodeId) {
        let generation = Generation(self.revision.0);
        let started = self.now;
        if let Some(node) = self.job(&slot.service).and_then(|_| self.node_name(node))
            && let Some(run) = self.job_mut(&slot.service).and_then(|job| job.queue.front_mut())
        {
            Arc::make_mut(run).attempts.push(Attempt { node, generation, started, end: None });
        }
    }

    /// Ends the attempt whose placement a host has reported as stopped.
    pub(in crate::state::apply) fn stop_attempt(
        &mut self,
        stopped: &Stopped,
        placement: &Placement,
        events: &mut Vec<Event>,
    ) {
        let cancelled =
            self.job(&stopped.slot.service).and_then(Job::current).and_then(|run| run.cancelled.clone());
        let result = match (&stopped.why, cancelled) {
            // A run that ended by itself before the cancellation reached it keeps its result.
            (StopCause::Finished(result), _) => result.clone(),
            (StopCause::Failed { message, .. }, _) => RunResult::new(RunOutcome::Failed, message),
            (StopCause::Revoked | StopCause::Killed { .. }, Some(why)) => {
                RunResult::new(RunOutcome::Cancelled, why)
            }
            (StopCause::Revoked | StopCause::Killed { .. }, None) => {
                RunResult::new(RunOutcome::Lost, format!("it was interrupted: {}", placement.reason))
            }
        };
        self.end_attempt(&stopped.slot, stopped.node, result, events);
    }

    /// Ends the open attempt, whose placement has just been removed. The run then finishes or waits for another attempt.
    pub(in crate::state::apply) fn end_attempt(
        &mut self,
        slot: &SlotId,
        node: NodeId,
        mut result: RunResult,
        events: &mut Vec<Event>,
    ) {
        let name = &slot.service;
        let at = self.now;
        let Some(spec) = self.services.get(name).and_then(|service| service.spec.job.as_ref()) else {
            return;
        };
        let is_retried = match result.outcome {
            RunOutcome::Failed | RunOutcome::TimedOut => true,
            RunOutcome::Lost => spec.on_lost == OnLost::Retry,
            RunOutcome::Succeeded | RunOutcome::Cancelled => false,
        };
        let most = usize::try_from(spec.attempts()).unwrap_or(usize::MAX);
        while result.message.len() > MAX_RESULT_BYTES {
            result.message.pop();
        }
        let Some(run) = self.job_mut(name).and_then(|job| job.queue.front_mut()).map(Arc::make_mut) else {
            return;
        };
        if let Some(attempt) = run.attempts.last_mut() {
            attempt.end = Some(RunEnd { at, result: result.clone() });
        }
        let id = run.id;
        let made = run.attempts.len();
        if !is_retried || made >= most || run.cancelled.is_some() {
            return self.finish_run(name, id, result, events);
        }
        let message = format!(
            "attempt {made} of {most} of run {id} of job {name} {} on {} and is repeated: {}",
            verb(result.outcome),
            self.name_of(node),
            result.message
        );
        events.push(self.instance_event(EventKind::JobRetried, slot, node, message).with("run", id));
        // The scheduler avoids a node with a failure, and backs off if there is no other.
        if result.outcome != RunOutcome::Lost {
            self.slots.entry(slot.clone()).or_default().failures.push(Failure {
                node,
                at,
                message: result.message,
                is_resolved: false,
                restarts: None,
            });
        }
    }

    /// Finishes a run that has no placement.
    pub(super) fn finish_run(
        &mut self,
        name: &ServiceName,
        id: Revision,
        result: RunResult,
        events: &mut Vec<Event>,
    ) {
        let was_current = self.job(name).and_then(Job::current).is_some_and(|run| run.id == id);
        let end = RunEnd { at: self.now, result: result.clone() };
        let Some(run) = self.job_mut(name).and_then(|job| job.finish(id, end)) else { return };
        if was_current {
            // Its failures do not count against the next run.
            self.slots.remove(&SlotId { service: name.clone(), index: 0 });
        }
        let node = run.attempts.last().map(|attempt| attempt.node.clone());
        let on = node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
        let cause = if result.message.is_empty() { String::new() } else { format!(": {}", result.message) };
        let kind = match result.outcome {
            RunOutcome::Succeeded => EventKind::JobSucceeded,
            RunOutcome::Failed | RunOutcome::TimedOut | RunOutcome::Lost => EventKind::JobFailed,
            RunOutcome::Cancelled => EventKind::JobCancelled,
        };
        let message = format!("run {id} of job {name} {}{on}{cause}", verb(result.outcome));
        let event = Event { node, ..self.service_event(kind, name, message) };
        let event = event.with("run", id).with("outcome", result.outcome.as_str());
        events.push(result.exit_code.into_iter().fold(event, |event, code| event.with("exit_code", code)));
    }
}

fn verb(outcome: RunOutcome) -> &'static str {
    match outcome {
        RunOutcome::Succeeded => "succeeded",
        RunOutcome::Failed => "failed",
        RunOutcome::TimedOut => "timed out",
        RunOutcome::Lost => "was lost",
        RunOutcome::Cancelled => "was cancelled",
    }
}

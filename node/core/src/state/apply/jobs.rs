//! Commands about jobs: ticks (LEASES.md R24), requests, cancellations and the cursor.

mod attempts;

use std::sync::Arc;

use super::{Applied, Effect};
use crate::calendar::UtcTime;
use crate::event::{Event, EventKind};
use crate::id::{Revision, ServiceName};
use crate::refusal::Refusal;
use crate::spec::job::Overlap;
use crate::spec::{Mode, ServiceSpec};
use crate::state::State;
use crate::state::job::{
    Cursor, Firing, HistoryEntry, Job, JobCommand, MAX_QUEUED_RUNS, Run, RunOutcome, RunResult, SkipReason,
    Tick, TickRange,
};
use crate::state::rules::Rules;
use crate::time::Timestamp;

impl State {
    pub(super) fn change_job(
        &mut self,
        name: &ServiceName,
        command: JobCommand,
        events: &mut Vec<Event>,
    ) -> Applied {
        let service = self.existing_service(name)?;
        let refuse = |why: &str| Err(Refusal::Job { service: name.clone(), why: why.to_owned() });
        let Some(job) = &service.job else {
            return refuse("it is not a job; only a service with mode = \"job\" has runs");
        };
        if self.is_held() {
            return refuse("jobs do not run until the disaster recovery is finished");
        }
        match command {
            JobCommand::Fire(firing) => {
                let has_schedule = service.spec.job.as_ref().is_some_and(|job| job.schedule.is_some());
                if !has_schedule || !continues(job, &firing) {
                    return refuse("the ticks are already settled, or the schedule has changed");
                }
                Ok(self.fire(name, firing, events))
            }
            JobCommand::Run => {
                if service.spec.release_of().and_then(|owner| self.undone_release(owner)).is_none() {
                    self.check_is_no_release_job(name)?;
                }
                match self.queue_run(name, None, None, events) {
                    Ok(()) => Ok(Effect::TOPOLOGY),
                    Err(reason) => refuse(&self.describe_refused_run(name, reason)),
                }
            }
            JobCommand::Cancel(Some(id)) if job.runs().all(|run| run.id != id) => {
                refuse(&format!("it has no run {id}; 'musterctl job history {name}' lists its runs"))
            }
            JobCommand::Cancel(only) => {
                let is_changed = self.cancel_runs(name, only, "an operator cancelled it", events);
                Ok(if is_changed { Effect::TOPOLOGY } else { Effect::NONE })
            }
            JobCommand::Rewind(to) if job.cursor.at() <= to => Ok(Effect::NONE),
            JobCommand::Rewind(to) => {
                let from = UtcTime(job.cursor.at().0);
                let message =
                    format!("the schedule of job {name} was set back from {from} to {}", UtcTime(to.0));
                self.reset_cursor(name, to);
                events.push(self.service_event(EventKind::JobRewound, name, message));
                Ok(Effect::CHANGED)
            }
        }
    }

    /// Refuses an operation that makes sense only for a service that keeps running.
    ///
    /// # Errors
    /// [`Refusal::Job`] if the service is a job.
    pub fn check_is_no_job(&self, name: &ServiceName, operation: &str) -> Result<(), Refusal> {
        if self.job(name).is_none() {
            return Ok(());
        }
        let why = format!(
            "a job cannot be {operation}; use 'musterctl job cancel {name}' and 'musterctl job run {name}'"
        );
        Err(Refusal::Job { service: name.clone(), why })
    }

    fn job_mut(&mut self, name: &ServiceName) -> Option<&mut Job> {
        // `get_mut` would copy the shared service even if it is no job.
        self.job(name)?;
        Arc::make_mut(self.services.get_mut(name)?).job.as_deref_mut()
    }

    /// R24: one entry moves the cursor, records the skipped ticks and queues the run.
    fn fire(&mut self, name: &ServiceName, firing: Firing, events: &mut Vec<Event>) -> Effect {
        if let Some(missed) = firing.missed {
            let is_stopped = self.services.get(name).is_some_and(|service| !service.wanted);
            self.skip_ticks(
                name,
                missed,
                if is_stopped { SkipReason::Stopped } else { SkipReason::Missed },
                events,
            );
        }
        let Some(tick) = firing.tick else { return Effect::CHANGED };
        let overlap = firing.is_catching_up.then_some(Overlap::Queue);
        if let Err(reason) = self.queue_run(name, Some(tick), overlap, events) {
            self.skip_ticks(name, tick.into(), reason, events);
            return Effect::CHANGED;
        }
        if let Some(job) = self.job_mut(name) {
            job.cursor = Cursor::After(tick);
        }
        Effect::TOPOLOGY
    }

    fn skip_ticks(
        &mut self,
        name: &ServiceName,
        ticks: TickRange,
        reason: SkipReason,
        events: &mut Vec<Event>,
    ) {
        if let Some(job) = self.job_mut(name) {
            job.skip(ticks, reason);
        }
        if reason == SkipReason::Stopped {
            return;
        }
        let first = UtcTime(ticks.first.at.0);
        let last = UtcTime(ticks.last.at.0);
        let which = match ticks.count {
            1 => format!("its run at {first}"),
            count => format!("{count} runs from {first} to {last}"),
        };
        let message = format!("job {name} skipped {which}: {}", reason.describe());
        let event = self.service_event(EventKind::JobSkipped, name, message);
        events.push(event.with("reason", reason.as_str()).with("count", ticks.count));
    }

    /// Queues a run. `overlap` overrides the job's setting. After an error, nothing has changed.
    pub(super) fn queue_run(
        &mut self,
        name: &ServiceName,
        tick: Option<Tick>,
        overlap: Option<Overlap>,
        events: &mut Vec<Event>,
    ) -> Result<(), SkipReason> {
        let service = self.services.get(name).filter(|service| service.wanted);
        let (spec, job) =
            service.and_then(|s| s.spec.job.as_ref().zip(s.job.as_ref())).ok_or(SkipReason::Stopped)?;
        let id = self.revision;
        match overlap.unwrap_or(spec.overlap) {
            Overlap::Skip if job.queue.iter().any(|run| run.cancelled.is_none()) => {
                return Err(SkipReason::Overlap);
            }
            Overlap::Queue if job.queue.len() >= MAX_QUEUED_RUNS => return Err(SkipReason::QueueFull),
            Overlap::Skip | Overlap::Queue => {}
            Overlap::Replace => self.replace_runs(name, id, events),
        }
        let run = Run {
            id,
            tick,
            queued: self.now,
            attempts: Vec::new(),
            cancelled: None,
            replaced_by: None,
            end: None,
        };
        if let Some(job) = self.job_mut(name) {
            job.queue.push_back(Arc::new(run));
        }
        let cause =
            tick.map_or_else(|| "on request".to_owned(), |tick| format!("for {}", UtcTime(tick.at.0)));
        let message = format!("run {id} of job {name} was queued {cause}");
        events.push(self.service_event(EventKind::JobQueued, name, message).with("run", id));
        Ok(())
    }

    /// Queues a run in a simulated copy of the state, unless the job would refuse it.
    pub(crate) fn simulate_run(&mut self, name: &ServiceName) {
        self.revision = Revision(self.revision.0 + 1);
        let _refused = self.queue_run(name, None, None, &mut Vec::new());
    }

    /// Cancels the unfinished runs in favour of the run `by`.
    fn replace_runs(&mut self, name: &ServiceName, by: Revision, events: &mut Vec<Event>) {
        let is_recorded = self.has_rules(Rules::V0_4)
            && self.job(name).and_then(Job::current).is_some_and(|run| run.cancelled.is_none());
        self.cancel_runs(name, None, &Run::replacement_reason(by), events);
        // Only a placed run remains in the queue.
        if is_recorded && let Some(run) = self.job_mut(name).and_then(|job| job.queue.front_mut()) {
            Arc::make_mut(run).replaced_by = Some(by);
        }
    }

    fn describe_refused_run(&self, name: &ServiceName, reason: SkipReason) -> String {
        match reason {
            SkipReason::Stopped => {
                format!("the job is stopped; start it with 'musterctl service start {name}'")
            }
            SkipReason::QueueFull => {
                format!(
                    "it has {MAX_QUEUED_RUNS} unfinished runs; wait, or use 'musterctl job cancel {name}'"
                )
            }
            SkipReason::Overlap | SkipReason::Missed => {
                let id =
                    self.job(name).and_then(|job| job.queue.back()).map(|run| run.id).unwrap_or_default();
                format!(
                    "run {id} has not finished, and a job never runs twice at once; wait for it, use 'musterctl job cancel \
                     {name}', or set overlap = \"queue\""
                )
            }
        }
    }

    /// Cancels one unfinished run, or all. A placed run finishes when its host has stopped it. Returns whether anything changed.
    pub(super) fn cancel_runs(
        &mut self,
        name: &ServiceName,
        only: Option<Revision>,
        why: &str,
        events: &mut Vec<Event>,
    ) -> bool {
        let queue = self.job(name).into_iter().flat_map(|job| &job.queue);
        let selected = queue.filter(|run| run.cancelled.is_none() && only.is_none_or(|id| id == run.id));
        let runs: Vec<_> = selected.map(|run| (run.id, run.open_attempt().is_some())).collect();
        for (id, is_placed) in &runs {
            if !is_placed {
                self.finish_run(name, *id, RunResult::new(RunOutcome::Cancelled, why), events);
            } else if let Some(run) = self.job_mut(name).and_then(|job| job.queue.front_mut()) {
                Arc::make_mut(run).cancelled = Some(why.to_owned());
            }
        }
        !runs.is_empty()
    }

    /// Creates, keeps or drops the state of a job after its spec has replaced `before`.
    pub(super) fn follow_job_spec(&mut self, name: &ServiceName, before: Option<&ServiceSpec>) {
        let revision = self.revision;
        let now = self.now;
        let Some(service) = self.services.get_mut(name).map(Arc::make_mut) else { return };
        let times = |spec: &ServiceSpec| {
            let schedule = spec.job.as_ref()?.schedule.as_ref()?;
            Some((schedule.cron.clone(), schedule.zone.clone()))
        };
        match &mut service.job {
            _ if service.spec.mode != Mode::Job => service.job = None,
            None => service.job = Some(Box::new(Job::new(revision, now))),
            Some(job) => {
                job.epoch = revision;
                if before.and_then(times) != times(&service.spec) {
                    // A leader whose clock is behind must not repeat an instant that the previous schedule has fired.
                    job.cursor = Cursor::Since(now.max(job.cursor.at()));
                }
            }
        }
    }

    fn reset_cursor(&mut self, name: &ServiceName, to: Timestamp) {
        let revision = self.revision;
        if let Some(job) = self.job_mut(name) {
            job.epoch = revision;
            job.cursor = Cursor::Since(to);
        }
    }

    fn job_names(&self) -> Vec<ServiceName> {
        self.services
            .iter()
            .filter(|(_, service)| service.job.is_some())
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// A schedule that was set while the cluster time was ahead takes effect now. Ticks that were fired stay fired.
    pub(super) fn restart_future_schedules(&mut self) {
        for name in self.job_names() {
            if self.job(&name).is_some_and(|job| matches!(job.cursor, Cursor::Since(at) if at > self.now)) {
                self.reset_cursor(&name, self.now);
            }
        }
    }

    /// The old cluster may have completed the runs that are unfinished in a backup, so a recovery does not start them.
    pub(super) fn abandon_runs(&mut self) {
        let why = "it was unfinished in the backup from which the cluster was recovered";
        for name in self.job_names() {
            while let Some(id) = self.job(&name).and_then(Job::current).map(|run| run.id) {
                self.finish_run(&name, id, RunResult::new(RunOutcome::Lost, why), &mut Vec::new());
            }
        }
    }

    /// Ends a disaster recovery for all schedules: the ticks since the backup, taken at `from`, are not repeated.
    pub(super) fn resume_schedules(&mut self, from: Timestamp) {
        let to = self.now;
        for name in self.job_names() {
            let has_schedule =
                |spec: &ServiceSpec| spec.job.as_ref().is_some_and(|job| job.schedule.is_some());
            if self.services.get(&name).is_some_and(|service| has_schedule(&service.spec))
                && let Some(job) = self.job_mut(&name)
            {
                let settled = job.cursor.at();
                job.record(HistoryEntry::Unknown { from: from.min(to), to });
                self.reset_cursor(&name, to.max(settled));
            }
        }
    }
}

/// Whether the ticks were computed from the current schedule, are in order, and are all after the cursor.
fn continues(job: &Job, firing: &Firing) -> bool {
    let first = firing.missed.map(|missed| missed.first).or(firing.tick);
    let is_ordered = firing.missed.is_none_or(|missed| {
        missed.count > 0
            && missed.first.key <= missed.last.key
            && firing.tick.is_none_or(|tick| missed.last.key < tick.key)
    });
    firing.epoch == job.epoch && is_ordered && first.is_some_and(|first| job.cursor.is_before(first))
}

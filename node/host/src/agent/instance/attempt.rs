//! One attempt of a job (LEASES.md R23). The guard's record says which tasks have run and how the attempt ended. The agent
//! only caches that record, so it can be restarted at any point.
//!
//! ```text
//!   open the record ─▶ start tasks ─▶ verdict ─▶ the guard stops the rest ─▶ revoke ─▶ report ─▶ drop the record
//! ```
//!
//! The last step is that of any instance whose placement is gone, so it follows the commit of the report.

mod outcome;

use std::time::Duration;

use muster_core::command::StopCause;
use muster_core::id::{NodeName, TaskName};
use muster_core::lifecycle::{Order, Report as Seen, is_holder};
use muster_core::spec::{ServiceSpec, TaskSpec};
use muster_core::state::job::{RunOutcome, RunResult};
use muster_core::state::slot::InstanceState;
use muster_guard::protocol::{AttemptOrder, AttemptRecord, Refusal, Verdict};
use tokio::time::Instant;

use super::steps::{LATER, PATH_PATIENCE, SOON};
use super::{Instance, Next, Step};
use crate::agent::view::GuardView;
use crate::driver::DriverError;
use crate::guard_link::GuardError;

/// The guard sends no event when a mount is ready. It is polled after a tenth of the wait so far, but within these bounds.
const MOUNT_POLL_SHORTEST: Duration = Duration::from_millis(20);
const MOUNT_POLL_LONGEST: Duration = Duration::from_secs(1);
/// How often the record is read in any case. The failure of a start is reported only on the connection that requested it.
const RECORD_POLL: Duration = Duration::from_secs(5);

/// The agent's view of an attempt.
#[derive(Debug, Default)]
pub(super) struct Attempt {
    /// The guard's last response, or its refusal to keep a record.
    record: Option<Result<AttemptRecord, Refusal>>,
    /// Whether nothing has happened since the record was requested.
    is_current: bool,
    /// When to read the record again without an event.
    read_at: Option<Instant>,
    /// A failed start that the guard does not know yet.
    start_failure: Option<Verdict>,
    /// Since when starts have been waiting for a path or a secret.
    waits_since: Option<Instant>,
    /// Since when a mount has been in progress.
    mounts_since: Option<Instant>,
    /// Whether the cause of a failed start has been read from the log.
    is_explained: bool,
    /// Whether the guard has confirmed the revocation (R10).
    pub is_revoked: bool,
    /// The result to report.
    pub cause: Option<StopCause>,
}

impl Attempt {
    /// Marks the record as stale, so that it is read again before the next decision.
    pub fn invalidate(&mut self) {
        self.is_current = false;
    }

    /// Extends the time for which a start may wait.
    pub fn postpone(&mut self, duration: Duration) {
        self.waits_since = self.waits_since.map(|since| since + duration);
    }
}

impl Instance {
    /// Whether this host runs the placement of a job.
    pub(super) fn is_attempt(&self) -> bool {
        self.placed_now().is_some_and(|placed| placed.spec.job.is_some())
    }

    /// The next step of an attempt.
    pub(super) fn advance_attempt(&mut self, now: Instant, view: &GuardView, node: &NodeName) -> Next {
        let Some(life) = &mut self.life else { return Next::Wait };
        let Some(placed) = &self.wanted.placed else { return Next::Wait };
        let attempt = &mut life.attempt;

        // Only the guard that holds the session can know which tasks have run. Another one waits for the session to be closed.
        if attempt.cause.is_some() || placed.session.is_none() || view.session != placed.session {
            return Next::Wait;
        }
        // The time limit starts when the record is opened, and nothing can start during a suspension.
        if view.is_suspended() && attempt.record.is_none() && !placed.is_revoked {
            return Next::Wait;
        }

        let is_due = attempt.read_at.is_some_and(|at| at <= now);
        let known = attempt.record.clone();
        let is_complete = matches!(&known, Some(Ok(record)) if outcome::is_complete(&life.spec, record));
        let verdict =
            attempt.start_failure.clone().or((is_complete || placed.is_revoked).then_some(Verdict::Closed));
        let is_untold = verdict.is_some() && matches!(&known, Some(Ok(record)) if record.verdict.is_none());
        let needs_request = !attempt.is_current || is_due || is_untold;

        let known = match known {
            Some(known) if !needs_request => known,
            _ => {
                attempt.is_current = true;
                attempt.read_at = None;
                let timeout = life.spec.job.as_ref().and_then(|job| job.timeout);
                let timeout_ms = timeout.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
                let slot = self.slot.clone();
                let generation = life.generation;
                return self.begin(Step::Attempt(AttemptOrder { slot, generation, timeout_ms, verdict }));
            }
        };

        match known {
            Ok(record) if record.verdict.is_none() => self.continue_attempt(&record, now, view, node),
            Ok(record) if record.is_alive => {
                self.wake = attempt.read_at;
                self.show(InstanceState::Stopping, None);
                Next::Wait
            }
            _ if !attempt.is_revoked => self.begin(Step::RevokeAttempt),
            Ok(record) => self.conclude(&record, now, node),
            Err(refusal) => {
                attempt.cause = Some(outcome::without_record(&refusal, placed.is_revoked, node));
                Next::Wait
            }
        }
    }

    fn show(&mut self, state: InstanceState, message: Option<String>) {
        self.seen = Some(Seen { state, restarts: 0, message });
    }

    /// Starts a task whose dependencies have finished, or waits for one.
    fn continue_attempt(
        &mut self,
        record: &AttemptRecord,
        now: Instant,
        view: &GuardView,
        node: &NodeName,
    ) -> Next {
        let Some(life) = &mut self.life else { return Next::Wait };
        let spec = life.spec.clone();
        let is_mounting =
            |task: &TaskSpec| is_holder(task) && record.started.contains(&task.name) && !is_up(task, record);
        if spec.tasks.iter().any(is_mounting) {
            let waited = now - *life.attempt.mounts_since.get_or_insert(now);
            let pause = (waited / 10).clamp(MOUNT_POLL_SHORTEST, MOUNT_POLL_LONGEST);
            life.attempt.read_at = life.attempt.read_at.into_iter().chain([now + pause]).min();
        }
        self.wake = life.attempt.read_at;
        // A task that waits for its host must not block the others.
        let next = startable(&spec, record).into_iter().min_by_key(|task| life.tasks[*task].run);
        if let Some(task) = next {
            return self.begin_start(task, now, view, node);
        }
        life.attempt.waits_since = None;
        if spec.tasks.iter().any(|task| !is_holder(task) && record.started.contains(&task.name)) {
            self.show(InstanceState::Running, None);
        } else {
            self.show(InstanceState::Starting, Some("waiting for its mounts".to_owned()));
        }
        Next::Wait
    }

    /// Determines the result of an attempt that the guard has revoked.
    fn conclude(&mut self, record: &AttemptRecord, now: Instant, node: &NodeName) -> Next {
        let Some(life) = &mut self.life else { return Next::Wait };
        let Some(placed) = &self.wanted.placed else { return Next::Wait };

        if !std::mem::replace(&mut life.attempt.is_explained, true)
            && let Some((task, description)) = outcome::unexplained(&life.spec, record)
        {
            return self.begin(Step::Explain { task, description });
        }

        let cause = outcome::of(&life.spec, record, placed.is_revoked, node);
        life.attempt.cause = match cause {
            // The end of the session records the loss. A report would let the next attempt be placed under that session.
            // If the session resumes instead, a later read of the record leads to the report.
            StopCause::Finished(RunResult { outcome: RunOutcome::Lost, .. }) if record.is_session_ending => {
                life.attempt.read_at = Some(now + LATER);
                self.wake = life.attempt.read_at;
                None
            }
            StopCause::Finished(result) => {
                Some(StopCause::Finished(RunResult { message: life.detailed(result.message), ..result }))
            }
            other => Some(other),
        };
        Next::Wait
    }

    /// Handles the guard's response to [`Step::Attempt`].
    pub(super) fn take_record(&mut self, answer: Result<AttemptRecord, GuardError>, now: Instant) {
        let Some(attempt) = self.life.as_mut().map(|life| &mut life.attempt) else { return };
        match answer {
            Ok(record) => {
                let remaining = if record.verdict.is_none() { record.remaining_ms } else { None };
                let pause = remaining.map_or(RECORD_POLL, Duration::from_millis).min(RECORD_POLL);
                attempt.read_at = Some(now + pause);
                attempt.record = Some(Ok(record));
            }
            Err(GuardError::Refused(
                refusal @ (Refusal::UnknownRequest { .. }
                | Refusal::GenerationRevoked { .. }
                | Refusal::TooMany { .. }),
            )) => attempt.record = Some(Err(refusal)),
            Err(error) => {
                tracing::warn!(instance = %self.slot, "cannot read the guard's record of the run: {error}");
                attempt.invalidate();
                self.retry_at = Some(now + LATER);
            }
        }
    }

    /// Handles a failed start. The guard's record determines whether the task may be retried.
    pub(super) fn take_attempt_start_error(&mut self, task: &TaskName, error: DriverError, now: Instant) {
        let Some(life) = &mut self.life else { return };
        let Some(index) = life.index_of(task) else { return };
        life.cancel(index, now);
        let (awaited, why) = match error {
            DriverError::Cannot(problem) => {
                let why = problem.cause.to_string();
                life.attempt.start_failure = Some(Verdict::NotStarted { task: task.clone(), why });
                return;
            }
            DriverError::NoSecrets(why) => ("its secrets", why.to_string()),
            DriverError::NoMembers(why) => ("its members", why),
            DriverError::NoPath(why) => ("its host", why.to_string()),
            DriverError::NoLease | DriverError::NotRunning | DriverError::Revoked(_) => {
                self.retry_at = Some(now + SOON);
                return;
            }
            DriverError::Busy(_) | DriverError::Unknown(_) => {
                tracing::info!(instance = %self.slot, %task, "not started: {error}");
                self.retry_at = Some(now + LATER);
                return;
            }
        };
        // A run is never moved, so without a timeout it would hold up its job for ever.
        let has_timeout = life.spec.job.as_ref().is_some_and(|job| job.timeout.is_some());
        if !has_timeout && now - *life.attempt.waits_since.get_or_insert(now) >= PATH_PATIENCE {
            let why = format!("it waited {}s for {awaited}: {why}", PATH_PATIENCE.as_secs());
            life.attempt.start_failure = Some(Verdict::NotStarted { task: task.clone(), why });
            return;
        }
        self.wait(format!("task {task} is waiting for {awaited}: {why}"), now);
    }
}

/// Whether the tasks that depend on it may be started.
fn is_up(task: &TaskSpec, record: &AttemptRecord) -> bool {
    if is_holder(task) { record.ready.contains(&task.name) } else { record.succeeded.contains(&task.name) }
}

fn startable(spec: &ServiceSpec, record: &AttemptRecord) -> Vec<usize> {
    let order = Order::of(spec);
    let may_start = |task: &usize| {
        !record.started.contains(&spec.tasks[*task].name)
            && order.dependencies(*task).all(|other| is_up(&spec.tasks[other], record))
    };
    (0..spec.tasks.len()).filter(may_start).collect()
}

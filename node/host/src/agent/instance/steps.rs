//! Computes the next step of a slot, one at a time, from the desired and the observed state.

use std::time::Duration;

use muster_core::id::{Generation, NodeName, SessionId, TaskName};
use muster_core::lifecycle::{Action, Desired, Exit, Order, Report as Seen, TaskEvent};
use muster_core::spec::HostPath;
use muster_core::state::slot::InstanceState;
use muster_guard::protocol::{AttemptOrder, AttemptRecord};
use tokio::time::Instant;

use super::Instance;
use super::life::Life;
use crate::agent::view::GuardView;
use crate::driver::{DriverError, LookError, StartOrder, TaskId};
use crate::guard_link::GuardError;

/// The retry delay after a transient refusal.
pub(super) const SOON: Duration = Duration::from_millis(50);
/// How long a task waits for a path before it counts as failed. For a task without dependencies this applies only during an
/// update, which then fails too.
pub(super) const PATH_PATIENCE: Duration = Duration::from_secs(60);
/// The retry delay after a request that the guard could not process.
pub(super) const LATER: Duration = Duration::from_secs(1);

/// The loop's next action for a slot.
#[derive(Debug)]
pub(in crate::agent) enum Next {
    /// Do nothing until an event concerns the slot or its wake time is reached.
    Wait,
    /// Run this step for this placement.
    Do(Generation, Step),
    /// Remove the slot: it is not wanted here and has no tasks left.
    Gone,
}

/// One step.
#[derive(Debug)]
pub(in crate::agent) enum Step {
    /// Start a task.
    Start(Box<StartOrder>),
    /// Stop a task, and kill it after the grace period.
    Stop { task: TaskName, grace: Duration },
    /// Kill a task.
    Kill { task: TaskName },
    /// Read from its log why a task could not start.
    Explain { task: TaskName, description: String },
    /// Permanently stop the slot's remaining tasks up to the generation (R10).
    Revoke,
    /// Open, read or end the guard's record of an attempt (R23).
    Attempt(AttemptOrder),
    /// Like [`Self::Revoke`], but the guard keeps the record.
    RevokeAttempt,
}

/// The result of a step.
#[derive(Debug)]
pub(in crate::agent) enum StepResult {
    Start(TaskName, Result<(), DriverError>),
    Stop(TaskName, Result<(), DriverError>),
    /// The description of the exit status, without and with the cause.
    Explain(TaskName, Option<(String, String)>),
    Revoke(Result<(), GuardError>),
    Attempt(Result<AttemptRecord, GuardError>),
    RevokeAttempt(Result<(), GuardError>),
}

impl Instance {
    /// Returns the next step, if one is due. The caller runs it and passes the result back.
    pub fn next(&mut self, now: Instant, view: &GuardView, node: &NodeName) -> Next {
        self.wake = None;
        self.restart_at = None;
        self.follow_suspension(view, now);

        if self.is_busy || !self.is_known || self.is_suspended() {
            return Next::Wait;
        }
        if let Some(at) = self.retry_at
            && at > now
        {
            self.wake = Some(at);
            return Next::Wait;
        }

        if self.life.as_ref().is_some_and(|life| life.is_revoked) {
            if self.placed_now().is_some() {
                // The stop is reported to the cluster, which then removes the placement.
                return Next::Wait;
            }
            self.life = None;
        }
        if self.is_spared() {
            return Next::Wait;
        }

        let life = match &mut self.life {
            Some(life) => life,
            None => {
                let Some(placed) = &self.wanted.placed else { return Next::Gone };
                let restarts = placed.prior_status().restarts;
                self.seen = None;
                self.life.insert(Life::new(placed.generation, placed.spec.clone(), restarts, now))
            }
        };

        let should_run = match &self.wanted.placed {
            Some(placed) if placed.generation == life.generation => {
                !placed.is_revoked && life.given_up.is_none()
            }
            // The host runs a placement that is newer than this agent's state.
            Some(placed) if placed.generation < life.generation => return Next::Wait,
            None if life.generation.0 > self.wanted.judged_at.0 => return Next::Wait,
            Some(_) | None => false,
        };

        if self.is_attempt() {
            return self.advance_attempt(now, view, node);
        }

        let paused_until = if should_run { self.follow_update(now) } else { self.drain(now, view) };
        if let Some(at) = paused_until {
            self.wake = Some(at);
            return Next::Wait;
        }

        let Some(life) = &mut self.life else { return Next::Wait };
        if !should_run && self.wanted.is_drilled {
            // The guard kills all tasks at once, and replies when their clean-up commands have succeeded.
            for task in 0..life.tasks.len() {
                life.expect_end(task, now);
            }
            return self.begin(Step::Revoke);
        }

        self.restart_unhealthy(now);
        self.stop_tasks_of_ended_run(now);
        self.advance(should_run, now, view, node)
    }

    /// Runs the life cycle until it asks for a step or a wait.
    fn advance(&mut self, run: bool, now: Instant, view: &GuardView, node: &NodeName) -> Next {
        let keeps_restarting = self.placed_now().is_some_and(|placed| placed.keeps_restarting);

        loop {
            let Some(life) = &mut self.life else { return Next::Wait };
            let spec = life.spec.clone();

            // The cause of an exit is read first, so that the life cycle's next report can name it.
            for (task, known) in spec.tasks.iter().zip(&mut life.tasks) {
                if let Some(description) = known.unexplained.take() {
                    return self.begin(Step::Explain { task: task.name.clone(), description });
                }
            }

            let action = life.cycle.step(Desired { spec: &spec, run, keeps_restarting }, life.at(now));
            match action {
                Action::Idle => return Next::Wait,
                Action::WaitUntil(at) => {
                    self.wake = life.instant(at);
                    return Next::Wait;
                }
                Action::Report(report) => {
                    life.on(TaskEvent::Reported(report.clone()), now);
                    let message = match report.message {
                        Some(message) => Some(life.detailed(message)),
                        // The task was stopped here for a restart.
                        None if report.state == InstanceState::Starting => life.killed(),
                        None => None,
                    };
                    self.seen = Some(Seen { message, ..report });
                }
                Action::StartTask(task) => return self.begin_start(task, now, view, node),
                Action::StopTask { task, grace } => {
                    life.on(TaskEvent::StopAsked(task), now);
                    return self.begin(Step::Stop { task: spec.tasks[task].name.clone(), grace });
                }
                Action::KillTask(task) => {
                    life.on(TaskEvent::KillSent(task), now);
                    return self.begin(Step::Kill { task: spec.tasks[task].name.clone() });
                }
                Action::Revoke => return self.begin(Step::Revoke),
                Action::GiveUp { message } => {
                    life.given_up = Some(life.detailed(message));
                    return self.begin(Step::Revoke);
                }
            }
        }
    }

    pub(super) fn begin(&mut self, step: Step) -> Next {
        let Some(life) = &self.life else { return Next::Wait };
        self.is_busy = true;
        Next::Do(life.generation, step)
    }

    pub(super) fn begin_start(
        &mut self,
        task: usize,
        now: Instant,
        view: &GuardView,
        node: &NodeName,
    ) -> Next {
        let is_primary = self.open_primary().is_some_and(|session| view.valid_session() == Some(session));
        let Some(life) = &mut self.life else { return Next::Wait };
        let Some(placed) = &self.wanted.placed else { return Next::Wait };

        if life.spec.tasks[task].only_primary && !is_primary {
            // The tasks of the primary come last, so a standby is complete without them.
            let seen =
                Seen { state: InstanceState::Running, restarts: life.cycle.restart_count(), message: None };
            life.on(TaskEvent::Reported(seen.clone()), now);
            self.seen = Some(seen);
            return Next::Wait;
        }

        if !placed.may_start(view, life.has_run) {
            // The slot is evaluated again when the lease or the session changes.
            if let Some(seen) = &mut self.seen {
                seen.state = InstanceState::Starting;
                seen.message = Some("waiting for this host's lease".to_owned());
            }
            return Next::Wait;
        }

        life.starting(task, now);
        let spec = life.spec.tasks[task].clone();
        self.is_starting_database = spec.is_replicated();

        let token = match placed.primary {
            Some(primary) if spec.only_primary => primary.token.unwrap_or(life.generation),
            Some(_) | None => life.generation,
        };
        let order = StartOrder {
            id: TaskId { slot: self.slot.clone(), task: spec.name.clone() },
            generation: life.generation,
            token,
            session: placed.session.unwrap_or(SessionId(0)),
            node: node.clone(),
            binding: placed.binding(&spec),
            stop_on_quorum_loss: placed.stops_on_quorum_loss(),
            stop_timeout: life.spec.stop_timeout,
            spec,
            service: life.spec.clone(),
            run: placed.run,
            cluster: self.wanted.cluster,
        };
        self.begin(Step::Start(Box::new(order)))
    }

    /// Handles the result of a step.
    pub fn take_result(&mut self, generation: Generation, result: StepResult, now: Instant) {
        self.is_busy = false;
        self.is_starting_database = false;

        let is_attempt = self.is_attempt();
        let Some(life) = self.life.as_mut().filter(|life| life.generation == generation) else { return };
        if matches!(result, StepResult::Start(..)) {
            life.attempt.invalidate();
        }

        match result {
            StepResult::Start(task, Ok(())) => {
                self.waits_since = None;
                if let Some(index) = life.index_of(&task) {
                    life.on(TaskEvent::Started(index), now);
                }
                // A wait may have replaced the life cycle's last report, which must then be repeated even if it is unchanged.
                if let Some(seen) = &self.seen
                    && seen.state == InstanceState::Starting
                {
                    life.on(TaskEvent::Reported(seen.clone()), now);
                }
            }
            StepResult::Start(task, Err(error)) if is_attempt => {
                self.take_attempt_start_error(&task, error, now)
            }
            StepResult::Start(task, Err(error)) => self.take_start_error(&task, error, now),
            StepResult::Stop(_, Ok(())) => {}
            StepResult::Stop(task, Err(DriverError::NotRunning)) => {
                // The task is not running, whether or not its exit was reported.
                if let Some(index) = life.index_of(&task) {
                    life.cancel(index, now);
                }
            }
            // The life cycle kills a task that does not stop.
            StepResult::Stop(task, Err(error)) => {
                tracing::warn!(instance = %self.slot, %task, "not stopped: {error}");
            }
            StepResult::Explain(task, explained) => {
                if let Some(index) = life.index_of(&task) {
                    life.tasks[index].explained = explained;
                }
            }
            StepResult::Revoke(Ok(())) => life.is_revoked = true,
            StepResult::Attempt(answer) => self.take_record(answer, now),
            StepResult::RevokeAttempt(Ok(())) => life.attempt.is_revoked = true,
            StepResult::Revoke(Err(error)) | StepResult::RevokeAttempt(Err(error)) => {
                tracing::warn!(instance = %self.slot, "generation {generation} is not revoked yet: {error}");
                self.retry_at = Some(now + SOON);
            }
        }
    }

    fn take_start_error(&mut self, task: &TaskName, error: DriverError, now: Instant) {
        // The reason for a wait is logged only once, by `wait`.
        if !matches!(error, DriverError::NoSecrets(_) | DriverError::NoMembers(_) | DriverError::NoPath(_)) {
            tracing::info!(instance = %self.slot, %task, "not started: {error}");
        }

        let on_trial = self.wanted.placed.as_ref().is_some_and(|placed| placed.on_trial);
        let Some(life) = &mut self.life else { return };
        let Some(index) = life.index_of(task) else { return };

        match error {
            DriverError::Cannot(problem) => {
                let exit = Exit::NotStarted(problem.cause.to_string());
                // A new connection may have reported meanwhile that the task is not running, which is not a failure.
                life.on(TaskEvent::Starting(index), now);
                life.on(TaskEvent::Exited(index, exit), now);
            }
            DriverError::Revoked(_) => {
                life.cancel(index, now);
                life.given_up = Some("its generation was already revoked on this host".to_owned());
            }
            DriverError::NoLease | DriverError::NotRunning => {
                life.cancel(index, now);
                self.retry_at = Some(now + SOON);
            }
            DriverError::NoSecrets(why) => {
                life.cancel(index, now);
                self.wait(format!("task {task} is waiting for its secrets: {why}"), now);
            }
            DriverError::NoMembers(why) => {
                life.cancel(index, now);
                self.wait(format!("task {task} is waiting for its members: {why}"), now);
            }
            DriverError::NoPath(why) => {
                let since = *self.waits_since.get_or_insert(now);

                // If a task without dependencies is waiting, the instance can move to a host where it can start. Other tasks may
                // be waiting for the work of a dependency. Failing would not bring a network back, and would stop the earlier
                // tasks.
                let is_network = matches!(why, LookError::Missing(HostPath::Vip(_)));
                let has_dependencies = Order::of(&life.spec).dependencies(index).next().is_some();
                let may_fail = on_trial || (has_dependencies && !is_network);
                if may_fail && now - since >= PATH_PATIENCE {
                    self.waits_since = None;
                    let exit = Exit::NotStarted(format!("its host did not become ready: {why}"));
                    life.on(TaskEvent::Exited(index, exit), now);
                    return;
                }

                life.cancel(index, now);
                self.wait(format!("task {task} is waiting for its host: {why}"), now);
            }
            DriverError::Busy(_) | DriverError::Unknown(_) => {
                life.cancel(index, now);
                self.retry_at = Some(now + LATER);
            }
        }
    }

    /// Reports why a start is waiting, and schedules a retry.
    pub(super) fn wait(&mut self, message: String, now: Instant) {
        let is_repetition = self.seen.as_ref().is_some_and(|seen| seen.message.as_ref() == Some(&message));
        if !is_repetition {
            tracing::info!(instance = %self.slot, "not started: {message}");
        }

        // The life cycle reports no status for a task that has not been started yet.
        let restarts = self.life.as_ref().map_or(0, |life| life.cycle.restart_count());
        self.seen = Some(Seen { state: InstanceState::Starting, restarts, message: Some(message) });
        self.retry_at = Some(now + LATER);
    }
}

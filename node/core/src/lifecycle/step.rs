//! Chooses an instance's next action. Reports are sent only when no other action is due, so a restart never waits for a report.

use std::time::Duration;

use super::{
    Action, Desired, Instance, Order, Report, TaskFailure, TaskState, describe_unhealthy, is_holder,
};
use crate::backoff::Backoff;
use crate::spec::{Restart, RestartPolicy, ServiceSpec};
use crate::state::slot::InstanceState;

/// A killed task that has not exited after this time is killed again.
pub const KILL_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// The next action of one task or failure. Independent tasks each have their own.
enum Need {
    Act(Action),
    Wait { state: InstanceState, message: Option<String>, until: Option<Duration> },
}

/// The inputs of one step.
struct Step<'a> {
    instance: &'a Instance,
    spec: &'a ServiceSpec,
    order: Order,
    run: bool,
    now: Duration,
}

impl Instance {
    /// The single next action at `now`.
    #[must_use]
    pub fn step(&self, desired: Desired<'_>, now: Duration) -> Action {
        let Desired { spec, run, keeps_restarting } = desired;
        let step = Step { instance: self, spec, order: Order::of(spec), run, now };

        let final_action = if run { step.give_up(keeps_restarting) } else { Some(Action::Revoke) };
        match final_action {
            // A final action is due only when all tasks have stopped.
            Some(action) => self.choose(step.stop(|_| true)).unwrap_or(action),
            None => self.choose(step.run()).unwrap_or_else(|| self.rest()),
        }
    }

    /// The action once all tasks are running or have finished.
    fn rest(&self) -> Action {
        let state = if self.is_stopped() { InstanceState::Stopped } else { InstanceState::Running };
        let notes: Vec<&str> = self.notes.values().map(String::as_str).collect();
        let text = notes.join("; ");
        let message = if text.is_empty() { None } else { Some(text) };

        self.report_or(state, message, Action::Idle)
    }

    /// Stops take precedence over starts, and starts over waits. `None` if there are no needs.
    fn choose(&self, needs: Vec<Need>) -> Option<Action> {
        let rank = |need: &Need| match need {
            // A start that is refused repeatedly must not starve the other tasks.
            Need::Act(Action::StartTask(task)) => (1, self.begun.get(task).copied()),
            Need::Act(_) => (0, None),
            Need::Wait { state: InstanceState::Failed | InstanceState::Unhealthy, .. } => (2, None),
            Need::Wait { .. } => (3, None),
        };

        // The most urgent wait is reported, but the earliest one determines the wake-up.
        let wakeups = needs.iter().filter_map(|need| match need {
            Need::Wait { until, .. } => *until,
            Need::Act(_) => None,
        });
        let wait = wakeups.min().map_or(Action::Idle, Action::WaitUntil);

        match needs.into_iter().min_by_key(rank)? {
            Need::Act(action) => Some(action),
            Need::Wait { state, message, .. } => Some(self.report_or(state, message, wait)),
        }
    }

    fn report_or(&self, state: InstanceState, message: Option<String>, otherwise: Action) -> Action {
        let report = Report { state, restarts: self.restart_count, message };
        if self.reported.as_ref() == Some(&report) { otherwise } else { Action::Report(report) }
    }
}

impl Step<'_> {
    /// The action that abandons an instance that has failed too often, or has to leave its node.
    fn give_up(&self, keeps_restarting: bool) -> Option<Action> {
        let has_no_attempts_left = |failure: &TaskFailure| {
            !keeps_restarting && self.recent_restarts(failure) >= self.spec.restart.attempts
        };
        let failure =
            self.instance.failures.iter().find(|failure| failure.leaves || has_no_attempts_left(failure))?;

        let cause = &failure.message;
        let message = match self.recent_restarts(failure) {
            0 => cause.clone(),
            1 => format!("{cause}, after 1 restart on this node"),
            count => format!("{cause}, after {count} restarts on this node"),
        };
        Some(Action::GiveUp { message })
    }

    /// The needs of an instance that should run; empty once all tasks are running or have finished.
    fn run(&self) -> Vec<Need> {
        let outdated = &self.instance.outdated;
        let mut needs = self.stop(|task| outdated.contains(&task));

        // A task is held back while an update or a failure decides when it starts.
        let mut held_back: Vec<bool> =
            (0..self.instance.tasks.len()).map(|task| outdated.contains(&task)).collect();

        for failure in &self.instance.failures {
            let recovery = self.recover(failure);
            let is_due = recovery.is_empty();
            needs.extend(recovery);
            if is_due && self.may_start(failure.task) {
                needs.push(Need::Act(Action::StartTask(failure.task)));
            }

            for (task, is_held_back) in held_back.iter_mut().enumerate() {
                // Its dependencies may have been stopped in the meantime. They are started when its backoff expires.
                let waits_for_backoff = !is_due && self.order.depends(failure.task, task);
                if failure.restarts(task, &self.order) || waits_for_backoff {
                    *is_held_back = true;
                }
            }
        }

        for (task, is_held_back) in held_back.into_iter().enumerate() {
            if !is_held_back && !self.is_up(task) && self.may_start(task) {
                needs.extend(self.bring_up(task));
            }
        }
        needs
    }

    fn may_start(&self, task: usize) -> bool {
        self.order
            .dependencies(task)
            .all(|other| self.is_up(other) && !self.instance.outdated.contains(&other))
    }

    /// Whether the tasks that depend on it may be started.
    fn is_up(&self, task: usize) -> bool {
        let Some(spec) = self.spec.tasks.get(task) else { return true };
        match self.instance.tasks[task] {
            TaskState::Running { .. } if spec.restart == Restart::Once => false,
            TaskState::Running { healthy } => healthy.unwrap_or(spec.check().is_none()),
            TaskState::Over { well } => well,
            TaskState::Stopped | TaskState::Starting | TaskState::Stopping { .. } => false,
        }
    }

    /// The needs of a task that is not up, although its dependencies are.
    fn bring_up(&self, task: usize) -> Vec<Need> {
        let spec = &self.spec.tasks[task];
        let (state, description) = match self.instance.tasks[task] {
            // The tasks that depend on it are stopped first, and so does the task itself if it was being stopped.
            TaskState::Stopped | TaskState::Stopping { .. } => {
                let stops = self.stop(|other| other == task || self.order.depends(other, task));
                return if stops.is_empty() { vec![Need::Act(Action::StartTask(task))] } else { stops };
            }
            TaskState::Running { .. } if spec.restart == Restart::Once => (
                InstanceState::Starting,
                Some(format!("task {} must finish before the other tasks start", spec.name)),
            ),
            // In these two states the task is not restarted. The tasks that depend on it keep running, but none of them is
            // started.
            TaskState::Running { healthy: Some(false) } if spec.restart == Restart::Never => {
                (InstanceState::Unhealthy, Some(describe_unhealthy(&spec.name)))
            }
            TaskState::Over { .. } => (InstanceState::Failed, Some(format!("task {} has failed", spec.name))),
            TaskState::Starting | TaskState::Running { .. } => (InstanceState::Starting, None),
        };

        let message = self.instance.notes.get(&task).cloned().or(description);
        vec![Need::Wait { state, message, until: None }]
    }

    /// After a failure, the failed task and those that depend on it are stopped. They are restarted immediately the first time,
    /// then with increasing backoff. Returns nothing when the restart is due.
    fn recover(&self, failure: &TaskFailure) -> Vec<Need> {
        let stops = self.stop(|task| failure.restarts(task, &self.order));
        if !stops.is_empty() {
            return stops;
        }

        let backoff = pause(&self.spec.restart, self.recent_restarts(failure));
        let restart_at = failure.at.saturating_add(backoff);
        if self.now >= restart_at {
            return Vec::new();
        }

        let message = Some(failure.message.clone());
        vec![Need::Wait { state: InstanceState::Failed, message, until: Some(restart_at) }]
    }

    /// The restarts that count against a failure. Those of independent tasks do not.
    fn recent_restarts(&self, failure: &TaskFailure) -> u32 {
        let recent = self.instance.restarts.iter().filter(|restart| {
            let is_related = failure.is_total || self.order.are_related(restart.task, failure.task);
            is_related && failure.at.saturating_sub(restart.at) < self.spec.restart.window
        });
        u32::try_from(recent.count()).unwrap_or(u32::MAX)
    }

    /// Stops the selected tasks, each when those that depend on it have exited. Returns nothing once they are all stopped.
    fn stop(&self, is_selected: impl Fn(usize) -> bool) -> Vec<Need> {
        let tasks = &self.instance.tasks;
        let remaining: Vec<usize> =
            (0..tasks.len()).rev().filter(|task| is_selected(*task) && !tasks[*task].is_stopped()).collect();

        let is_next = |task: &usize| !remaining.iter().any(|other| self.outlasts(*task, *other));
        remaining.iter().copied().filter(is_next).map(|task| self.stop_one(task)).collect()
    }

    /// Whether `task` is stopped only after `other` has exited.
    fn outlasts(&self, task: usize, other: usize) -> bool {
        // The exit of a holder kills all users of mounts that were started after it, whichever mounts they use.
        let may_kill_it = self.spec.tasks.get(task).is_some_and(is_holder)
            && self.spec.tasks.get(other).is_some_and(|other| !other.mounts.is_empty());
        self.order.depends(other, task) || (may_kill_it && !self.order.are_related(task, other))
    }

    fn stop_one(&self, task: usize) -> Need {
        let TaskState::Stopping { kill_at, killed } = self.instance.tasks[task] else {
            let since = self.instance.stopping_since(task, &self.order).unwrap_or(self.now);
            let grace = self.spec.stop_timeout.saturating_sub(self.now.saturating_sub(since));
            return Need::Act(Action::StopTask { task, grace });
        };

        let next_kill = killed.map_or(kill_at, |at| at.saturating_add(KILL_AGAIN_AFTER));
        if self.now >= next_kill {
            return Need::Act(Action::KillTask(task));
        }

        // An instance that should not run is reported as stopping, whatever has failed before.
        let failure = if self.run { self.instance.failures.first() } else { None };
        let state = match failure {
            Some(failure) if failure.unhealthy => InstanceState::Unhealthy,
            Some(_) => InstanceState::Failed,
            None => InstanceState::Stopping,
        };
        Need::Wait { state, message: failure.map(|failure| failure.message.clone()), until: Some(next_kill) }
    }
}

/// Reads the count from a message of [`Step::give_up`]. Versions up to 0.3.0 report it nowhere else.
pub(crate) fn restarts_in_old_message(message: &str) -> u32 {
    let Some((_, suffix)) = message.rsplit_once(", after ") else { return 0 };
    if !suffix.contains(" restart") {
        return 0;
    }
    suffix.split(' ').next().and_then(|count| count.parse().ok()).unwrap_or(0)
}

/// The backoff before a restart after `recent` restarts: zero at first, then doubling from the minimum.
fn pause(policy: &RestartPolicy, recent: u32) -> Duration {
    match recent.checked_sub(1) {
        None => Duration::ZERO,
        Some(doublings) => Backoff::new(policy.backoff_min, policy.backoff_max).doubled(doublings),
    }
}

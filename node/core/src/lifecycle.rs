//! The life cycle of one instance on its node. Tasks start in dependency [`Order`] and stop in reverse order. A failed task is
//! restarted immediately, then with increasing backoff, and is abandoned after too many failures.
//!
//! ```text
//!   an event ──────▶ Instance::on ─▶ known state ───┐
//!                                                   ├─▶ Instance::step ─▶ one Action ─▶ the agent carries it out
//!   the replicated state ─────────────▶ Desired ────┘
//! ```
//! The agent calls [`Instance::step`] until it returns [`Action::WaitUntil`] or [`Action::Idle`], executes each action, and
//! reports the outcome to the instance. All times come from one monotonic clock.

mod order;
mod step;
mod task;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::spec::{OnTaskFailure, Restart, ServiceSpec};
use crate::state::slot::InstanceState;
pub use order::{Order, is_holder};
pub(crate) use step::restarts_in_old_message;
pub use task::{Exit, TaskState, describe_exit, describe_unhealthy};

/// The desired state of an instance.
#[derive(Clone, Copy, Debug)]
pub struct Desired<'a> {
    /// The service spec under which the instance was placed.
    pub spec: &'a ServiceSpec,
    /// Whether it should run, or be stopped and revoked.
    pub run: bool,
    /// Whether it is restarted on this node beyond `restart.attempts`.
    pub keeps_restarting: bool,
}

/// The next action for the agent to execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Start this task. Signal [`TaskEvent::Starting`], then [`TaskEvent::Started`] or [`TaskEvent::Exited`].
    StartTask(usize),
    /// Request that this task stops; it will be killed after `grace`. Signal [`TaskEvent::StopAsked`].
    StopTask {
        /// The task's index.
        task: usize,
        /// The time until the task is killed.
        grace: Duration,
    },
    /// Kill this task. Signal [`TaskEvent::KillSent`].
    KillTask(usize),
    /// Send a report to the cluster. Signal [`TaskEvent::Reported`] once it is being sent.
    Report(Report),
    /// All tasks have stopped as requested. The guard must remember the generation as revoked; then `Stopped` is reported with
    /// [`crate::command::StopCause::Revoked`]. This is a final action.
    Revoke,
    /// The instance failed too often on this node and all tasks have stopped. The guard must remember the generation as revoked;
    /// then `Stopped` is reported with [`crate::command::StopCause::Failed`]. This is a final action.
    GiveUp {
        /// Describes the failure.
        message: String,
    },
    /// Wait until this time or the next event.
    WaitUntil(Duration),
    /// Wait for the next event.
    Idle,
}

/// The status of an instance, as reported to the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub state: InstanceState,
    /// The number of restarts on this node.
    pub restarts: u32,
    /// Optional human-readable details.
    pub message: Option<String>,
}

/// An event that the agent passes to an instance. Any event is accepted at any time; one that does not match the state is
/// ignored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaskEvent {
    /// The task is being started, as requested by [`Action::StartTask`].
    Starting(usize),
    /// The task is running.
    Started(usize),
    /// The result of the task's health check: `true` after a success, `false` after the configured number of failures.
    Health(usize, bool),
    /// The task has been starting for some time, and its health check has not succeeded yet. The text gives the reason.
    NotYet(usize, String),
    /// The stop request of [`Action::StopTask`] was sent.
    StopAsked(usize),
    /// The task was killed, as requested by [`Action::KillTask`].
    KillSent(usize),
    /// The task has exited, whether requested or not, and none of its processes remains.
    Exited(usize, Exit),
    /// The report is being sent.
    Reported(Report),
}

/// The agent's view of one instance under one generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Instance {
    tasks: Vec<TaskState>,
    /// The failures being handled, none of which covers another. Each is removed when its task starts.
    failures: Vec<TaskFailure>,
    /// The restarts, oldest first. Only the last [`KEPT_RESTARTS`] are kept.
    restarts: Vec<PastRestart>,
    /// The total number of restarts.
    restart_count: u32,
    /// The time of each task's first stop request, kept until a related task is started.
    stops: BTreeMap<usize, Duration>,
    /// The last report sent to the cluster.
    reported: Option<Report>,
    /// The time of each task's last start.
    begun: BTreeMap<usize, Duration>,
    /// Status messages for tasks that are slow to start or exited early.
    notes: BTreeMap<usize, String>,
    /// The tasks that still run a previous version, or depend on one that did. Each is removed when it has exited.
    outdated: BTreeSet<usize>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct PastRestart {
    at: Duration,
    /// The first task that was started again.
    task: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct TaskFailure {
    /// This task is restarted, followed by the tasks that depend on it.
    task: usize,
    /// All other tasks are restarted too.
    is_total: bool,
    at: Duration,
    unhealthy: bool,
    /// The instance is abandoned on this node immediately.
    leaves: bool,
    message: String,
}

impl TaskFailure {
    /// Whether this failure restarts `task`.
    fn restarts(&self, task: usize, order: &Order) -> bool {
        self.is_total || task == self.task || order.depends(task, self.task)
    }

    /// Whether handling this failure also handles `other`.
    fn covers(&self, other: &Self, order: &Order, tasks: usize) -> bool {
        if self.leaves != other.leaves {
            return self.leaves;
        }
        (0..tasks).all(|task| self.restarts(task, order) || !other.restarts(task, order))
    }
}

/// The number of restarts that are remembered; a higher number of attempts cannot usefully be configured.
const KEPT_RESTARTS: usize = 256;
/// A task that exits with status 0 within this time has most likely forked into the background.
const AT_ONCE: Duration = Duration::from_secs(5);

impl Instance {
    /// An instance with all tasks stopped.
    #[must_use]
    pub fn new(tasks: usize) -> Self {
        Self::adopted(vec![TaskState::Stopped; tasks], 0)
    }

    /// An instance that the guard kept running while the agent was down.
    #[must_use]
    pub fn adopted(tasks: Vec<TaskState>, restart_count: u32) -> Self {
        Self {
            tasks,
            failures: Vec::new(),
            restarts: Vec::new(),
            restart_count,
            stops: BTreeMap::new(),
            reported: None,
            begun: BTreeMap::new(),
            notes: BTreeMap::new(),
            outdated: BTreeSet::new(),
        }
    }

    /// The states of the tasks.
    #[must_use]
    pub fn tasks(&self) -> &[TaskState] {
        &self.tasks
    }

    /// The number of restarts on this node.
    #[must_use]
    pub fn restart_count(&self) -> u32 {
        self.restart_count
    }

    /// The message of the failure for which this task will be restarted.
    #[must_use]
    pub fn failure_of(&self, task: usize) -> Option<&str> {
        self.failures.iter().find(|failure| failure.task == task).map(|failure| failure.message.as_str())
    }

    /// Whether all tasks are stopped.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.tasks.iter().all(|task| task.is_stopped())
    }

    /// Restarts these tasks and those that depend on them, because `spec` has another version of them. That is no failure, and
    /// their earlier failures are forgotten.
    pub fn update(&mut self, changed: &BTreeSet<usize>, spec: &ServiceSpec) {
        let order = Order::of(spec);
        let is_affected = |task: &usize| {
            changed.contains(task)
                || order.dependencies(*task).any(|dependency| changed.contains(&dependency))
        };
        self.outdated.extend((0..self.tasks.len()).filter(is_affected));

        self.failures.retain(|failure| failure.is_total || failure.leaves || !is_affected(&failure.task));
        self.restarts.retain(|restart| !is_affected(&restart.task));
        self.notes.retain(|task, _| !is_affected(task));
        self.reported = None;

        self.release_exited();
    }

    /// Begins the count of restarts again, for another version.
    pub fn reset_restart_count(&mut self) {
        self.restart_count = 0;
    }

    /// Whether a task has yet to stop for an update.
    #[must_use]
    pub fn has_outdated_tasks(&self) -> bool {
        !self.outdated.is_empty()
    }

    /// Lets the outdated tasks that have exited start again, whatever their restart policy.
    fn release_exited(&mut self) {
        for task in self.outdated.clone() {
            if self.tasks[task].is_stopped() {
                self.tasks[task] = TaskState::Stopped;
                self.outdated.remove(&task);
            }
        }
    }

    /// Records an event that occurred at `now`. `spec` is the service spec under which the instance was placed.
    pub fn on(&mut self, happened: TaskEvent, spec: &ServiceSpec, now: Duration) {
        match happened {
            TaskEvent::Starting(task) => self.starting(task, &Order::of(spec), now),
            TaskEvent::Started(task) => {
                self.change(task, |old| match old {
                    TaskState::Starting => TaskState::Running { healthy: None },
                    TaskState::Stopped
                    | TaskState::Running { .. }
                    | TaskState::Stopping { .. }
                    | TaskState::Over { .. } => old,
                });
            }
            TaskEvent::Health(task, healthy) => self.on_health(task, healthy, spec, now),
            TaskEvent::NotYet(task, why) => {
                if self.tasks.get(task) == Some(&TaskState::Running { healthy: None }) {
                    let note = format!("task {} is not healthy yet: {why}", task_name(spec, task));
                    self.notes.insert(task, note);
                }
            }
            TaskEvent::StopAsked(task) => {
                self.stops.entry(task).or_insert(now);
                let since = self.stopping_since(task, &Order::of(spec)).unwrap_or(now);
                let kill_at = now.max(since.saturating_add(spec.stop_timeout));

                self.change(task, |old| match old {
                    TaskState::Starting | TaskState::Running { .. } => {
                        TaskState::Stopping { kill_at, killed: None }
                    }
                    TaskState::Stopped | TaskState::Stopping { .. } | TaskState::Over { .. } => old,
                });
            }
            TaskEvent::KillSent(task) => {
                self.change(task, |old| match old {
                    TaskState::Stopped | TaskState::Over { .. } => old,
                    TaskState::Stopping { kill_at, .. } => TaskState::Stopping { kill_at, killed: Some(now) },
                    TaskState::Starting | TaskState::Running { .. } => {
                        TaskState::Stopping { kill_at: now, killed: Some(now) }
                    }
                });
            }
            TaskEvent::Exited(task, exit) => self.exited(task, &exit, spec, now),
            TaskEvent::Reported(report) => self.reported = Some(report),
        }

        self.release_exited();
    }

    fn change(&mut self, task: usize, to: impl FnOnce(TaskState) -> TaskState) {
        if let Some(state) = self.tasks.get_mut(task) {
            *state = to(*state);
        }
    }

    /// The start of the stop that a task is part of. Tasks that are stopped one after the other share one `stop_timeout`.
    fn stopping_since(&self, task: usize, order: &Order) -> Option<Duration> {
        let related = self.stops.iter().filter(|(other, _)| order.are_related(task, **other));
        related.map(|(_, asked_at)| *asked_at).min()
    }

    fn starting(&mut self, task: usize, order: &Order, now: Duration) {
        let failure_index = self.failures.iter().position(|failure| failure.task == task);
        match self.tasks.get(task) {
            Some(TaskState::Stopped) => {}
            // A failure that restarts all tasks begins with the first one, which may have finished.
            Some(TaskState::Over { .. }) if failure_index.is_some() => {}
            _ => return,
        }

        let failure = failure_index.map(|index| self.failures.remove(index));
        let is_total = failure.as_ref().is_some_and(|failure| failure.is_total);
        self.change(task, |_| TaskState::Starting);
        self.begun.insert(task, now);

        // The tasks that ran after this one must run again after it.
        let runs_again = |other: usize| is_total || other == task || order.depends(other, task);
        self.notes.retain(|other, _| !runs_again(*other));
        for (other, state) in self.tasks.iter_mut().enumerate() {
            if runs_again(other) && matches!(state, TaskState::Over { .. }) {
                *state = TaskState::Stopped;
            }
        }

        // The next stop of these tasks gets the whole `stop_timeout` again.
        self.stops.retain(|other, _| !is_total && !order.are_related(task, *other));

        if failure.is_some() {
            self.restarts.push(PastRestart { at: now, task });
            self.restart_count = self.restart_count.saturating_add(1);
            if self.restarts.len() > KEPT_RESTARTS {
                self.restarts.remove(0);
            }
        }
    }

    fn on_health(&mut self, task: usize, healthy: bool, spec: &ServiceSpec, now: Duration) {
        let Some(TaskState::Running { healthy: old }) = self.tasks.get_mut(task) else { return };
        *old = Some(healthy);
        self.notes.remove(&task);

        // A task that must not be restarted is only reported as unhealthy.
        let may_restart = spec.tasks.get(task).is_none_or(|task| task.restart != Restart::Never);
        if !healthy && may_restart && !self.outdated.contains(&task) {
            let message = describe_unhealthy(&task_name(spec, task));
            self.failed(task, true, message, spec, now);
        }
    }

    fn exited(&mut self, task: usize, exit: &Exit, spec: &ServiceSpec, now: Duration) {
        let Some(old) = self.tasks.get(task).copied() else { return };
        match old {
            // The exit was already recorded.
            TaskState::Over { .. } => return,
            // A requested stop is not a failure. Any earlier failure is already recorded.
            TaskState::Stopped | TaskState::Stopping { .. } => {
                return self.change(task, |_| TaskState::Stopped);
            }
            // The task was about to be stopped for an update, so this is no failure either.
            TaskState::Starting | TaskState::Running { .. } if self.outdated.contains(&task) => {
                return self.change(task, |_| TaskState::Stopped);
            }
            TaskState::Starting | TaskState::Running { .. } => {}
        }

        self.notes.remove(&task);
        let restart = spec.tasks.get(task).map_or(Restart::Always, |task| task.restart);
        let message = describe_exit(&task_name(spec, task), exit);

        if let Some(well) = exit.is_over(restart) {
            self.change(task, |_| TaskState::Over { well });
            if restart != Restart::Once {
                self.notes.insert(task, format!("{message} and will not be restarted"));
            }
            return;
        }

        self.change(task, |_| TaskState::Stopped);
        let was_short = self.begun.get(&task).is_some_and(|begun| now.saturating_sub(*begun) < AT_ONCE);
        let is_daemon = was_short && *exit == Exit::Status(0);
        let hint = if is_daemon { " immediately (a task must stay in the foreground)" } else { "" };
        self.failed(task, false, format!("{message}{hint}"), spec, now);
    }

    /// Of overlapping failures, the one with the widest effect is kept: one that moves the instance, or else the one that
    /// restarts more tasks. Failures of independent tasks are handled concurrently.
    fn failed(&mut self, task: usize, unhealthy: bool, message: String, spec: &ServiceSpec, now: Duration) {
        let on_failure = spec.tasks.get(task).map(|task| task.on_failure).unwrap_or_default();
        let is_total = on_failure == OnTaskFailure::RestartAll;
        let leaves = on_failure == OnTaskFailure::Move;
        let first_restarted = if is_total { 0 } else { task };
        let new = TaskFailure { task: first_restarted, is_total, at: now, unhealthy, leaves, message };

        let order = Order::of(spec);
        let task_count = self.tasks.len();
        if self.failures.iter().any(|old| old.covers(&new, &order, task_count)) {
            return;
        }

        self.failures.retain(|old| !new.covers(old, &order, task_count));
        self.failures.push(new);
    }
}

fn task_name(spec: &ServiceSpec, task: usize) -> String {
    match spec.tasks.get(task) {
        Some(declared) => declared.name.to_string(),
        None => format!("#{task}"),
    }
}

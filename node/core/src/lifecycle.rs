//! The life of one instance on its node: tasks are started in order, stopped in reverse order, restarted at once
//! and then with growing pauses, and given up after too many failures.
//!
//! ```text
//!   what happened ─▶ Instance::on ─▶ what is known ─┐
//!                                                   ├─▶ Instance::step ─▶ one Action ─▶ the agent carries it out
//!   the replicated state ─────────────▶ Desired ────┘
//! ```
//! The agent calls [`Instance::step`] until it answers [`Action::WaitUntil`] or [`Action::Idle`], carries out each
//! action, and tells the instance what happened. Times are readings of one monotonic clock.

mod step;
mod task;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use crate::spec::{OnTaskFailure, Restart, ServiceSpec};
use crate::state::slot::InstanceState;
pub use task::{Exit, TaskState};

/// What should be.
#[derive(Clone, Copy, Debug)]
pub struct Desired<'a> {
    /// The declaration under which the instance was placed.
    pub spec: &'a ServiceSpec,
    /// Whether it should run, or be stopped and revoked.
    pub run: bool,
}

/// The next thing to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Start this task. Tell [`Happened::Starting`], then [`Happened::Started`] or [`Happened::Exited`].
    StartTask(usize),
    /// Ask this task to stop; it will be killed after `grace`. Tell [`Happened::StopAsked`].
    StopTask {
        /// Which.
        task: usize,
        /// How long it has.
        grace: Duration,
    },
    /// Kill this task. Tell [`Happened::KillSent`].
    KillTask(usize),
    /// Tell the cluster. Tell [`Happened::Reported`] once it is on its way.
    Report(Report),
    /// Everything is stopped as wished: the guard is to remember the generation as revoked; then `Stopped` is
    /// reported with [`crate::command::StopCause::Revoked`]. The last action.
    Revoke,
    /// It failed too often here and everything is stopped: the guard is to remember the generation as revoked;
    /// then `Stopped` is reported with [`crate::command::StopCause::Failed`]. The last action.
    GiveUp {
        /// What happened, in words.
        message: String,
    },
    /// Nothing until then, unless something happens.
    WaitUntil(Duration),
    /// Nothing until something happens.
    Idle,
}

/// What the cluster is told of an instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Its state.
    pub state: InstanceState,
    /// How often it was restarted here.
    pub restarts: u32,
    /// In words, when there is something to say.
    pub message: Option<String>,
}

/// What the agent tells an instance. Anything may be told at any time; what does not fit is ignored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Happened {
    /// The task is being started, as asked by [`Action::StartTask`].
    Starting(usize),
    /// The task runs.
    Started(usize),
    /// The task's health check was judged: `true` after a success, `false` after the declared number of failures.
    Health(usize, bool),
    /// The task has been starting for a while, and its health check has not succeeded yet: why, in words.
    NotYet(usize, String),
    /// The task was asked to stop, as asked by [`Action::StopTask`].
    StopAsked(usize),
    /// The task was killed, as asked by [`Action::KillTask`].
    KillSent(usize),
    /// The task has ended, wished or not, and nothing of it is left.
    Exited(usize, Exit),
    /// The report is on its way.
    Reported(Report),
}

/// What the agent knows of one instance under one generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Instance {
    tasks: Vec<TaskState>,
    /// The failure that is being dealt with; it ends with the start of its task.
    failure: Option<TaskFailure>,
    /// When it was restarted, oldest first; those that no window can hold any more are dropped.
    restarts: Vec<Duration>,
    /// How often it was restarted.
    restart_count: u32,
    /// Since when tasks are being stopped.
    stopping_since: Option<Duration>,
    /// What the cluster was told last.
    reported: Option<Report>,
    /// When each task was started last.
    begun: BTreeMap<usize, Duration>,
    /// What is to be said of tasks that are slow to start or ended early.
    notes: BTreeMap<usize, String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct TaskFailure {
    /// From this one on they are started anew.
    task: usize,
    at: Duration,
    unhealthy: bool,
    /// The instance is given up here at once.
    leaves: bool,
    message: String,
}

/// How many restarts are remembered; more attempts than that cannot be declared usefully.
const KEPT_RESTARTS: usize = 256;
/// Who ends with status 0 so soon has most likely left its work to a process in the background.
const AT_ONCE: Duration = Duration::from_secs(5);

impl Instance {
    /// An instance of which nothing runs yet.
    #[must_use]
    pub fn new(tasks: usize) -> Self {
        Self::adopted(vec![TaskState::Stopped; tasks], 0)
    }

    /// An instance that the guard ran while the agent was away.
    #[must_use]
    pub fn adopted(tasks: Vec<TaskState>, restart_count: u32) -> Self {
        Self {
            tasks,
            failure: None,
            restarts: Vec::new(),
            restart_count,
            stopping_since: None,
            reported: None,
            begun: BTreeMap::new(),
            notes: BTreeMap::new(),
        }
    }

    /// What is known of its tasks.
    #[must_use]
    pub fn tasks(&self) -> &[TaskState] {
        &self.tasks
    }

    /// How often it was restarted here.
    #[must_use]
    pub fn restart_count(&self) -> u32 {
        self.restart_count
    }

    /// The failure for which this task is to be started anew, in words.
    #[must_use]
    pub fn failure_of(&self, task: usize) -> Option<&str> {
        self.failure.as_ref().filter(|failure| failure.task == task).map(|failure| failure.message.as_str())
    }

    /// Whether nothing of it runs.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.tasks.iter().all(|t| t.is_stopped())
    }

    /// Takes note of what happened at `now`. `spec` is the declaration under which it was placed.
    pub fn on(&mut self, happened: Happened, spec: &ServiceSpec, now: Duration) {
        match happened {
            Happened::Starting(task) => self.starting(task, now),
            Happened::Started(task) => {
                self.change(task, |old| match old {
                    TaskState::Starting => TaskState::Running { healthy: None },
                    TaskState::Stopped
                    | TaskState::Running { .. }
                    | TaskState::Stopping { .. }
                    | TaskState::Over { .. } => old,
                });
            }
            Happened::Health(task, healthy) => self.judged(task, healthy, spec, now),
            Happened::NotYet(task, why) => {
                if self.tasks.get(task) == Some(&TaskState::Running { healthy: None }) {
                    self.notes
                        .insert(task, format!("task {} is not healthy yet: {why}", task_name(spec, task)));
                }
            }
            Happened::StopAsked(task) => {
                let since = *self.stopping_since.get_or_insert(now);
                let kill_at = now.max(since.saturating_add(spec.stop_timeout));
                self.change(task, |old| match old {
                    TaskState::Starting | TaskState::Running { .. } => {
                        TaskState::Stopping { kill_at, killed: None }
                    }
                    TaskState::Stopped | TaskState::Stopping { .. } | TaskState::Over { .. } => old,
                });
            }
            Happened::KillSent(task) => {
                self.change(task, |old| match old {
                    TaskState::Stopped | TaskState::Over { .. } => old,
                    TaskState::Stopping { kill_at, .. } => TaskState::Stopping { kill_at, killed: Some(now) },
                    TaskState::Starting | TaskState::Running { .. } => {
                        TaskState::Stopping { kill_at: now, killed: Some(now) }
                    }
                });
            }
            Happened::Exited(task, exit) => self.exited(task, &exit, spec, now),
            Happened::Reported(report) => self.reported = Some(report),
        }
    }

    fn change(&mut self, task: usize, to: impl FnOnce(TaskState) -> TaskState) {
        if let Some(state) = self.tasks.get_mut(task) {
            *state = to(*state);
        }
    }

    fn starting(&mut self, task: usize, now: Duration) {
        let begins_anew = self.failure.as_ref().is_some_and(|failure| failure.task == task);
        match self.tasks.get(task) {
            Some(TaskState::Stopped) => {}
            Some(TaskState::Over { .. }) if begins_anew => {}
            _ => return,
        }
        self.change(task, |_| TaskState::Starting);
        self.begun.insert(task, now);
        // What ran after it has to run after it again.
        self.notes.retain(|known, _| *known < task);
        for later in self.tasks.iter_mut().skip(task + 1) {
            if matches!(later, TaskState::Over { .. }) {
                *later = TaskState::Stopped;
            }
        }
        self.stopping_since = None;
        if self.failure.take_if(|f| f.task == task).is_some() {
            self.restarts.push(now);
            self.restart_count = self.restart_count.saturating_add(1);
            if self.restarts.len() > KEPT_RESTARTS {
                self.restarts.remove(0);
            }
        }
    }

    fn judged(&mut self, task: usize, healthy: bool, spec: &ServiceSpec, now: Duration) {
        let Some(TaskState::Running { healthy: old }) = self.tasks.get_mut(task) else { return };
        *old = Some(healthy);
        self.notes.remove(&task);
        // One that may not be started again is only told.
        let may_restart = spec.tasks.get(task).is_none_or(|task| task.restart != Restart::Never);
        if !healthy && may_restart {
            let message = format!("task {} is unhealthy", task_name(spec, task));
            self.failed(task, true, message, spec, now);
        }
    }

    fn exited(&mut self, task: usize, exit: &Exit, spec: &ServiceSpec, now: Duration) {
        let Some(old) = self.tasks.get(task).copied() else { return };
        match old {
            // It was told already.
            TaskState::Over { .. } => return,
            // It was asked to: no failure. What it failed of before is already noted.
            TaskState::Stopped | TaskState::Stopping { .. } => {
                return self.change(task, |_| TaskState::Stopped);
            }
            TaskState::Starting | TaskState::Running { .. } => {}
        }
        self.notes.remove(&task);
        let restart = spec.tasks.get(task).map_or(Restart::Always, |task| task.restart);
        let message = format!("task {} {exit}", task_name(spec, task));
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

    /// The failure counts that reaches furthest: one for which the instance leaves, or else the first task in order from which
    /// on everything is started anew.
    fn failed(&mut self, task: usize, unhealthy: bool, message: String, spec: &ServiceSpec, now: Duration) {
        let leads_to = spec.tasks.get(task).map(|task| task.on_failure).unwrap_or_default();
        let from = if leads_to == OnTaskFailure::RestartAll { 0 } else { task };
        let leaves = leads_to == OnTaskFailure::Move;
        let reach = |leaves: bool, task: usize| (leaves, Reverse(task));
        if self.failure.as_ref().is_some_and(|old| reach(leaves, from) <= reach(old.leaves, old.task)) {
            return;
        }
        self.failure = Some(TaskFailure { task: from, at: now, unhealthy, leaves, message });
    }
}

fn task_name(spec: &ServiceSpec, task: usize) -> String {
    spec.tasks.get(task).map_or_else(|| format!("#{task}"), |t| t.name.to_string())
}

//! The life cycle of one placement on this node. It connects the core's life cycle, which identifies tasks by index, to
//! the guard, which identifies them by name, process ID and exit time.

use std::sync::Arc;
use std::time::Duration;

use muster_core::id::{Generation, Revision, ServiceName, TaskName};
use muster_core::lifecycle::{
    Exit, Instance as Cycle, TaskEvent, TaskState, describe_exit, describe_unhealthy,
};
use muster_core::spec::{Driver, ExecSpec, Mode, Restart, ServiceSpec, TaskSpec};
use muster_core::state::image::repository_and_tag;
use muster_guard::protocol::{self as guard, ExitHow, TaskReport};
use tokio::time::Instant;

use super::attempt::Attempt;
use super::drain::Drain;
use super::wanted::PriorStatus;
use crate::driver::under_guard::reason;

/// A task that exits with status 0 within this time, and leaves its own program running, has daemonised.
const AT_ONCE: Duration = Duration::from_secs(5);
/// Why a container without a check of its own is not healthy yet.
const ENGINE_STARTS_IT: &str = "the container engine has not started it yet";
/// The kernel truncates process names to this length.
const KERNEL_NAME_BYTES: usize = 15;

/// A placement that this host runs, or has not finished removing.
#[derive(Debug)]
pub(super) struct Life {
    pub generation: Generation,
    /// The service spec under which it runs. Timeouts and limits follow the newest spec as long as the tasks are unchanged.
    pub spec: Arc<ServiceSpec>,
    pub cycle: Cycle,
    /// The details of each task as reported by the guard, in the order of `spec`.
    pub tasks: Vec<Known>,
    /// Whether it must never run on two nodes at once. For an adopted placement this comes from the guard, because `spec` may be
    /// synthesised.
    pub is_exclusive: bool,
    /// Whether the current guard has run any of its tasks.
    pub has_run: bool,
    /// The cause of its last restart.
    pub restarted_for: Option<String>,
    /// The reason why this node gave up on it.
    pub given_up: Option<String>,
    /// The guard has stopped all of its tasks and has recorded the revocation permanently (R10).
    pub is_revoked: bool,
    /// The draining of its connections before a planned stop.
    pub drain: Drain,
    /// Used in place of `cycle` while it is the placement of a job.
    pub attempt: Attempt,
    /// The revision of the latest update of some tasks that `cycle` follows.
    pub updated: Revision,
    /// When the next such update begins, while the load balancers get time to notice it.
    pub update_at: Option<Instant>,
    /// `spec` is synthesised, because the guard's reports arrived before the state that declares and places the instance.
    is_leftover: bool,
    /// The zero point of the life cycle's clock.
    origin: Instant,
    /// When that clock was stopped for a suspension.
    suspended_since: Option<Instant>,
}

/// The details of a task beyond its life cycle state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Known {
    /// Incremented on each start, so that health check results of an earlier run can be ignored.
    pub run: u64,
    pub pid: Option<i32>,
    /// When it was last started, if this agent started it.
    pub begun: Option<Instant>,
    /// When its last run exited, by the guard's clock.
    ended_at_ns: Option<u64>,
    /// How the most recently started run exited.
    how: Option<ExitHow>,
    /// Whether the kernel killed a process of its last run for lack of memory.
    pub out_of_memory: bool,
    /// The message of the last health check, if that check failed.
    pub unhealthy: Option<String>,
    /// When the task last became unhealthy.
    pub unhealthy_since: Option<Instant>,
    /// The processes of its last run that had to be killed because they did not stop in time.
    killed: Option<String>,
    /// The description of its last exit status, while the cause has still to be read from its log.
    pub unexplained: Option<String>,
    /// That description, and the one with the cause that replaces it in messages.
    pub explained: Option<(String, String)>,
}

impl Life {
    /// Creates a placement with no running tasks.
    pub fn new(generation: Generation, spec: Arc<ServiceSpec>, restarts: u32, now: Instant) -> Self {
        let tasks = vec![TaskState::Stopped; spec.tasks.len()];
        Self {
            generation,
            tasks: vec![Known::default(); tasks.len()],
            cycle: Cycle::adopted(tasks, restarts),
            is_exclusive: spec.mode.is_exclusive(),
            spec,
            has_run: false,
            restarted_for: None,
            given_up: None,
            is_revoked: false,
            drain: Drain::NotStarted,
            attempt: Attempt::default(),
            updated: Revision(0),
            update_at: None,
            is_leftover: false,
            origin: now,
            suspended_since: None,
        }
    }

    /// Creates a placement that is not (yet) in the state. It uses a synthesised spec that suffices for an orderly stop.
    pub fn leftover(
        service: &ServiceName,
        declared: Option<&Arc<ServiceSpec>>,
        reports: &[TaskReport],
        generation: Generation,
        now: Instant,
    ) -> Self {
        let spec = leftover_spec(service, declared, reports);
        Self { is_leftover: true, ..Self::adopted(reports, generation, spec, PriorStatus::default(), now) }
    }

    /// Adopts a placement that the guard was running before this agent connected.
    pub fn adopted(
        reports: &[TaskReport],
        generation: Generation,
        spec: Arc<ServiceSpec>,
        prior: PriorStatus,
        now: Instant,
    ) -> Self {
        let state_of = |task: &TaskSpec| {
            let Some(report) = report_of(reports, &task.name, generation) else { return TaskState::Stopped };
            match report.state {
                // An exit that no agent has seen yet is applied by `compare` below, as the end of a run.
                guard::TaskState::Running { .. } | guard::TaskState::Exited { .. } => {
                    adopted_as_running(task, prior)
                }
                guard::TaskState::Starting => TaskState::Starting,
                guard::TaskState::Stopping { .. } => {
                    TaskState::Stopping { kill_at: spec.stop_timeout, killed: None }
                }
            }
        };
        let states = spec.tasks.iter().map(state_of).collect();

        let mut life = Self::new(generation, spec, prior.restarts, now);
        life.cycle = Cycle::adopted(states, prior.restarts);
        life.has_run = true;
        life.is_exclusive = reports
            .iter()
            .any(|report| report.generation == generation && report.binding == guard::Binding::Exclusive);

        life.compare(reports, now);
        life
    }

    /// Marks the checks of its running tasks as failing, until each of them passes.
    pub fn with_failed_checks(mut self, now: Instant) -> Self {
        for (index, task) in self.tasks.iter_mut().enumerate() {
            let is_healthy = self.cycle.tasks()[index] == TaskState::Running { healthy: Some(true) };
            if is_healthy && self.spec.tasks[index].health.is_some() {
                task.unhealthy = Some("its check has not passed since the agent started".to_owned());
                task.unhealthy_since = Some(now);
            }
        }
        self
    }

    /// Synchronises the task states with the reports of a newly connected guard.
    pub fn compare(&mut self, reports: &[TaskReport], now: Instant) {
        self.attempt.invalidate();

        for task in 0..self.spec.tasks.len() {
            let Some(report) = report_of(reports, &self.spec.tasks[task].name, self.generation) else {
                self.cancel(task, now);
                continue;
            };

            match report.state {
                guard::TaskState::Exited { how, at_boottime_ns } => {
                    if self.tasks[task].ended_at_ns == Some(at_boottime_ns) {
                        // This exit is already known, so any start that was requested since then never happened.
                        self.cancel(task, now);
                    } else if report.lapsed {
                        self.lapsed(task, at_boottime_ns, now);
                    } else {
                        self.ended(task, how, report.killed.clone(), at_boottime_ns, now);
                    }
                }
                guard::TaskState::Running { pid } => self.started(task, Some(pid), now),
                guard::TaskState::Starting => self.on(TaskEvent::Starting(task), now),
                guard::TaskState::Stopping { .. } => self.on(TaskEvent::StopAsked(task), now),
            }
        }
    }

    /// The index of a task of this placement.
    pub fn index_of(&self, name: &TaskName) -> Option<usize> {
        self.spec.tasks.iter().position(|task| task.name == *name)
    }

    /// Converts an instant to a time on the life cycle's clock.
    pub fn at(&self, now: Instant) -> Duration {
        self.suspended_since.unwrap_or(now).duration_since(self.origin)
    }

    pub fn is_suspended(&self) -> bool {
        self.suspended_since.is_some()
    }

    /// Stops the life cycle's clock, unless it is stopped already.
    pub fn suspend(&mut self, now: Instant) {
        self.suspended_since.get_or_insert(now);
    }

    /// Restarts the life cycle's clock. Returns the duration of the suspension that has ended, if any.
    pub fn resume(&mut self, now: Instant) -> Option<Duration> {
        let duration = now.duration_since(self.suspended_since.take()?);
        self.origin += duration;
        Some(duration)
    }

    /// Converts a time on the life cycle's clock to an instant.
    pub fn instant(&self, at: Duration) -> Option<Instant> {
        self.origin.checked_add(at)
    }

    pub fn on(&mut self, happened: TaskEvent, now: Instant) {
        let at = self.at(now);
        self.cycle.on(happened, &self.spec, at);
    }

    /// Records that a task is about to be started.
    pub fn starting(&mut self, task: usize, now: Instant) {
        self.has_run = true;
        if let Some(failure) = self.cycle.failure_of(task) {
            self.restarted_for = Some(self.detailed(failure.to_owned()));
        }

        let known = &mut self.tasks[task];
        known.run += 1;
        known.pid = None;
        known.unhealthy = None;
        known.how = None;
        known.begun = Some(now);
        known.out_of_memory = false;

        self.on(TaskEvent::Starting(task), now);
    }

    /// The status message for a task that is not healthy yet. The cause of its last restart may still apply.
    pub fn not_yet(&self, task: usize, why: String) -> String {
        let declared = self.spec.tasks.get(task);
        let is_with_engine = |task: &TaskSpec| task.health.is_none() && task.driver.as_container().is_some();
        let why = if declared.is_some_and(is_with_engine) { ENGINE_STARTS_IT.to_owned() } else { why };

        match &self.restarted_for {
            Some(before) => format!("{why}; it was restarted: {before}"),
            None => why,
        }
    }

    /// The running tasks with a failed health check that has not been passed to the life cycle, each with the check's message.
    pub fn deferred_failures(&self) -> impl Iterator<Item = (usize, &str)> {
        let tasks = self.tasks.iter().zip(self.cycle.tasks()).enumerate();
        tasks.filter_map(|(task, (known, state))| match state {
            TaskState::Running { healthy: None | Some(true) } => Some((task, known.unhealthy.as_deref()?)),
            _ => None,
        })
    }

    /// Records that a task is running, even if its start was not recorded.
    pub fn started(&mut self, task: usize, pid: Option<i32>, now: Instant) {
        if self.cycle.tasks().get(task) == Some(&TaskState::Stopped) {
            self.starting(task, now);
        }
        self.tasks[task].pid = pid.or(self.tasks[task].pid);
        self.on(TaskEvent::Started(task), now);
    }

    /// Records the exit of a task. `killed`: [`TaskReport::killed`].
    pub fn ended(
        &mut self,
        task: usize,
        how: ExitHow,
        killed: Option<String>,
        at_boottime_ns: u64,
        now: Instant,
    ) {
        // After a successful exit of the task itself, `killed` names the processes that it left running. Otherwise it names
        // those that did not stop in time.
        let is_stopping = matches!(self.cycle.tasks()[task], TaskState::Stopping { .. });
        let is_done = how == ExitHow::Code(0) && !is_stopping;

        let start_failure = if is_done
            && let Some(left) = &killed
            && self.is_in_background(task, left, now)
        {
            Some(format!(
                "it forked into the background, and its remaining processes ({left}) were killed: a task \
                 must stay in the foreground"
            ))
        } else {
            match how {
                ExitHow::Code(status) => self.spec.tasks[task].driver.meaning(status),
                ExitHow::Signal(_) => None,
            }
        };

        let known = &mut self.tasks[task];
        known.ended_at_ns = Some(at_boottime_ns);
        known.pid = None;
        known.killed = if is_done { None } else { killed };
        known.how = Some(how);
        known.unexplained = start_failure.clone().filter(|why| reason::is_in_log(why));
        known.explained = None;

        let exit = match start_failure {
            Some(why) => Exit::NotStarted(why),
            None => exit_of(how),
        };
        self.on(TaskEvent::Exited(task, exit), now);
    }

    /// Records that the guard killed a task for lack of a lease (R29). It has neither failed nor completed, so it runs again.
    pub fn lapsed(&mut self, task: usize, at_boottime_ns: u64, now: Instant) {
        let known = &mut self.tasks[task];
        known.ended_at_ns = Some(at_boottime_ns);
        known.killed = None;
        known.how = None;
        self.cancel(task, now);
    }

    /// Whether a task that exited successfully has daemonised: the processes that it `left` running include its own program. A
    /// task that runs once may do that, and a task that is always restarted has failed anyway. Other processes, such as a key
    /// agent, are not a sign of it.
    fn is_in_background(&self, task: usize, left: &str, now: Instant) -> bool {
        let spec = &self.spec.tasks[task];
        let file_name = spec.driver.program().and_then(|path| path.rsplit('/').next()).unwrap_or_default();
        let file_name = file_name.as_bytes();
        let own_name = file_name.get(..KERNEL_NAME_BYTES).unwrap_or(file_name);

        let mut left_names = left.split(", ").filter_map(|process| process.split(" (").next());
        let has_left_itself = left_names.any(|name| name.as_bytes() == own_name);
        let has_exited_at_once =
            self.tasks[task].begun.is_some_and(|begun| now.duration_since(begun) < AT_ONCE);

        matches!(spec.restart, Restart::OnFailure | Restart::Never) && has_left_itself && has_exited_at_once
    }

    /// Marks the next exit of a task as expected, so that it does not count as a failure.
    pub fn expect_end(&mut self, task: usize, now: Instant) {
        self.on(TaskEvent::KillSent(task), now);
    }

    /// Marks a task as stopped without a failure: it was never started, or was stopped deliberately.
    pub fn cancel(&mut self, task: usize, now: Instant) {
        self.tasks[task].pid = None;
        self.expect_end(task, now);
        self.on(TaskEvent::Exited(task, Exit::Status(0)), now);
    }

    /// Switches to a newer spec with the same tasks, or replaces a synthesised spec with the one under which the tasks were
    /// started.
    pub fn follow(&mut self, spec: &Arc<ServiceSpec>, prior: PriorStatus) {
        if self.is_leftover {
            self.learn(spec, prior);
        } else if same_tasks(&self.spec.tasks, &spec.tasks) {
            self.spec = Arc::clone(spec);
        }
    }

    /// Replaces the synthesised spec. Tasks are matched by name, because their indices differ between the two specs.
    fn learn(&mut self, spec: &Arc<ServiceSpec>, prior: PriorStatus) {
        let mut states = Vec::new();
        let mut tasks = Vec::new();
        for task in &spec.tasks {
            let Some(index) = self.index_of(&task.name) else {
                states.push(TaskState::Stopped);
                tasks.push(Known::default());
                continue;
            };

            let known = &self.tasks[index];
            states.push(match self.cycle.tasks()[index] {
                TaskState::Running { .. } => adopted_as_running(task, prior),
                // Whether the task has completed is determined below.
                TaskState::Stopped if may_be_over(task, known).is_some() => TaskState::Starting,
                other => other,
            });
            tasks.push(known.clone());
        }

        self.cycle = Cycle::adopted(states, prior.restarts);
        self.tasks = tasks;
        self.spec = Arc::clone(spec);
        self.is_leftover = false;

        for (index, (task, known)) in spec.tasks.iter().zip(&self.tasks).enumerate() {
            if let Some(how) = may_be_over(task, known) {
                self.cycle.on(TaskEvent::Exited(index, exit_of(how)), spec, Duration::ZERO);
            }
        }
    }

    /// Describes the processes that did not stop in time and were killed, for the last run of each task.
    pub fn killed(&self) -> Option<String> {
        let mut messages = Vec::new();
        for (spec, known) in self.spec.tasks.iter().zip(&self.tasks) {
            if let Some(killed) = &known.killed {
                messages.push(format!(
                    "task {} did not exit within its stop timeout; killed: {killed}",
                    spec.name
                ));
            }
        }

        if messages.is_empty() { None } else { Some(messages.join("; ")) }
    }

    /// Extends a message of the life cycle with the health check's message, if it concerns health, and with the cause of a failed
    /// start.
    pub fn detailed(&self, mut message: String) -> String {
        for (spec, known) in self.spec.tasks.iter().zip(&self.tasks) {
            if let Some((bare, explained)) = &known.explained {
                let failure = |why: &str| describe_exit(&spec.name, &Exit::NotStarted(why.to_owned()));
                message = message.replace(&failure(bare), &failure(explained));
            }

            if known.out_of_memory
                && let Some(how) = known.how
            {
                let exit = describe_exit(&spec.name, &exit_of(how));
                message = message.replace(&exit, &format!("{exit} (out of memory)"));
            }

            let judgement = describe_unhealthy(&spec.name);
            if let Some(why) = &known.unhealthy
                && let Some(rest) = message.strip_prefix(&judgement)
            {
                return format!("{judgement} ({why}){rest}");
            }
        }
        message
    }
}

/// How a task exited, if its restart policy allows it to complete. Restarting a task that runs once would stop the tasks after
/// it.
fn may_be_over(task: &TaskSpec, known: &Known) -> Option<ExitHow> {
    if task.restart == Restart::Always { None } else { known.how }
}

fn report_of<'a>(
    reports: &'a [TaskReport],
    task: &TaskName,
    generation: Generation,
) -> Option<&'a TaskReport> {
    reports.iter().find(|report| report.task == *task && report.generation == generation)
}

/// The state of a running task that this agent has not started. Its check counts as passed if the cluster has recorded that.
fn adopted_as_running(task: &TaskSpec, prior: PriorStatus) -> TaskState {
    let has_passed_check = task.check().is_some() && prior.was_running;
    TaskState::Running { healthy: has_passed_check.then_some(true) }
}

fn exit_of(how: ExitHow) -> Exit {
    match how {
        ExitHow::Code(status) => Exit::Status(status),
        ExitHow::Signal(signal) => Exit::Signal(signal),
    }
}

/// Synthesises a spec for tasks that the guard runs although they are not wanted here. It suffices for an orderly stop.
fn leftover_spec(
    service: &ServiceName,
    declared: Option<&Arc<ServiceSpec>>,
    reports: &[TaskReport],
) -> Arc<ServiceSpec> {
    let known = declared.map_or(&[][..], |declared| &declared.tasks);

    // The guard reports tasks in start order. A task that is no longer declared may hold a file system for the others.
    let reported = reports.iter().map(|report| {
        let task = known.iter().find(|task| task.name == report.task).cloned();
        task.unwrap_or_else(|| TaskSpec::new(report.task.clone(), Driver::Exec(ExecSpec::default())))
    });
    let others = known.iter().filter(|task| reports.iter().all(|report| report.task != task.name));

    // The reverse of the order in which they were started suits any dependencies.
    let tasks = reported.chain(others.cloned()).map(|task| TaskSpec { after: None, ..task }).collect();

    Arc::new(match declared {
        Some(declared) => ServiceSpec { tasks, ..ServiceSpec::clone(declared) },
        None => ServiceSpec::with_defaults(service.clone(), Mode::Exclusive, tasks),
    })
}

/// Returns whether the tasks are equal, apart from image tags that have been pinned since the start.
pub(super) fn same_tasks(started: &[TaskSpec], newer: &[TaskSpec]) -> bool {
    let is_same = |(started, newer): (&TaskSpec, &TaskSpec)| {
        let mut newer = newer.clone();
        if let Some(tagged) = started.driver.as_container()
            && let Driver::Container(pinned) = &mut newer.driver
            && let Some((repository, _digest)) = pinned.image.split_once('@')
            && repository == repository_and_tag(&tagged.image).0
        {
            pinned.image.clone_from(&tagged.image);
        }
        started.without_live_settings() == newer.without_live_settings()
    };

    started == newer || (started.len() == newer.len() && started.iter().zip(newer).all(is_same))
}

#[cfg(test)]
mod tests {
    use muster_core::spec::driver::container::ContainerSpec;

    use super::*;

    #[test]
    fn pinning_a_tag_does_not_change_the_tasks() {
        let tasks = |image: &str| {
            let container = ContainerSpec { image: image.to_owned(), ..Default::default() };
            [TaskSpec::new(
                muster_core::id::TaskName::new("main").unwrap(),
                Driver::Container(container.into()),
            )]
        };
        let same = |image| same_tasks(&tasks("db:15"), &tasks(image));
        assert_eq!(["db:15", "db@sha256:1", "db:16", "other@sha256:1"].map(same), [true, true, false, false]);
    }
}

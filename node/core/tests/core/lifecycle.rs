//! Tests the life cycle of an instance on a fake host: under any events it converges, respects the order of its tasks, and is
//! restarted and abandoned as configured.

#[path = "lifecycle/dependencies.rs"]
mod dependencies;

use std::time::Duration;

use muster_core::id::TaskName;
use muster_core::lifecycle::{Action, Desired, Exit, Instance, Report, TaskEvent, TaskState};
use muster_core::spec::{Check, HealthSpec, Mode, OnTaskFailure, Restart, ServiceSpec, TaskSpec};
use muster_core::state::slot::InstanceState;
use proptest::prelude::*;

use super::world::spec;

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

/// A service with `tasks` tasks; those in the bit mask `checked` have a health check.
fn service(tasks: usize, checked: usize) -> ServiceSpec {
    let mut spec = spec("app", Mode::Exclusive);
    let task = spec.tasks[0].clone();
    let health = || HealthSpec {
        check: Check::Tcp("127.0.0.1:1".to_owned()),
        interval: ms(100),
        timeout: ms(100),
        failures: 1,
        start_timeout: None,
        restart_after: None,
    };
    let named = |i: usize| TaskSpec {
        name: TaskName::new(&format!("t{i}")).unwrap(),
        health: (checked >> i & 1 == 1).then(health),
        ..task.clone()
    };
    spec.tasks = (0..tasks).map(named).collect();
    spec.restart.attempts = 3;
    spec.restart.window = Duration::from_secs(60);
    spec.restart.backoff_min = ms(1000);
    spec.restart.backoff_max = ms(3000);
    spec.stop_timeout = ms(500);
    spec
}

/// A service without health checks, with one task for each restart policy.
fn ending(restarts: &[Restart]) -> ServiceSpec {
    let mut spec = service(restarts.len(), 0);
    spec.tasks.iter_mut().zip(restarts).for_each(|(task, restart)| task.restart = *restart);
    spec
}

/// Whether `task` waits for `other`, directly or indirectly.
fn depends(spec: &ServiceSpec, task: usize, other: usize) -> bool {
    let names = spec.tasks[task].after.as_ref();
    let is_direct = |earlier: &usize| names.is_none_or(|names| names.contains(&spec.tasks[*earlier].name));
    (0..task).filter(is_direct).any(|earlier| earlier == other || depends(spec, earlier, other))
}

/// Sets `after` of each task to the earlier tasks whose bits are set.
fn set_dependencies(spec: &mut ServiceSpec, masks: &[Option<u8>]) {
    let names: Vec<TaskName> = spec.tasks.iter().map(|task| task.name.clone()).collect();
    for (index, (task, mask)) in spec.tasks.iter_mut().zip(masks).enumerate() {
        let selected = |mask: u8| (0..index).filter(move |i| mask >> i & 1 == 1).map(|i| names[i].clone());
        task.after = mask.map(|mask| selected(mask).collect());
    }
}

fn masks() -> impl Strategy<Value = Vec<Option<u8>>> {
    prop_oneof![Just(Vec::new()), proptest::collection::vec(proptest::option::weighted(0.8, 0..16_u8), 5)]
}

fn is_down(task: &TaskState) -> bool {
    matches!(task, TaskState::Stopped | TaskState::Over { .. })
}

/// A host that executes every action. Depending on `patience`, a task exits only when it is killed, or only at the third kill.
struct Host {
    instance: Instance,
    spec: ServiceSpec,
    now: Duration,
    run: bool,
    patience: u8,
    kills: Vec<u8>,
    log: Vec<Action>,
    reports: Vec<Report>,
}

impl Host {
    fn new(spec: ServiceSpec) -> Self {
        let tasks = spec.tasks.len();
        Self {
            instance: Instance::new(tasks),
            spec,
            now: ms(0),
            run: true,
            patience: 0,
            kills: vec![0; tasks],
            log: Vec::new(),
            reports: Vec::new(),
        }
    }

    fn notify(&mut self, happened: TaskEvent) {
        self.instance.on(happened, &self.spec, self.now);
    }

    fn dependents_are_down(&self, task: usize) -> bool {
        self.instance.tasks().iter().enumerate().all(|(i, t)| is_down(t) || !depends(&self.spec, i, task))
    }

    /// Executes one action. Returns false if there is nothing to do until the next event.
    fn turn(&mut self) -> bool {
        let action = self
            .instance
            .step(Desired { spec: &self.spec, run: self.run, keeps_restarting: false }, self.now);
        self.log.push(action.clone());
        match action {
            Action::StartTask(task) => {
                let all_before = self.instance.tasks()[..task].iter().enumerate().all(|(i, t)| {
                    let checked = self.spec.tasks[i].health.is_some();
                    matches!(t, TaskState::Running { healthy } if !checked || *healthy == Some(true))
                        || *t == TaskState::Over { well: true }
                        || !depends(&self.spec, task, i)
                });
                assert!(all_before, "task {task} was started before those that it needs");
                assert!(is_down(&self.instance.tasks()[task]) && self.dependents_are_down(task));
                self.kills[task] = 0;
                self.notify(TaskEvent::Starting(task));
                self.notify(TaskEvent::Started(task));
                if self.spec.tasks[task].restart == Restart::Once {
                    self.notify(TaskEvent::Exited(task, Exit::Status(0)));
                } else if self.spec.tasks[task].health.is_some() {
                    self.notify(TaskEvent::Health(task, true));
                }
            }
            Action::StopTask { task, grace } => {
                assert!(self.dependents_are_down(task), "tasks are stopped in reverse order");
                assert!(grace <= self.spec.stop_timeout);
                self.notify(TaskEvent::StopAsked(task));
                if self.patience == 0 {
                    self.notify(TaskEvent::Exited(task, Exit::Status(0)));
                }
            }
            Action::KillTask(task) => {
                self.kills[task] += 1;
                self.notify(TaskEvent::KillSent(task));
                if self.kills[task] >= self.patience {
                    self.notify(TaskEvent::Exited(task, Exit::Signal(9)));
                }
            }
            Action::Report(report) => {
                self.reports.push(report.clone());
                self.notify(TaskEvent::Reported(report));
            }
            Action::WaitUntil(at) => {
                assert!(at > self.now, "it waits for the past");
                self.now = at;
            }
            Action::Idle | Action::Revoke | Action::GiveUp { .. } => return false,
        }
        true
    }

    /// Executes actions until none is left, and returns the last one.
    fn settle(&mut self) -> Action {
        for _ in 0..500 {
            if !self.turn() {
                return self.log.last().unwrap().clone();
            }
        }
        panic!("it never comes to rest: {:?}", &self.log[self.log.len() - 20..]);
    }

    /// Whether a task has not started yet, or has no health check result yet.
    fn waits(&self) -> bool {
        let waits = |(task, spec): (&TaskState, &TaskSpec)| match task {
            TaskState::Starting => true,
            TaskState::Running { healthy } => spec.health.is_some() && healthy.is_none(),
            TaskState::Stopped | TaskState::Stopping { .. } | TaskState::Over { .. } => false,
        };
        self.instance.tasks().iter().zip(&self.spec.tasks).any(waits)
    }

    /// Whether a task has failed that is not restarted.
    fn is_left(&self) -> bool {
        let is_left = |(task, spec): (&TaskState, &TaskSpec)| {
            spec.restart == Restart::Never
                && matches!(
                    task,
                    TaskState::Over { well: false } | TaskState::Running { healthy: Some(false) }
                )
        };
        self.instance.tasks().iter().zip(&self.spec.tasks).any(is_left)
    }

    fn is_running(&self) -> bool {
        self.instance.tasks().iter().all(|t| matches!(t, TaskState::Running { .. } | TaskState::Over { .. }))
    }

    fn last_report(&self) -> (InstanceState, Option<&str>) {
        let last = self.reports.last().unwrap();
        (last.state, last.message.as_deref())
    }
}

#[derive(Clone, Debug)]
enum Event {
    Exit(usize, bool),
    Unhealthy(usize),
    Healthy(usize),
    Wait(u64),
    Run(bool),
    Patience(u8),
    Turns(u8),
    Stray(usize, u8),
}

fn events() -> impl Strategy<Value = Event> {
    let task = 0..5_usize;
    prop_oneof![
        (task.clone(), any::<bool>()).prop_map(|(t, s)| Event::Exit(t, s)),
        task.clone().prop_map(Event::Unhealthy),
        task.clone().prop_map(Event::Healthy),
        (0..90_000_u64).prop_map(Event::Wait),
        any::<bool>().prop_map(Event::Run),
        (0..4_u8).prop_map(Event::Patience),
        (0..12_u8).prop_map(Event::Turns),
        (task, 0..4_u8).prop_map(|(t, k)| Event::Stray(t, k)),
    ]
}

fn restart() -> impl Strategy<Value = Restart> {
    prop_oneof![
        3 => Just(Restart::Always),
        1 => Just(Restart::OnFailure),
        1 => Just(Restart::Never),
        1 => Just(Restart::Once),
    ]
}

fn on_failure() -> impl Strategy<Value = OnTaskFailure> {
    prop_oneof![
        3 => Just(OnTaskFailure::Restart),
        1 => Just(OnTaskFailure::RestartAll),
        1 => Just(OnTaskFailure::Move),
    ]
}

fn happen(host: &mut Host, event: &Event) {
    match *event {
        Event::Exit(task, by_signal) => {
            let exit = if by_signal { Exit::Signal(11) } else { Exit::Status(1) };
            host.notify(TaskEvent::Exited(task, exit));
        }
        Event::Unhealthy(task) => host.notify(TaskEvent::Health(task, false)),
        Event::Healthy(task) => host.notify(TaskEvent::Health(task, true)),
        Event::Wait(time) => host.now += ms(time),
        Event::Run(run) => host.run = run,
        Event::Patience(patience) => host.patience = patience,
        Event::Turns(turns) => {
            for _ in 0..turns {
                if !host.turn() {
                    break;
                }
            }
        }
        // Impossible events are ignored.
        Event::Stray(task, 0) => host.notify(TaskEvent::KillSent(task)),
        Event::Stray(task, 1) => host.notify(TaskEvent::StopAsked(task)),
        Event::Stray(task, 2) => host.notify(TaskEvent::Started(task)),
        Event::Stray(task, _) => host.notify(TaskEvent::Health(task, true)),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn an_instance_settles_after_any_sequence_of_events(
        tasks in 1..5_usize,
        checked in 0..16_usize,
        restarts in proptest::collection::vec((restart(), on_failure()), 5),
        masks in masks(),
        script in proptest::collection::vec(events(), 0..40)
    ) {
        let mut spec = service(tasks, checked);
        for (task, (restart, on_failure)) in spec.tasks.iter_mut().zip(restarts) {
            (task.restart, task.on_failure) = (restart, on_failure);
        }
        set_dependencies(&mut spec, &masks);
        let mut host = Host::new(spec);
        for event in &script {
            happen(&mut host, event);
        }
        host.run = true;
        match host.settle() {
            Action::Idle => {
                let rests = host.is_running() || host.waits() || host.is_left();
                prop_assert!(rests, "{:?}", host.instance);
            }
            Action::GiveUp { .. } => prop_assert!(host.instance.is_stopped()),
            other => prop_assert!(false, "it ended with {other:?}"),
        }
        host.run = false;
        prop_assert_eq!(host.settle(), Action::Revoke);
        prop_assert!(host.instance.is_stopped());
    }
}

#[test]
fn tasks_start_in_order_and_stop_in_reverse() {
    let mut host = Host::new(service(3, 0b010));
    assert_eq!(host.settle(), Action::Idle);
    assert_eq!(host.log[..3], [0, 1, 2].map(Action::StartTask));
    assert_eq!(host.reports.last().unwrap().state, InstanceState::Running);
    host.run = false;
    host.log.clear();
    assert_eq!(host.settle(), Action::Revoke);
    let stopped = host.log.iter().filter_map(|a| match a {
        Action::StopTask { task, .. } => Some(*task),
        _ => None,
    });
    assert_eq!(stopped.collect::<Vec<_>>(), [2, 1, 0]);
}

#[test]
fn restarts_begin_immediately_then_back_off_then_give_up() {
    let mut host = Host::new(service(1, 0));
    host.settle();
    let mut waits = Vec::new();
    for _ in 0..3 {
        let failed_at = host.now;
        host.notify(TaskEvent::Exited(0, Exit::Status(1)));
        assert_eq!(host.settle(), Action::Idle);
        waits.push(host.now - failed_at);
    }
    assert_eq!(waits, [ms(0), ms(1000), ms(2000)]);
    assert_eq!(host.reports.last().unwrap().restarts, 3);
    host.notify(TaskEvent::Exited(0, Exit::Signal(11)));
    let message = "task t0 was killed by signal 11, after 3 restarts on this node".to_owned();
    assert_eq!(host.settle(), Action::GiveUp { message });
}

#[test]
fn restart_backoff_resets_after_the_window() {
    let mut host = Host::new(service(1, 0));
    host.settle();
    for _ in 0..10 {
        host.now += Duration::from_secs(61);
        let failed_at = host.now;
        host.notify(TaskEvent::Exited(0, Exit::Status(1)));
        assert_eq!(host.settle(), Action::Idle);
        assert_eq!(host.now, failed_at, "each is the first one of its window");
    }
}

#[test]
fn a_restart_acts_before_it_reports() {
    let mut host = Host::new(service(1, 0));
    host.settle();
    host.log.clear();
    host.notify(TaskEvent::Exited(0, Exit::Status(1)));
    host.settle();
    assert_eq!(host.log[0], Action::StartTask(0));
}

#[test]
fn an_unhealthy_task_is_restarted_with_those_after_it() {
    let mut host = Host::new(service(3, 0b010));
    host.settle();
    host.log.clear();
    host.notify(TaskEvent::Health(1, false));
    assert_eq!(host.settle(), Action::Idle);
    let touched: Vec<_> =
        host.log.iter().filter(|a| !matches!(a, Action::Report(_) | Action::Idle)).collect();
    let grace = host.spec.stop_timeout;
    assert_eq!(
        touched,
        [
            &Action::StopTask { task: 2, grace },
            &Action::StopTask { task: 1, grace },
            &Action::StartTask(1),
            &Action::StartTask(2)
        ]
    );
}

#[test]
fn a_once_task_runs_first_and_is_not_repeated_for_later_tasks() {
    let mut host = Host::new(ending(&[Restart::Once, Restart::Always]));
    assert_eq!(host.settle(), Action::Idle);
    assert_eq!(host.log[..2], [0, 1].map(Action::StartTask));
    assert_eq!(host.last_report(), (InstanceState::Running, None));
    host.log.clear();
    host.notify(TaskEvent::Exited(1, Exit::Status(1)));
    host.settle();
    assert_eq!(host.log[0], Action::StartTask(1));
    assert!(!host.log.contains(&Action::StartTask(0)));
}

#[test]
fn a_once_task_blocks_later_tasks_until_it_succeeds() {
    let spec = ending(&[Restart::Once, Restart::Always]);
    let mut instance = Instance::new(2);
    let desired = Desired { spec: &spec, run: true, keeps_restarting: false };
    instance.on(TaskEvent::Starting(0), &spec, ms(0));
    instance.on(TaskEvent::Started(0), &spec, ms(0));
    let Action::Report(report) = instance.step(desired, ms(1)) else { panic!("it has something to tell") };
    assert_eq!(report.state, InstanceState::Starting);
    assert_eq!(report.message.as_deref(), Some("task t0 must finish before the other tasks start"));
    instance.on(TaskEvent::Exited(0, Exit::Status(2)), &spec, ms(2));
    assert_eq!(instance.step(desired, ms(2)), Action::StartTask(0), "it is tried again");
}

#[test]
fn a_once_task_runs_again_when_an_earlier_task_restarts() {
    let mut host = Host::new(ending(&[Restart::Always, Restart::Once, Restart::Always]));
    host.settle();
    host.log.clear();
    host.notify(TaskEvent::Exited(0, Exit::Signal(11)));
    host.settle();
    let started: Vec<_> = host.log.iter().filter(|a| matches!(a, Action::StartTask(_))).collect();
    assert_eq!(started, [0, 1, 2].map(Action::StartTask).iter().collect::<Vec<_>>());
}

#[test]
fn an_on_failure_task_may_exit_cleanly_while_others_keep_running() {
    let mut host = Host::new(ending(&[Restart::OnFailure, Restart::Always]));
    host.settle();
    host.notify(TaskEvent::Exited(0, Exit::Status(0)));
    assert_eq!(host.settle(), Action::Idle);
    let note = "task t0 exited with status 0 and will not be restarted";
    assert_eq!(host.last_report(), (InstanceState::Running, Some(note)));

    let mut host = Host::new(ending(&[Restart::OnFailure]));
    host.settle();
    host.notify(TaskEvent::Exited(0, Exit::Status(3)));
    host.settle();
    assert_eq!((host.last_report().0, host.instance.restart_count()), (InstanceState::Running, 1));
    host.notify(TaskEvent::Exited(0, Exit::Status(0)));
    assert_eq!(host.settle(), Action::Idle);
    assert_eq!(host.last_report(), (InstanceState::Stopped, Some(note)), "nothing of it runs");
}

#[test]
fn a_failure_with_restart_never_is_only_reported() {
    let mut host = Host::new(ending(&[Restart::Never]));
    host.settle();
    host.notify(TaskEvent::Exited(0, Exit::Signal(11)));
    assert_eq!(host.settle(), Action::Idle);
    let note = "task t0 was killed by signal 11 and will not be restarted";
    assert_eq!(host.last_report(), (InstanceState::Failed, Some(note)));

    let mut spec = service(1, 1);
    spec.tasks[0].restart = Restart::Never;
    let mut host = Host::new(spec);
    host.settle();
    host.notify(TaskEvent::Health(0, false));
    assert_eq!(host.settle(), Action::Idle);
    assert_eq!(host.last_report(), (InstanceState::Unhealthy, Some("task t0 is unhealthy")));
    host.notify(TaskEvent::Health(0, true));
    host.settle();
    assert_eq!(host.last_report(), (InstanceState::Running, None));
}

#[test]
fn a_daemonizing_task_gets_a_hint_to_stay_in_the_foreground() {
    let mut host = Host::new(service(1, 0));
    host.settle();
    host.notify(TaskEvent::Exited(0, Exit::Status(0)));
    host.settle();
    host.now += ms(10);
    host.notify(TaskEvent::Exited(0, Exit::Status(0)));
    host.settle();
    let messages = host.reports.iter().filter_map(|r| r.message.as_deref()).collect::<Vec<_>>();
    assert_eq!(messages, ["task t0 exited with status 0 immediately (a task must stay in the foreground)"]);
}

#[test]
fn a_slow_start_reports_the_failing_health_check() {
    let spec = service(1, 1);
    let mut instance = Instance::new(1);
    instance.on(TaskEvent::Starting(0), &spec, ms(0));
    instance.on(TaskEvent::Started(0), &spec, ms(0));
    let desired = Desired { spec: &spec, run: true, keeps_restarting: false };
    let next_report = |instance: &mut Instance| {
        let Action::Report(report) = instance.step(desired, ms(9)) else {
            panic!("it has something to tell")
        };
        instance.on(TaskEvent::Reported(report.clone()), &spec, ms(9));
        (report.state, report.message)
    };
    assert_eq!(next_report(&mut instance), (InstanceState::Starting, None));
    instance.on(TaskEvent::NotYet(0, "refused".to_owned()), &spec, ms(9));
    let why = "task t0 is not healthy yet: refused".to_owned();
    assert_eq!(next_report(&mut instance), (InstanceState::Starting, Some(why)));
    instance.on(TaskEvent::Health(0, true), &spec, ms(9));
    assert_eq!(next_report(&mut instance), (InstanceState::Running, None));
}

#[test]
fn a_task_that_does_not_stop_is_killed_repeatedly() {
    let mut host = Host::new(service(1, 0));
    host.settle();
    (host.run, host.patience) = (false, 3);
    let asked_at = host.now;
    assert_eq!(host.settle(), Action::Revoke);
    assert_eq!(host.kills, [3]);
    assert_eq!(host.now - asked_at, ms(2500), "stop_timeout, then twice a second");
}

#[test]
fn a_program_that_cannot_be_started_is_a_failure_with_its_reason() {
    let spec = service(1, 0);
    let mut instance = Instance::new(1);
    instance.on(TaskEvent::Starting(0), &spec, ms(0));
    instance.on(TaskEvent::Exited(0, Exit::NotStarted("no such program".to_owned())), &spec, ms(1));
    let no_attempts =
        ServiceSpec { restart: muster_core::spec::RestartPolicy { attempts: 0, ..spec.restart }, ..spec };
    let message = "task t0 could not be started: no such program".to_owned();
    let action = instance.step(Desired { spec: &no_attempts, run: true, keeps_restarting: false }, ms(2));
    assert_eq!(action, Action::GiveUp { message });
    let action = instance.step(Desired { spec: &no_attempts, run: true, keeps_restarting: true }, ms(60_000));
    assert_eq!(action, Action::StartTask(0));
}

#[test]
fn an_adopted_instance_is_not_restarted() {
    let spec = service(2, 0);
    let mut host = Host::new(spec);
    host.instance = Instance::adopted(vec![TaskState::Running { healthy: None }; 2], 1);
    assert_eq!(host.settle(), Action::Idle);
    assert!(host.log.iter().all(|a| matches!(a, Action::Report(_) | Action::Idle)));
    assert_eq!(host.reports.last().unwrap().restarts, 1);
}

#[test]
fn a_failure_triggers_the_on_failure_action_of_its_task() {
    let started = |host: &Host| {
        let starts = host.log.iter().filter_map(|action| match action {
            Action::StartTask(task) => Some(*task),
            _ => None,
        });
        starts.collect::<Vec<_>>()
    };
    let message = "task t1 exited with status 1".to_owned();
    for (on_failure, expected, end) in [
        (OnTaskFailure::Restart, vec![1, 2], Action::Idle),
        (OnTaskFailure::RestartAll, vec![0, 1, 2], Action::Idle),
        (OnTaskFailure::Move, vec![], Action::GiveUp { message }),
    ] {
        // A `once` task runs again when all tasks are restarted.
        let mut spec = ending(&[Restart::Once, Restart::Always, Restart::Always]);
        spec.tasks[1].on_failure = on_failure;
        let mut host = Host::new(spec);
        host.settle();
        host.log.clear();
        host.notify(TaskEvent::Exited(1, Exit::Status(1)));
        assert_eq!(host.settle(), end, "{on_failure:?}");
        assert_eq!(started(&host), expected, "{on_failure:?}");
    }
}

/// A failure that moves the instance takes precedence over all simultaneous failures.
#[test]
fn the_most_severe_of_several_failure_actions_wins() {
    let mut spec = service(3, 0);
    spec.tasks[2].on_failure = OnTaskFailure::Move;
    for failures in [[0, 2], [2, 0]] {
        let mut host = Host::new(spec.clone());
        host.settle();
        failures.into_iter().for_each(|task| host.notify(TaskEvent::Exited(task, Exit::Status(1))));
        let message = "task t2 exited with status 1".to_owned();
        assert_eq!(host.settle(), Action::GiveUp { message });
    }
}

//! Tests of a slot's reconciliation, and their shared fixtures.

mod attempt;
mod control;
mod drain;
mod found;
mod life;
mod role;
mod steps;
mod suspension;
mod unhealthy;
mod update;

use std::collections::BTreeMap;
use std::time::Duration;

use muster_core::id::{NodeName, Revision, SessionId};
use muster_core::spec::{
    Check, Driver, ExecSpec, HealthSpec, HostPath, Mode, OnQuorumLoss, Restart, ServiceSpec, TaskSpec,
    VipSpec,
};
use muster_core::state::slot::Observed;
use muster_core::time::Timestamp;
use muster_guard::protocol::{self as guard, Binding, Enforcement, ExitHow, LeasePhase};

use super::*;
use crate::driver::DriverError;
use crate::driver::LookError;

const BOOT: BootId = BootId(3);
const PLACED_AT: Generation = Generation(40);
const SESSION: SessionId = SessionId(30);

fn declared(command: &str) -> ServiceSpec {
    let health = HealthSpec {
        check: Check::Exec(vec!["/bin/ping-me".to_owned()]),
        interval: Duration::from_secs(1),
        timeout: Duration::from_secs(1),
        failures: 3,
        start_timeout: None,
        restart_after: None,
    };
    let exec = ExecSpec { command: vec![command.to_owned()], env: BTreeMap::new(), ..ExecSpec::default() };
    let task = TaskSpec::new(TaskName::new("server").unwrap(), Driver::Exec(exec));
    let task = TaskSpec { health: Some(health), ..task };
    ServiceSpec::with_defaults(slot().service, Mode::Exclusive, vec![task])
}

fn slot() -> SlotId {
    SlotId { service: muster_core::id::ServiceName::new("db").unwrap(), index: 0 }
}

/// The guard's report of a task that an earlier agent started.
fn running() -> TaskReport {
    TaskReport {
        slot: slot(),
        task: TaskName::new("server").unwrap(),
        generation: PLACED_AT,
        binding: Binding::Exclusive,
        primary: false,
        enforcement: Enforcement::Kernel,
        state: guard::TaskState::Running { pid: 99 },
        log_dropped_bytes: 0,
        clean_up_failure: None,
        killed: None,
        lapsed: false,
    }
}

fn placed(spec: ServiceSpec) -> Wanted {
    let spec = std::sync::Arc::new(spec);
    let recorded =
        Observed { state: InstanceState::Running, since: Timestamp(1), restarts: 2, message: None };
    let placed = Placed {
        generation: PLACED_AT,
        session: Some(SESSION),
        is_revoked: false,
        on_trial: false,
        keeps_restarting: false,
        spec: spec.clone(),
        recorded: Some(recorded),
        primary: None,
        run: None,
        update: None,
    };
    Wanted { judged_at: Revision(50), placed: Some(placed), declared: Some(spec), ..Wanted::default() }
}

/// With a lease under the session of the placement.
fn leased() -> GuardView {
    GuardView { boot: Some(BOOT), session: Some(SESSION), phase: LeasePhase::Valid, ..GuardView::default() }
}

/// A starting agent connects to its guard immediately, but may reach the cluster later, for example on a worker. The service spec
/// may also be newer than the agent's stale copy of the state.
fn adopted_before_state(the_state: Wanted) -> Instance {
    let now = Instant::now();
    let mut instance = Instance::new(slot(), None);
    instance.take_state(the_state);
    instance.take_tasks(BOOT, &[running()], now);
    let node = NodeName::new("n1").unwrap();
    assert!(matches!(instance.next(now, &leased(), &node), Next::Wait), "a state may come that wants it");
    assert!(instance.take_state(placed(declared("/bin/server"))));
    instance
}

#[test]
fn adopted_task_follows_its_spec_once_the_state_arrives() {
    let old = declared("/bin/old-server");
    let knows_an_older_one =
        Wanted { judged_at: Revision(20), declared: Some(std::sync::Arc::new(old)), ..Wanted::default() };
    for known in [Wanted::default(), knows_an_older_one] {
        let mut instance = adopted_before_state(known);
        let (now, node) = (Instant::now(), NodeName::new("n1").unwrap());
        assert!(matches!(instance.next(now, &leased(), &node), Next::Wait), "it runs");
        let life = instance.life.as_ref().unwrap();
        assert_eq!(*life.spec, declared("/bin/server"), "with its health check");
        assert_eq!(life.cycle.tasks(), [TaskState::Running { healthy: Some(true) }]);
        assert_eq!((life.cycle.restart_count(), life.tasks[0].pid), (2, Some(99)));

        let (slot, task) = (slot(), TaskName::new("server").unwrap());
        let how = ExitHow::Code(1);
        let exited = Event::TaskExited {
            slot,
            generation: PLACED_AT,
            task,
            how,
            at_boottime_ns: 7,
            killed: None,
            out_of_memory: false,
            lapsed: false,
        };
        instance.take_event(&exited, &leased(), now);
        let later = now + Duration::from_secs(60);
        let Next::Do(PLACED_AT, Step::Start(order)) = instance.next(later, &leased(), &node) else {
            panic!("it is started again")
        };
        assert_eq!(order.spec, declared("/bin/server").tasks[0]);
    }
}

/// A lease-bound task starts only under the lease of its placement. Any other task first starts under its session, and then
/// continues without one.
#[test]
fn a_task_starts_only_under_the_lease_or_session_of_its_placement() {
    let exclusive = placed(declared("/bin/server")).placed.unwrap();
    let of = |mode, on_quorum_loss| {
        let spec = ServiceSpec { mode, on_quorum_loss, ..declared("/bin/server") };
        Placed { spec: spec.into(), ..exclusive.clone() }
    };
    let replicated = Mode::Replicated { count: 1 };
    let (free, bound) = (of(replicated, OnQuorumLoss::Continue), of(replicated, OnQuorumLoss::Stop));
    let other = GuardView { session: Some(SessionId(SESSION.0 + 1)), ..leased() };
    let waiting = GuardView { phase: LeasePhase::Waiting, ..leased() };
    let unheard = GuardView { boot: None, ..leased() };
    for hangs in [&exclusive, &bound] {
        assert!(hangs.is_lease_bound() && hangs.may_start(&leased(), false));
        for view in [&other, &waiting, &unheard] {
            assert!(!hangs.may_start(view, true), "{view:?}");
        }
        let orphaned = Placed { session: None, ..hangs.clone() };
        let none = GuardView { session: None, ..leased() };
        assert!(!orphaned.may_start(&none, true) && !orphaned.may_start(&leased(), true));
    }
    assert_eq!([&exclusive, &bound, &free].map(Placed::stops_on_quorum_loss), [false, true, false]);
    assert_eq!(
        [&exclusive, &bound, &free].map(|placed| placed.binding(&placed.spec.tasks[0])),
        [Binding::Exclusive, Binding::Free, Binding::Free]
    );
    assert!(!free.is_lease_bound());
    assert!(
        free.may_start(&waiting, false) && !free.may_start(&other, false) && free.may_start(&other, true)
    );
    let orphaned = Placed { session: None, ..free };
    assert!(
        !orphaned.may_start(&GuardView::default(), false) && orphaned.may_start(&GuardView::default(), true)
    );
}

/// The stop report names the processes that did not exit in time.
#[test]
fn stop_report_names_the_killed_processes() {
    for (killed, why) in [
        (None, StopCause::Revoked),
        (
            Some("redis-server".to_owned()),
            StopCause::Killed {
                message: "task server did not exit within its stop timeout; killed: redis-server".to_owned(),
            },
        ),
    ] {
        let mut instance = adopted_before_state(Wanted::default());
        let (now, node) = (Instant::now(), NodeName::new("n1").unwrap());
        let mut ends = placed(declared("/bin/server"));
        ends.placed.as_mut().unwrap().is_revoked = true;
        instance.take_state(ends);
        let (slot, task) = (slot(), TaskName::new("server").unwrap());
        assert!(matches!(instance.next(now, &leased(), &node), Next::Do(PLACED_AT, Step::Stop { .. })));
        instance.take_result(PLACED_AT, StepResult::Stop(task.clone(), Ok(())), now);
        let how = ExitHow::Signal(15);
        let exited = Event::TaskExited {
            slot,
            generation: PLACED_AT,
            task,
            how,
            at_boottime_ns: 7,
            killed,
            out_of_memory: false,
            lapsed: false,
        };
        instance.take_event(&exited, &leased(), now);
        assert!(matches!(instance.next(now, &leased(), &node), Next::Do(PLACED_AT, Step::Revoke)));
        instance.take_result(PLACED_AT, StepResult::Revoke(Ok(())), now);
        let Some(Report::Stopped(stopped)) = instance.report(NodeId(1)) else { panic!("its end is told") };
        assert_eq!(stopped.why, why);
    }
}

/// Guard reports that arrive before the state show only that the task has exited.
#[test]
fn finished_one_shot_task_is_not_rerun_when_its_spec_arrives_late() {
    let mut spec = declared("/bin/server");
    let migrate = TaskSpec { name: TaskName::new("migrate").unwrap(), health: None, ..spec.tasks[0].clone() };
    spec.tasks.insert(0, TaskSpec { restart: Restart::Once, ..migrate });
    let ended = guard::TaskState::Exited { how: ExitHow::Code(0), at_boottime_ns: 3 };
    let ended = TaskReport { task: TaskName::new("migrate").unwrap(), state: ended, ..running() };
    let now = Instant::now();
    let mut instance = Instance::new(slot(), None);
    instance.take_tasks(BOOT, &[ended, running()], now);
    assert!(instance.take_state(placed(spec)));
    let node = NodeName::new("n1").unwrap();
    assert!(matches!(instance.next(now, &leased(), &node), Next::Wait), "nothing is started or stopped");
    let tasks = instance.life.as_ref().unwrap().cycle.tasks();
    assert_eq!(tasks, [TaskState::Over { well: true }, TaskState::Running { healthy: Some(true) }]);
}

/// Expects the start of a task as the next step, and completes it with `result`.
fn starts(instance: &mut Instance, now: Instant, result: Result<(), DriverError>) -> TaskName {
    let node = NodeName::new("n1").unwrap();
    let Next::Do(PLACED_AT, Step::Start(order)) = instance.next(now, &leased(), &node) else {
        panic!("a task is started")
    };
    instance.take_result(PLACED_AT, StepResult::Start(order.id.task.clone(), result), now);
    order.id.task
}

/// The paths of the first task determine the host; a path that a later task needs may never appear.
#[test]
fn only_the_first_task_waits_for_its_path_without_a_timeout() {
    let mut spec = declared("/bin/server");
    spec.tasks[0].health = None;
    spec.tasks.push(TaskSpec { name: TaskName::new("second").unwrap(), ..spec.tasks[0].clone() });
    let mut instance = Instance::new(slot(), Some(BOOT));
    instance.take_state(placed(spec.clone()));
    let missing = || Err(DriverError::NoPath(LookError::Missing(HostPath::Mounted("/srv".to_owned()))));
    let begin = Instant::now();
    let at = |seconds| begin + Duration::from_secs(seconds);
    let restarts = |instance: &Instance| instance.life.as_ref().unwrap().cycle.restart_count();
    for hours in 0..9 {
        assert_eq!(starts(&mut instance, at(hours * 3600), missing()).as_str(), "server");
    }
    let status = instance.seen.clone().unwrap();
    assert_eq!(
        status.message.unwrap(),
        "task server is waiting for its host: it has nothing mounted at /srv"
    );
    assert_eq!(starts(&mut instance, at(40_000), Ok(())).as_str(), "server");
    for seconds in [0, 30, 59, 60] {
        assert_eq!(restarts(&instance), 2, "as recorded");
        assert_eq!(starts(&mut instance, at(40_000 + seconds), missing()).as_str(), "second");
    }
    assert_eq!(starts(&mut instance, at(40_100), missing()).as_str(), "second");
    assert_eq!(restarts(&instance), 3, "it had failed");

    let mut moves = placed(spec);
    moves.placed.as_mut().unwrap().is_revoked = true;
    instance.take_state(moves);
    let next = instance.next(at(40_100), &leased(), &NodeName::new("n1").unwrap());
    assert!(matches!(next, Next::Do(PLACED_AT, Step::Stop { .. })), "an end does not wait: {next:?}");
}

/// The operator who updates a service is waiting to learn that it cannot start.
#[test]
fn an_update_fails_when_its_path_does_not_come_within_a_minute() {
    let mut update = placed(declared("/bin/server"));
    update.placed.as_mut().unwrap().on_trial = true;
    let mut instance = Instance::new(slot(), Some(BOOT));
    instance.take_state(update);
    let missing = || Err(DriverError::NoPath(LookError::Missing(HostPath::Mounted("/srv".to_owned()))));
    let begin = Instant::now();
    for seconds in [0, 59, 60, 70] {
        starts(&mut instance, begin + Duration::from_secs(seconds), missing());
    }
    let Some(Report::Observed(seen)) = instance.report(NodeId(1)) else { panic!("it is told") };
    let why =
        "task server could not be started: its host did not become ready: it has nothing mounted at /srv";
    assert_eq!((seen.restarts, seen.restarted_for.as_deref()), (3, Some(why)));
}

/// The first restart is immediate, so no report is sent between the failure and the restart.
#[test]
fn restart_is_reported_with_its_cause() {
    let mut instance = adopted_before_state(Wanted::default());
    let now = Instant::now();
    let (slot, task) = (slot(), TaskName::new("server").unwrap());
    let how = ExitHow::Code(3);
    let exited = Event::TaskExited {
        slot,
        generation: PLACED_AT,
        task,
        how,
        at_boottime_ns: 7,
        killed: None,
        out_of_memory: false,
        lapsed: false,
    };
    instance.take_event(&exited, &leased(), now);
    starts(&mut instance, now, Ok(()));
    assert!(matches!(instance.next(now, &leased(), &NodeName::new("n1").unwrap()), Next::Wait));
    let Some(Report::Observed(seen)) = instance.report(NodeId(1)) else { panic!("it is told") };
    assert_eq!((seen.state, seen.restarts), (InstanceState::Starting, 3));
    assert_eq!(seen.restarted_for.as_deref(), Some("task server exited with status 3"));
}

//! Tests of adopting the guard's tasks after a restart of the agent or the guard, or after a reconnect.

use super::*;

fn node() -> NodeName {
    NodeName::new("n1").unwrap()
}

/// `wanted` is the desired state from before the guard's reports arrive.
fn taken_over(wanted: Wanted, reports: &[TaskReport], now: Instant) -> Instance {
    let mut instance = Instance::new(slot(), None);
    instance.take_state(wanted);
    instance.take_tasks(BOOT, reports, now);
    instance
}

/// A service that is not bound to the lease.
fn free() -> ServiceSpec {
    let (mode, on_quorum_loss) = (Mode::Replicated { count: 1 }, OnQuorumLoss::Continue);
    ServiceSpec { mode, on_quorum_loss, ..declared("/bin/server") }
}

fn exited(how: ExitHow, at_boottime_ns: u64) -> TaskReport {
    TaskReport { state: guard::TaskState::Exited { how, at_boottime_ns }, ..running() }
}

fn exit(how: ExitHow, at_boottime_ns: u64) -> Event {
    let (slot, task) = (slot(), TaskName::new("server").unwrap());
    Event::TaskExited {
        slot,
        generation: PLACED_AT,
        task,
        how,
        at_boottime_ns,
        killed: None,
        out_of_memory: false,
        lapsed: false,
    }
}

fn restarts(instance: &Instance) -> u32 {
    instance.life.as_ref().unwrap().cycle.restart_count()
}

fn tasks(instance: &Instance) -> &[TaskState] {
    instance.life.as_ref().unwrap().cycle.tasks()
}

/// An instance that was recorded as running is healthy until its check fails; any other must pass the check first.
#[test]
fn adopted_task_keeps_its_recorded_health_and_restart_count() {
    for (state, healthy) in [(InstanceState::Running, Some(true)), (InstanceState::Starting, None)] {
        let mut wanted = placed(declared("/bin/server"));
        wanted.placed.as_mut().unwrap().recorded.as_mut().unwrap().state = state;
        let now = Instant::now();
        let known = taken_over(wanted.clone(), &[running()], now);
        let mut learnt = taken_over(Wanted::default(), &[running()], now);
        learnt.take_state(wanted);
        for instance in [known, learnt] {
            assert_eq!((restarts(&instance), tasks(&instance)), (2, &[TaskState::Running { healthy }][..]));
        }
    }
}

#[test]
fn stale_state_does_not_stop_a_newer_placement() {
    let cases = [
        (Some(40), 40, false),
        (Some(41), 41, true),
        (Some(39), 39, false),
        (None, 39, false),
        (None, 40, true),
        (None, 41, true),
    ];
    for (generation, judged_at, ends) in cases {
        let now = Instant::now();
        let mut instance = taken_over(placed(declared("/bin/server")), &[running()], now);
        let mut wanted = Wanted { judged_at: Revision(judged_at), ..placed(declared("/bin/server")) };
        let with = |placed| Placed { generation: Generation(generation.unwrap()), ..placed };
        wanted.placed = wanted.placed.filter(|_| generation.is_some()).map(with);
        instance.take_state(wanted);
        let next = instance.next(now, &leased(), &node());
        let is_ended = matches!(next, Next::Do(PLACED_AT, Step::Stop { .. }));
        assert_eq!(is_ended, ends, "{generation:?} at {judged_at}: {next:?}");
        assert!(ends || matches!(next, Next::Wait));
    }
}

/// The guard repeats all reports on each connection, including those that the agent already has.
#[test]
fn exit_is_counted_once_across_guard_reconnects() {
    let now = Instant::now();
    let mut instance = taken_over(placed(declared("/bin/server")), &[running()], now);
    instance.take_event(&exit(ExitHow::Code(1), 7), &leased(), now);
    instance.take_guard_lost();
    assert!(matches!(instance.next(now, &leased(), &node()), Next::Wait), "there is nobody to start it");
    let ended = [exited(ExitHow::Code(1), 7)];
    instance.take_tasks(BOOT, &ended, now);
    let unreachable = || Err(DriverError::Unknown(crate::guard_link::GuardError::Unreachable));
    starts(&mut instance, now, unreachable());
    assert_eq!(restarts(&instance), 3);
    let later = now + Duration::from_secs(9);
    assert!(matches!(instance.next(later, &leased(), &node()), Next::Do(PLACED_AT, Step::Start(_))));
    instance.take_tasks(BOOT, &ended, later);
    instance.take_result(PLACED_AT, StepResult::Start(running().task, unreachable()), later);
    starts(&mut instance, later + Duration::from_secs(9), Ok(()));
    assert_eq!(restarts(&instance), 3, "a start that was never begun has not failed");
}

#[test]
fn a_start_whose_answer_was_lost_is_found() {
    let now = Instant::now();
    let mut instance = Instance::new(slot(), Some(BOOT));
    instance.take_state(placed(declared("/bin/server")));
    starts(&mut instance, now, Err(DriverError::Unknown(crate::guard_link::GuardError::TimedOut)));
    instance.take_tasks(BOOT, &[running()], now);
    assert!(matches!(instance.next(now, &leased(), &node()), Next::Wait));
    assert_eq!(tasks(&instance), [TaskState::Running { healthy: None }]);
}

#[test]
fn task_that_exited_before_its_spec_arrived_is_restarted() {
    let now = Instant::now();
    let mut instance = taken_over(Wanted::default(), &[exited(ExitHow::Code(1), 3)], now);
    instance.take_state(placed(declared("/bin/server")));
    starts(&mut instance, now, Ok(()));
}

/// R13: without a lease, only instances that this guard has already run may continue.
#[test]
fn task_missing_from_the_guard_restarts_only_under_the_same_boot() {
    let now = Instant::now();
    let without_session = |boot| GuardView { boot: Some(boot), ..GuardView::default() };
    for (boot, may_start) in [(BOOT, true), (BootId(BOOT.0 + 1), false)] {
        let mut instance = taken_over(placed(free()), &[running()], now);
        instance.take_tasks(boot, &[], now);
        let next = instance.next(now, &without_session(boot), &node());
        assert_eq!(matches!(next, Next::Do(PLACED_AT, Step::Start(_))), may_start, "{next:?}");
    }
}

#[test]
fn task_of_a_newer_generation_is_adopted() {
    let now = Instant::now();
    let mut instance = taken_over(placed(declared("/bin/server")), &[running()], now);
    let newer = Generation(PLACED_AT.0 + 1);
    instance.take_tasks(BOOT, &[TaskReport { generation: newer, ..running() }], now);
    assert_eq!(instance.life.as_ref().unwrap().generation, newer);
}

/// The task's name may not be in the current spec.
#[test]
fn unplaced_task_is_stopped_gracefully_even_without_a_spec() {
    let now = Instant::now();
    let wanted = Wanted { placed: None, ..placed(declared("/bin/server")) };
    let old = TaskName::new("old").unwrap();
    let mut instance = taken_over(wanted, &[TaskReport { task: old.clone(), ..running() }], now);
    let next = instance.next(now, &leased(), &node());
    assert!(matches!(&next, Next::Do(PLACED_AT, Step::Stop { task, .. }) if *task == old), "{next:?}");
}

/// A lease-bound task is killed when the lease expires; any other exit is a failure.
#[test]
fn exit_on_lease_expiry_is_not_a_failure() {
    let lapsed = GuardView { phase: LeasePhase::Lapsed, ..leased() };
    for (spec, view, failures) in
        [(declared("/bin/server"), &lapsed, 0), (declared("/bin/server"), &leased(), 1), (free(), &lapsed, 1)]
    {
        let now = Instant::now();
        let mut instance = taken_over(placed(spec), &[running()], now);
        instance.take_event(&exit(ExitHow::Signal(9), 7), view, now);
        starts(&mut instance, now, Ok(()));
        assert_eq!(restarts(&instance), 2 + failures);
    }
}

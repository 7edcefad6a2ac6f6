use muster_core::id::{ServiceName, SessionId};

use super::*;
use crate::protocol::TaskSpec;

pub(in crate::guard) fn slot(name: &str) -> SlotId {
    SlotId { service: ServiceName::new(name).unwrap(), index: 0 }
}

fn order(service: &str, task: &str, generation: u64) -> StartTask {
    StartTask {
        slot: slot(service),
        task: TaskName::new(task).unwrap(),
        generation: Generation(generation),
        session: SessionId(1),
        binding: Binding::Exclusive,
        stop_on_quorum_loss: false,
        spec: TaskSpec { argv: vec!["/bin/true".to_owned()], ..TaskSpec::default() },
    }
}

/// A task that is being started, under a shim of the same number.
pub(in crate::guard) fn task(service: &str, number: u64) -> Task {
    Task::new(number, order(service, "main", 5), number, None)
}

/// Like `task`, with a socket. Also returns the init's end of it.
pub(in crate::guard) fn wired(service: &str, number: u64) -> (Task, std::os::fd::OwnedFd) {
    let (ours, init) = link::pair().unwrap();
    (Task { wire: Some(ours.into()), ..task(service, number) }, init)
}

/// A placeholder descriptor.
pub(in crate::guard) fn some_handle() -> Option<Handle> {
    Some(link::pair().unwrap().0.into())
}

fn all(tasks: impl Into<Vec<Task>>) -> Tasks {
    Tasks { all: tasks.into(), ..Tasks::default() }
}

#[test]
fn kill_cancels_the_grace_period_of_a_stop() {
    let mut task = task("db", 1);
    task.kill_init_at_ns = Some(INIT_KILLS_WITHIN_NS + 2);
    task.kill(1);
    assert_eq!(task.kill_init_at_ns, None, "nobody could be told, so it is done");
    task.kill_init_at_ns = Some(INIT_KILLS_WITHIN_NS);
    task.kill(1);
    assert_eq!(task.kill_init_at_ns, Some(INIT_KILLS_WITHIN_NS), "it is being killed already");
}

#[test]
fn task_stopped_before_its_start_never_runs() {
    let (ours, _init) = link::pair().unwrap();
    let mut task = Task::new(1, order("db", "main", 5), 1, Some(ours.into()));
    task.stop(1, 60_000);
    assert!(task.doomed && task.kill_at_ns.is_none());
}

/// A holder that is ready and has a socket to its init.
fn holder(service: &str, number: u64) -> (Task, impl Sized) {
    let (mut task, init) = wired(service, number);
    task.order.spec.release_signal = Some(Signal::SIGPWR as i32);
    (task.state, task.is_ready, task.pid) = (TaskState::Running { pid: 7 }, true, 7);
    (task, init)
}

#[test]
fn mount_holder_is_not_killed_while_flushing() {
    let (mut task, _init) = holder("db", 1);
    for grace_ms in [60_000, 0] {
        task.stop(1, grace_ms);
        assert_eq!((task.state, task.kill_at_ns), (TaskState::Stopping { pid: 7 }, None));
    }
    task.limit_writing(1);
    task.stop(1, 0);
    assert_eq!((task.kill_at_ns, task.doomed), (Some(WRITTEN_WITHIN_NS + 1), false), "the host may end");
    let (mut idle, _init) = holder("db", 1);
    idle.is_ready = false;
    idle.stop(1, 0);
    assert_eq!(idle.kill_at_ns, Some(1), "nobody has written anything");
}

#[test]
fn mount_users_are_stopped_when_their_holder_exits() {
    let (first, _wire) = holder("db", 1);
    let (mut second, _init) = holder("db", 3);
    second.order.spec.among_held = true;
    let among = |service, number| {
        let mut task = task(service, number);
        task.order.spec.among_held = true;
        task
    };
    let mut tasks = all([first, among("db", 2), second, task("db", 4), among("web", 5)]);
    tasks.end_users_of(2, 1);
    assert!(tasks.all.iter().all(|task| !task.doomed), "it holds nothing");
    tasks.end_users_of(3, 1);
    assert!(tasks.all[2].is_running(), "it is no user of its own");
    tasks.end_users_of(1, 1);
    assert_eq!(
        tasks.all.iter().map(|task| task.doomed).collect::<Vec<_>>(),
        [false, true, false, false, false]
    );
    assert_eq!(tasks.all[2].state, TaskState::Stopping { pid: 7 }, "in order");
}

#[test]
fn revocation_covers_one_slot_up_to_a_generation() {
    let mut tasks = all([task("db", 1), task("web", 2)]);
    for (name, generation) in [("db", 5), ("db", 4), ("idle", 7)] {
        tasks.revoke(1, &slot(name), Generation(generation)).unwrap();
    }
    assert_eq!(tasks.all.iter().map(|task| task.doomed).collect::<Vec<_>>(), [true, false]);
    let revoked = |tasks: &Tasks| -> Vec<_> {
        tasks.revoked.iter().map(|entry| (entry.slot.clone(), entry.generation.0)).collect()
    };
    assert_eq!(revoked(&tasks), [(slot("db"), 5), (slot("idle"), 7)]);
    while tasks.revoked.len() < SLOTS_MAX {
        tasks.revoked.push(Revoked { slot: slot("more"), generation: Generation(1) });
    }
    assert!(matches!(tasks.revoke(1, &slot("web"), Generation(5)), Err(Refusal::TooMany { .. })));
    tasks.revoke(1, &slot("db"), Generation(6)).unwrap();
    assert_eq!(revoked(&tasks)[0], (slot("db"), 6));
}

#[test]
fn slot_admits_only_distinct_tasks_of_one_generation() {
    let mut tasks = all([task("db", 1)]);
    let busy = Err(Refusal::SlotBusy { running: Generation(5) });
    for (name, generation, judged) in
        [("main", 5, busy.clone()), ("main", 6, busy.clone()), ("other", 5, Ok(())), ("other", 6, busy)]
    {
        assert_eq!(tasks.may_start(&order("db", name, generation)), judged, "{name} {generation}");
    }
    assert_eq!(tasks.may_start(&order("web", "main", 6)), Ok(()));
    tasks.revoke(1, &slot("web"), Generation(6)).unwrap();
    assert_eq!(tasks.may_start(&order("web", "main", 7)), Ok(()));
    let revoked = Err(Refusal::GenerationRevoked { revoked: Generation(6) });
    assert_eq!(tasks.may_start(&order("web", "main", 6)), revoked);
}

/// The inventory reports to the cluster the slots that a reconnecting host is still running.
#[test]
fn the_inventory_names_each_slot_once() {
    let (mut free, mut ended) = (task("web", 3), task("job", 4));
    free.order.binding = Binding::Free;
    ended.state = TaskState::Exited { how: ExitHow::Code(0), at_boottime_ns: 1 };
    let entry = |name, exclusive| InventoryEntry { slot: slot(name), generation: Generation(5), exclusive };
    let tasks = all([task("db", 1), task("db", 2), free, ended]);
    assert_eq!(tasks.inventory(), [entry("db", true), entry("web", false)]);
}

#[test]
fn earlier_deadline_wakes_the_inits_of_its_shim() {
    let (mut tasks, mut inits) = (all([]), Vec::new());
    for (shim, takes_deadline) in [(1, true), (2, true), (1, false)] {
        let (ours, init) = link::pair().unwrap();
        let task = Task::new(1, order("db", "main", 5), shim, Some(ours.into()));
        tasks.all.push(Task { takes_deadline, ..task });
        inits.push(init);
    }
    tasks.wake_inits(1);
    let is_woken = |init| matches!(link::receive(init, false), Ok(Some(_)));
    assert_eq!(inits.iter().map(is_woken).collect::<Vec<_>>(), [true, false, false]);
}

#[test]
fn a_shim_waits_only_for_inits_of_its_own_that_know_the_deadline() {
    let tasks = all([Task { takes_deadline: true, ..task("db", 1) }, task("web", 2)]);
    assert_eq!([1, 2, 3].map(|shim| tasks.have_an_init_that_kills(shim)), [true, false, false]);
}

#[test]
fn only_a_holder_without_its_init_gets_the_release_timeout() {
    let waits_ns = |mut task: Task| {
        task.pidfd = some_handle();
        task.kill(0);
        task.kill_init_at_ns
    };
    let ((with_init, _wire), (of_old_guard, _init)) = (holder("db", 1), wired("db", 1));
    assert_eq!(waits_ns(Task { wire: None, ..holder("db", 1).0 }), Some(RELEASE_TIMEOUT_NS));
    assert_eq!(waits_ns(Task { takes_deadline: true, ..with_init }), Some(INIT_KILLS_WITHIN_NS));
    assert_eq!(waits_ns(of_old_guard), None, "its init would not understand");
}

#[test]
fn flush_timeout_extends_no_other_deadline() {
    let stopping = || Task { state: TaskState::Stopping { pid: 7 }, ..holder("db", 1).0 };
    for mut task in [
        holder("db", 1).0,
        Task { doomed: true, ..stopping() },
        Task { kill_at_ns: Some(5), ..stopping() },
        Task { kill_init_at_ns: Some(5), ..stopping() },
    ] {
        let before = task.kill_at_ns;
        task.limit_writing(1);
        assert_eq!((task.kill_at_ns, task.has_time_to_stop()), (before, before.is_some()));
    }
}

#[test]
fn tasks_are_found_in_their_own_slot() {
    let mut tasks = all([holder("db", 1).0, task("web", 2)]);
    assert_eq!(["db", "web"].map(|name| tasks.holder_in(&slot(name))), [Some(7), None]);
    let found = tasks.find(&slot("web"), &TaskName::new("main").unwrap()).unwrap();
    assert_eq!((found.number, found.wire_fd(), found.pidfd_fd()), (2, -1, -1));
}

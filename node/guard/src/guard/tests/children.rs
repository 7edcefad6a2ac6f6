//! Tests how the guard handles shims and inits. It kills and reaps processes, so each test runs in its own process.

use muster_core::spec::HostPath;

use super::*;
use crate::fixture::{A_MOMENT_MS, SOON_MS, apart, ends_within, idle};
use crate::guard::clean_up::{Traces, Unclean};
use crate::guard::shims::ShimKind;
use crate::guard::shims::tests::shim;
use crate::guard::tasks::tests::{some_handle, task, wired};
use crate::guard::tasks::{Asked, Task};
use crate::link::{self, FromInit};
use crate::protocol::{Binding, ExitHow, LOOK_PATHS_MAX, Refusal};

const EXITED: TaskState = TaskState::Exited { how: ExitHow::Code(0), at_boottime_ns: 1 };

fn with_guard(test: impl FnOnce(&mut Guard)) {
    apart(|| test(&mut guard().1));
}

#[test]
fn init_that_disconnects_silently_has_executed_nothing() {
    with_guard(|guard| {
        guard.tasks.all.push(Task { traces: Traces::Possible, pidfd: some_handle(), ..wired("db", 1).0 });
        guard.receive_from_init(1);
        assert!(matches!(guard.tasks.all[0], Task { traces: Traces::Possible, wire: None, .. }));
    });
}

#[test]
fn successor_cleans_up_only_tasks_that_may_have_left_state() {
    let left = || Task { traces: Traces::Left, ..task("db", 1) };
    let tasks = [left(), task("db", 1), Task { state: EXITED, ..left() }];
    assert_eq!(tasks.map(|task| Unclean::of(&task).is_some()), [true, false, false]);
}

#[test]
fn only_the_init_of_a_bound_task_ends_the_lease() {
    with_guard(|guard| {
        guard.session = Some(Session::new(clock::now(), orders::tests::grant(10), SessionKey([7; 32])));
        let ((mut free, first), (bound, second)) = (wired("web", 1), wired("db", 2));
        free.order.binding = Binding::Free;
        guard.tasks.all = vec![free, bound];
        for (number, init, phase) in [(1, &first, LeasePhase::Waiting), (2, &second, LeasePhase::Killing)] {
            link::send_json(init.as_fd(), &FromInit::Lapsed).unwrap();
            guard.receive_from_init(number);
            assert_eq!(guard.lease_status(clock::now()).phase, phase);
        }
    });
}

#[test]
fn strays_are_killed_unless_a_namespace_or_an_init_did_it() {
    let cleaner = || Task { cleans: Some(probe_paths::NO_TASK), ..task("db", 1) };
    for (isolation, task, is_killed) in [
        (Isolation::Nothing, task("db", 1), true),
        (Isolation::Namespaces, task("db", 1), false),
        (Isolation::Namespaces, cleaner(), true),
        (Isolation::Namespaces, Task { how: Some(ExitHow::Code(0)), ..cleaner() }, false),
    ] {
        with_guard(|guard| {
            let stray = idle(0);
            (guard.isolation, guard.tasks.all) = (isolation, vec![task]);
            guard.task_ended(1);
            assert_eq!(ends_within(stray, if is_killed { SOON_MS } else { A_MOMENT_MS }), is_killed);
        });
    }
}

/// Strays are killed at once, without waiting for the last task to exit, which may take long.
#[test]
fn without_namespaces_strays_die_with_the_lease() {
    with_guard(|guard| {
        let stray = kernel::pidfd_open(idle(0)).unwrap();
        (guard.isolation, guard.tasks.all) = (Isolation::Nothing, vec![task("db", 1)]);
        guard.kill_bound(clock::now());
        assert!(kernel::wait_readable(stray.as_fd(), SOON_MS).unwrap());
    });
}

#[test]
fn a_task_ends_once() {
    with_guard(|guard| {
        guard.tasks.all.push(Task { state: EXITED, ..task("db", 1) });
        guard.task_ended(1);
        assert_eq!(guard.tasks.all[0].state, EXITED);
    });
}

#[test]
fn a_dead_shim_is_forgotten_when_its_tasks_and_inits_are_gone() {
    with_guard(|guard| {
        let (empty_group, live_group) = (i32::MAX, idle(0).as_raw());
        for (dead, state, group, is_kept) in [
            (true, EXITED, empty_group, false),
            (false, EXITED, empty_group, true),
            (true, TaskState::Starting, empty_group, true),
            (true, EXITED, live_group, true),
        ] {
            guard.tasks.all = vec![Task { state, ..wired("db", 1).0 }];
            guard.shims.all = vec![shim(ShimKind::Leased, group)];
            guard.shims.all[0].dead = dead;
            guard.advance_tasks(clock::now());
            assert_eq!(guard.shims.all.len(), usize::from(is_kept), "{dead} {state:?} {group}");
        }
    });
}

#[test]
fn path_probes_are_limited_and_a_hung_one_is_not_repeated() {
    with_guard(|guard| {
        let look = |guard: &mut Guard, paths| {
            let (paths, asked) =
                (vec![HostPath::Exists("/".into()); paths], Asked { client: AGENT, request: 1 });
            guard.probe_paths(&paths, 1000, asked).map(|()| guard.tasks.cleaners.len())
        };
        assert!(matches!(look(guard, LOOK_PATHS_MAX + 1), Err(Refusal::BadSpec { .. })));
        assert_eq!([look(guard, 1), look(guard, 1)], [Ok(1), Ok(2)]);
        guard.tasks.cleaners[0].started_for = None;
        assert_eq!([look(guard, 1), look(guard, LOOK_PATHS_MAX)], [Ok(2), Ok(3)]);
        guard.tasks.cleaners.resize_with(64, || Task { cleans: Some(probe_paths::NO_TASK), ..task("db", 9) });
        assert!(matches!(look(guard, 2), Err(Refusal::TooMany { .. })));
    });
}

#[test]
fn task_keeps_its_cgroup_and_reports_unenforced_limits() {
    with_guard(|guard| {
        let (mut order, folder) = (task("db", 1).order, guard.options.run_dir.clone());
        (order.binding, order.spec.limits.cpu_max_percent) = (Binding::Free, Some(50));
        for (own, has_cgroup) in [(folder.clone(), true), (folder.join("none"), false)] {
            guard.cgroups = Cgroups::below(own, &folder, false);
            let task = guard.spawn(order.clone(), Isolation::Nothing).unwrap();
            assert_eq!(
                (task.cgroup.is_some(), task.notes.concat().contains("not enforced")),
                (has_cgroup, true)
            );
        }
    });
}

#[test]
fn an_init_is_not_given_the_clean_up() {
    with_guard(|guard| {
        let (mut order, (wire, shims)) = (task("db", 1).order, link::pair().unwrap());
        (order.binding, order.spec.clean_up) = (Binding::Free, Some(Default::default()));
        guard.shims.all = vec![shim(ShimKind::Free, i32::MAX)];
        guard.shims.all[0].wire = wire.into();
        guard.spawn_in(None, order, Isolation::Nothing, leftovers::MARK).unwrap();
        let file = link::receive(&shims, false).unwrap().unwrap().fds.remove(0);
        assert_eq!(crate::launch::Launch::from_file(file).unwrap().spec.clean_up, None);
    });
}

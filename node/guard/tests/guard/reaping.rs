//! Only processes of ordinary priority reap, and a task survives the loss of its reaper.

use libtest_mimic::{Failed, Trial};
use muster_guard::protocol::{Binding, Event, ExitHow, LogSpec, Reply, Request, TaskSpec};
use nix::sys::signal::Signal;

use crate::harness::{
    Cgroup, Host, TestResult, cgroup_of, descendants, eventually, faults_of_reaped, init_of, is_frozen,
    parent_of, runs, scheduling, shell, signal, skipped, slot, task_name, trial,
};
use crate::upgrading::own_exe;

pub fn trials() -> Vec<Trial> {
    vec![
        trial("no_realtime_process_reaps", false, || no_realtime_process_reaps(Host::start()?)),
        trial("no_realtime_process_reaps_without_namespaces", false, || {
            Host::start_without_namespaces()?.map_or(Ok(()), no_realtime_process_reaps)
        }),
        trial("a_task_survives_the_kill_of_its_reaper", true, a_task_survives_the_kill_of_its_reaper),
        trial("a_stopped_reaper_is_continued", false, a_stopped_reaper_is_continued),
        trial("a_starved_reaper_keeps_no_process_alive", true, a_starved_reaper_keeps_no_process_alive),
        trial("a_holders_reaper_sleeps_at_realtime_priority", true, a_holders_reaper_sleeps_at_realtime),
        trial("cgroups_are_removed_at_ordinary_priority", true, cgroups_are_removed_at_ordinary_priority),
    ]
}

fn start(host: &mut Host, spec: TaskSpec) -> Result<i32, Failed> {
    let log = LogSpec { path: host.path("log").display().to_string(), max_bytes: 1 << 20, keep: 1 };
    let order = host.order("web", 1, Binding::Free, TaskSpec { log: Some(log), checks: true, ..spec });
    host.start_task(order)
}

fn exit_status(host: &mut Host) -> Result<ExitHow, Failed> {
    match host.wait_for_event(|event| matches!(event, Event::TaskExited { .. }))? {
        Event::TaskExited { how, .. } => Ok(how),
        other => Err(format!("{other:?}").into()),
    }
}

/// Waits until not even a zombie is left.
fn is_released(pid: i32) -> TestResult {
    eventually("the process is released", || parent_of(pid).is_err().then_some(()))
}

fn kill_and_await_release(pid: i32) -> TestResult {
    signal(pid, Signal::SIGKILL);
    is_released(pid)
}

fn no_realtime_process_reaps(mut host: Host) -> TestResult {
    let guard = host.pid();
    // The guard has tested for namespaces before it raised its priority.
    let faults_at_start = faults_of_reaped(guard)?;
    let main = start(&mut host, shell("(setsid tail -f /dev/null &); exec sleep 1000"))?;
    let reaper = parent_of(main)?;
    let init = parent_of(reaper)?;
    let shim = parent_of(init)?;

    let is_adopted = |pid: &i32| parent_of(*pid).is_ok_and(|parent| parent == reaper);
    let orphan =
        eventually("there is an orphan", || descendants(guard, "tail").into_iter().find(is_adopted))?;
    kill_and_await_release(orphan)?;
    eventually("the reaper has reaped it", || faults_of_reaped(reaper).ok().filter(|faults| *faults > 0))?;
    for helper in ["muster-log", "muster-check"] {
        kill_and_await_release(descendants(guard, helper)[0])?;
    }
    assert_eq!([faults_of_reaped(init)?, faults_of_reaped(shim)?], [0, 0]);

    // An upgrade has a child, and the death of a shim leaves orphans to the guard.
    assert_eq!(host.call(Request::Reload { exe: own_exe() })?, Reply::Ok);
    kill_and_await_release(shim)?;
    exit_status(&mut host)?;
    [init, reaper, main].into_iter().try_for_each(is_released)?;
    assert_eq!(faults_of_reaped(guard)?, faults_at_start);
    Ok(())
}

/// The command's child takes a while to stop, and a graceful stop still waits for it.
fn a_task_survives_the_kill_of_its_reaper() -> TestResult {
    let mut host = Host::start()?;
    let done = host.path("done");
    let child = format!("trap 'sleep 0.2; touch {}; exit' TERM; tail -f /dev/null & wait", done.display());
    let main = start(&mut host, shell(&format!("trap 'exit 7' TERM; ({child}) & wait")))?;
    eventually("the task is up", || descendants(host.pid(), "tail").first().copied())?;
    let init = init_of(main)?;

    kill_and_await_release(parent_of(main)?)?;
    assert!(runs(main) && parent_of(main)? == init);

    host.call(Request::StopTask { slot: slot("web"), task: task_name(), grace_ms: 60_000 })?;
    assert_eq!(exit_status(&mut host)?, ExitHow::Code(7));
    assert!(done.exists());
    Ok(())
}

fn a_stopped_reaper_is_continued() -> TestResult {
    let mut host = Host::start()?;
    start(&mut host, shell("kill -STOP $PPID; exit 7"))?;
    assert_eq!(exit_status(&mut host)?, ExitHow::Code(7));
    Ok(())
}

/// A frozen reaper stands in for one that a real-time process of the task keeps from running.
fn a_starved_reaper_keeps_no_process_alive() -> TestResult {
    let Ok(freezer) = Cgroup::create() else { return skipped("no writable cgroup v2") };
    let mut host = Host::start()?;
    let main = start(&mut host, shell("trap 'exit 7' TERM; tail -f /dev/null & wait"))?;
    let other = eventually("the task is up", || descendants(host.pid(), "tail").first().copied())?;
    let reaper = parent_of(main)?;
    freezer.add(reaper)?;
    std::fs::write(cgroup_of(reaper)?.join("cgroup.freeze"), "1")?;
    eventually("the reaper is frozen", || is_frozen(reaper).ok()?.then_some(()))?;

    signal(main, Signal::SIGTERM);
    exit_status(&mut host)?;
    assert!(!runs(other));
    Ok(())
}

/// A holder has no PID namespace, so the death of its init reaches it through its reaper.
fn a_holders_reaper_sleeps_at_realtime() -> TestResult {
    let mut host = Host::start()?;
    let spec = TaskSpec { release_signal: Some(Signal::SIGPWR as i32), ..shell("exec sleep 1000") };
    let holder = start(&mut host, spec)?;
    let reaper = parent_of(holder)?;
    let of_guard = scheduling(host.pid())?;
    eventually("it has the guard's priority", || scheduling(reaper).ok().filter(|own| *own == of_guard))?;
    assert_ne!(scheduling(holder)?, of_guard);
    Ok(())
}

fn cgroups_are_removed_at_ordinary_priority() -> TestResult {
    let mut host = Host::start()?;
    // The second round needs a new remover.
    for _ in 0..2 {
        let main = start(&mut host, shell("exec sleep 1000"))?;
        let Some(cgroup) =
            cgroup_of(main).ok().filter(|own| cgroup_of(host.pid()).is_ok_and(|it| it != *own))
        else {
            return skipped("no writable cgroup v2");
        };
        let of_task = scheduling(main)?;

        signal(main, Signal::SIGKILL);
        exit_status(&mut host)?;
        eventually("the cgroup is removed", || (!cgroup.exists()).then_some(()))?;

        let remover = descendants(host.pid(), "muster-rmdir")[0];
        assert_eq!(scheduling(remover)?[1..], of_task[1..]);
        kill_and_await_release(remover)?;
    }
    Ok(())
}

//! Tasks that hold a resource for other tasks of their slot, and outlive a kill for as long as they need to release it.

use std::sync::atomic::Ordering;

use libtest_mimic::{Failed, Trial};
use muster_core::id::TaskName;
use muster_guard::disk::RELEASE_SIGNAL;
use muster_guard::protocol::{
    Binding, CleanUp, Event, ExitHow, Refusal, Reply, Request, StartTask, TaskSpec,
};
use nix::sys::signal::Signal;

use crate::harness::{
    Host, TestResult, assert_dead, eventually, init_of, runs, shell, signal, slot, task_name, trial,
};

pub fn trials() -> Vec<Trial> {
    vec![
        trial("holder_releases_on_every_fault", true, holder_releases_on_every_fault),
        trial(
            "only_a_holder_that_became_ready_is_cleaned_up",
            false,
            only_a_holder_that_became_ready_is_cleaned_up,
        ),
        trial("holder_may_flush_beyond_the_grace_period", false, holder_may_flush),
        trial("mount_users_exit_with_their_holder", true, mount_users_exit_with_their_holder),
        trial("a_holder_without_its_init_is_waited_for", false, a_holder_without_its_init_is_waited_for),
        trial("users_are_killed_before_a_lingering_holder", true, users_are_killed_before_a_lingering_holder),
    ]
}

/// A fault that terminates all tasks.
type Fault = fn(&mut Host) -> TestResult;

const FAULTS: [(&str, Fault); 3] = [
    ("the lease ends", |host| {
        host.voter.acks.store(false, Ordering::Relaxed);
        Ok(())
    }),
    ("the guard stands still, and its lease ends", |host| {
        signal(host.pid(), Signal::SIGSTOP);
        Ok(())
    }),
    ("the guard is killed", Host::kill_guard),
];

fn holder_releases_on_every_fault() -> TestResult {
    for (description, fault) in FAULTS {
        holds_until(fault).map_err(|error| Failed::from(format!("{description}: {error:?}")))?;
    }
    Ok(())
}

fn holds_until(fault: Fault) -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let held = host.path("held");
    std::fs::create_dir(&held)?;
    let [held, ready, seen, gone] =
        ["held", "ready", "seen", "gone"].map(|name| host.path(name).display().to_string());
    let order = |host: &Host, name: &str, spec: TaskSpec| StartTask {
        task: TaskName::new(name).expect("a name"),
        ..host.order("db", 5, Binding::Exclusive, spec)
    };
    let user = shell(&format!("test -e {held}/here && echo > {seen}; exec sleep 1000"));
    let user = order(&host, "user", TaskSpec { among_held: true, ..user });
    assert_eq!(host.refusal(user.clone())?, Refusal::NoSuchTask, "nobody holds anything");
    let holds = format!(
        "mount -t tmpfs held {held} && echo > {held}/here && trap 'echo > {gone}; exit' PWR && echo > {ready}; \
         while :; do sleep 0.01; done"
    );
    let holder = shell(&format!("exec unshare -m --propagation slave /bin/sh -c \"{holds}\""));
    let holder = TaskSpec { release_signal: Some(RELEASE_SIGNAL as i32), ..holder };
    let holder = host.start_task(order(&host, "holder", holder))?;
    let is_there = |path: &str| std::path::Path::new(path).exists().then_some(());
    eventually("something is held", || is_there(&ready))?;
    let user = host.start_task(user)?;
    eventually("its user sees it", || is_there(&seen))?;
    assert_eq!(is_there(&format!("{held}/here")), None, "the host does not");
    fault(&mut host)?;
    eventually("it is let go", || is_there(&gone))?;
    eventually("nobody is left", || (!runs(holder) && !runs(user)).then_some(()))
}

/// Reports that the task is ready.
const READY: &str = "python3 -c 'import os, socket; s = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM); \
    s.sendto(b\"READY=1\", \"\\0\" + os.environ[\"NOTIFY_SOCKET\"][1:])'";

/// Starts a holder, and returns once it has reported that it is ready.
fn start_holder(host: &mut Host, script: &str, spec: TaskSpec) -> Result<i32, Failed> {
    let spec = TaskSpec { notify: true, release_signal: Some(RELEASE_SIGNAL as i32), ..spec };
    let pid =
        host.start_task(host.order("db", 5, Binding::Free, TaskSpec { argv: shell(script).argv, ..spec }))?;
    let ask = Request::IsReady { slot: slot("db"), task: task_name() };
    eventually("it holds something", || (host.call(ask.clone()).ok()? == Reply::Ready(true)).then_some(()))?;
    Ok(pid)
}

/// The holder can still flush its data after the tasks before it have used up the grace period.
fn holder_may_flush() -> TestResult {
    let mut host = Host::start()?;
    let written = host.path("written");
    let script = format!(
        "trap 'exit 3' PWR; trap 'sleep 1; echo > {}; exit 0' TERM; {READY}; while :; do sleep 0.01; done",
        written.display()
    );
    start_holder(&mut host, &script, TaskSpec::default())?;
    for _ in 0..2 {
        host.call(Request::StopTask { slot: slot("db"), task: task_name(), grace_ms: 0 })?;
    }
    host.wait_for_event(|event| matches!(event, Event::TaskExited { how: ExitHow::Code(0), .. }))?;
    assert!(written.exists());
    Ok(())
}

/// Its users still see the resource, but no process would release it in time. The clean-up runs only after they have exited.
fn mount_users_exit_with_their_holder() -> TestResult {
    let mut host = Host::start()?;
    let argv = ["/bin/sh", "-c", "exit 0"].map(str::to_owned).to_vec();
    let clean_up = Some(CleanUp { argv, timeout_ms: 10_000, ..CleanUp::default() });
    let script = format!("{READY}; while :; do sleep 0.01; done");
    let holder = start_holder(&mut host, &script, TaskSpec { clean_up, ..TaskSpec::default() })?;
    let name = TaskName::new("user").expect("a name");
    let user = TaskSpec { among_held: true, ..shell("exec sleep 1000") };
    let user = StartTask { task: name.clone(), ..host.order("db", 5, Binding::Free, user) };
    let user = host.start_task(user)?;
    signal(holder, Signal::SIGKILL);
    for expected in [name, task_name()] {
        let ended = host.wait_for_event(|event| matches!(event, Event::TaskExited { .. }))?;
        assert!(matches!(ended, Event::TaskExited { task, .. } if task == expected));
    }
    assert_dead(user, "its exit was reported");
    Ok(())
}

/// The holder may be in a system call that the kernel will still complete.
fn a_holder_without_its_init_is_waited_for() -> TestResult {
    let mut host = Host::start()?;
    let script = format!("trap '' PWR TERM; {READY}; while :; do sleep 0.01; done");
    let holder = start_holder(&mut host, &script, TaskSpec::default())?;
    signal(init_of(holder).expect("its init"), Signal::SIGKILL);
    host.wait_for_event(|event| matches!(event, Event::TaskExited { .. }))?;
    assert_dead(holder, "its exit was reported");
    Ok(())
}

/// The host completes suspended writes soon after the holder's release signal, even if the holder has not exited.
fn users_are_killed_before_a_lingering_holder() -> TestResult {
    let mut host = Host::start()?;
    let script = format!("trap '' PWR TERM; {READY}; while :; do sleep 0.01; done");
    let holder = start_holder(&mut host, &script, TaskSpec::default())?;
    let name = TaskName::new("user").expect("a name");
    let user = TaskSpec { among_held: true, ..shell("exec sleep 1000") };
    host.start_task(StartTask { task: name.clone(), ..host.order("db", 5, Binding::Free, user) })?;
    signal(init_of(holder).expect("its init"), Signal::SIGKILL);
    for expected in [name, task_name()] {
        let ended = host.wait_for_event(|event| matches!(event, Event::TaskExited { .. }))?;
        assert!(matches!(ended, Event::TaskExited { task, .. } if task == expected));
    }
    Ok(())
}

/// If the holder never became ready, others may be using the resource indefinitely.
fn only_a_holder_that_became_ready_is_cleaned_up() -> TestResult {
    let mut host = Host::start()?;
    let cleaned = host.path("cleaned");
    let argv = ["/bin/sh", "-c", &format!("echo > {}", cleaned.display())].map(str::to_owned).to_vec();
    let clean_up = CleanUp { argv, timeout_ms: 10_000, ..CleanUp::default() };
    let go_on = host.path("go-on");
    let ready = format!("{READY}; while [ ! -e {} ]; do sleep 0.01; done; exit 7", go_on.display());
    for (script, holds) in [("exit 7", false), (ready.as_str(), true)] {
        let clean_up = Some(clean_up.clone());
        let spec =
            TaskSpec { release_signal: Some(RELEASE_SIGNAL as i32), notify: true, clean_up, ..shell(script) };
        host.start_task(host.order("db", 5, Binding::Free, spec))?;
        if holds {
            let ask = Request::IsReady { slot: slot("db"), task: task_name() };
            eventually("it holds something", || {
                (host.call(ask.clone()).ok()? == Reply::Ready(true)).then_some(())
            })?;
            std::fs::write(&go_on, "")?;
        }
        host.wait_for_event(|event| matches!(event, Event::TaskExited { .. }))?;
        assert_eq!(cleaned.exists(), holds, "{script}");
    }
    Ok(())
}

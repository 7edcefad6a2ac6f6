//! The suspension of a holder, and of a task that is blocked on its file system (LEASES.md R29, VOLUMES.md V14).

use std::sync::atomic::Ordering::SeqCst;

use libtest_mimic::{Failed, Trial};
use muster_core::id::TaskName;
use muster_guard::disk::RELEASE_SIGNAL;
use muster_guard::protocol::{
    Binding, CleanUp, Enforcement, LeasePhase, Reply, Request, StartTask, TaskSpec,
};
use muster_test_support::safety_violation;
use nix::sys::signal::Signal;

use crate::harness::{
    Cgroup, Host, TestResult, assert_dead, dies, eventually, is_frozen, runs, shell, signal, skipped, slot,
    task_name, trial,
};

const DB: &str = "db";
/// A limit that no test reaches.
const LONG_MS: u64 = 3_600_000;
/// Mounts a file system at `$0/held` that blocks every access until descriptor 3 is closed.
const MOUNT: &str = "mkdir $0/held && exec 3<>/dev/fuse && \
    mount -i -c -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0 test $0/held";
/// Ignores SIGTERM, blocks in the kernel, and creates the file `ran` as soon as it continues.
const BLOCK: &str = "trap '' TERM; test -e $0/held/file; echo > $0/ran; exec sleep 1000";
const READY: &str = "python3 -c 'import os, socket; s = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM); \
    s.sendto(b\"READY=1\", \"\\0\" + os.environ[\"NOTIFY_SOCKET\"][1:])'";

macro_rules! with_hosts {
    ($($test:ident,)*) => { vec![$(trial(stringify!($test), true, || with_host($test))),*] };
}

pub fn trials() -> Vec<Trial> {
    with_hosts![
        a_blocked_user_of_a_holder_continues_only_after_the_resume,
        a_closed_session_kills_a_suspended_holder_and_cleans_up,
        a_frozen_user_is_killed_with_its_holder,
        a_stop_without_grace_kills_a_suspended_user_and_its_holder,
        a_blocked_task_without_a_holder_is_killed,
    ]
}

fn with_host(test: fn(&mut Host) -> TestResult) -> TestResult {
    if Cgroup::create().is_err() {
        return skipped("no writable cgroup v2 with a freezer here");
    }
    let mut host = Host::start()?;
    if host.prepare()?.enforcement != Enforcement::Kernel {
        return skipped("no PID namespaces here");
    }
    host.open_session()?;
    test(&mut host)
}

fn holder_name() -> TaskName {
    TaskName::new("holder").expect("a name")
}

/// A suspendable script, whose `$0` is the directory of the test's files.
fn script(host: &Host, text: &str) -> TaskSpec {
    let mut spec = TaskSpec { suspend_ms: LONG_MS, ..shell(text) };
    spec.argv.push(host.path("").display().to_string());
    spec
}

/// Starts a holder whose file system blocks until the file `unblock` exists. Its clean-up creates the file `cleaned`.
fn start_holder(host: &mut Host) -> Result<i32, Failed> {
    let serve = "until [ -e $0/unblock ]; do sleep 0.01; done; exec sleep 1000 3>&-";
    let mut spec = script(host, &format!("{MOUNT} && {READY} || exit; {serve}"));
    spec.argv =
        ["unshare", "-m", "--propagation", "slave"].map(str::to_owned).into_iter().chain(spec.argv).collect();
    let argv = script(host, "echo > $0/cleaned").argv;
    let clean_up = Some(CleanUp { argv, timeout_ms: 10_000, ..CleanUp::default() });
    let spec = TaskSpec { notify: true, release_signal: Some(RELEASE_SIGNAL as i32), clean_up, ..spec };
    let pid =
        host.start_task(StartTask { task: holder_name(), ..host.order(DB, 5, Binding::Exclusive, spec) })?;
    let ask = Request::IsReady { slot: slot(DB), task: holder_name() };
    eventually("the holder is ready", || (host.call(ask.clone()).ok()? == Reply::Ready(true)).then_some(()))?;
    Ok(pid)
}

/// Starts a task, and waits until it is blocked on the file system.
fn start_blocked(host: &mut Host, spec: TaskSpec) -> Result<i32, Failed> {
    let pid = host.start_task(host.order(DB, 5, Binding::Exclusive, spec))?;
    let read = |file: &str| std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
    eventually("the task is blocked", || {
        (read("mounts").contains("/held fuse ") && read("stat").contains(") D ")).then_some(())
    })?;
    Ok(pid)
}

/// Silences the voter, and returns the holder and its blocked user once the lease has expired.
fn suspend(host: &mut Host) -> Result<(i32, i32), Failed> {
    let holder = start_holder(host)?;
    let spec = TaskSpec { among_held: true, ..script(host, BLOCK) };
    let user = start_blocked(host, spec)?;
    host.voter.acks.store(false, SeqCst);
    eventually("the guard sends probes", || (host.voter.probes.load(SeqCst) >= 3).then_some(()))?;
    assert_eq!(host.phase()?, LeasePhase::Suspended);
    assert!(runs(holder) && runs(user) && !is_frozen(user)?);
    Ok((holder, user))
}

#[track_caller]
fn assert_has_not_run(host: &Host) {
    assert!(!host.path("ran").exists(), "{}", safety_violation("the task ran without a lease"));
}

fn a_blocked_user_of_a_holder_continues_only_after_the_resume(host: &mut Host) -> TestResult {
    let (holder, user) = suspend(host)?;
    std::fs::write(host.path("unblock"), "")?;
    eventually("the task has left the kernel and is frozen", || is_frozen(user).ok()?.then_some(()))?;
    assert_has_not_run(host);
    host.voter.acks.store(true, SeqCst);
    host.wait_for_phase(LeasePhase::Valid)?;
    eventually("the task continues", || host.path("ran").exists().then_some(()))?;
    assert!(runs(holder) && runs(user) && !host.path("cleaned").exists());
    Ok(())
}

fn a_closed_session_kills_a_suspended_holder_and_cleans_up(host: &mut Host) -> TestResult {
    let (holder, user) = suspend(host)?;
    host.voter.closed.store(true, SeqCst);
    host.wait_for_phase(LeasePhase::Ended)?;
    assert_dead(user, "its session has ended");
    assert_dead(holder, "its session has ended");
    assert_has_not_run(host);
    assert!(host.path("cleaned").exists());
    Ok(())
}

fn a_frozen_user_is_killed_with_its_holder(host: &mut Host) -> TestResult {
    let (holder, user) = suspend(host)?;
    signal(holder, Signal::SIGKILL);
    dies(user)?;
    assert_has_not_run(host);
    host.wait_for_phase(LeasePhase::Lapsed)
}

fn a_stop_without_grace_kills_a_suspended_user_and_its_holder(host: &mut Host) -> TestResult {
    let (holder, user) = suspend(host)?;
    for (task, pid) in [(task_name(), user), (holder_name(), holder)] {
        host.call(Request::StopTask { slot: slot(DB), task, grace_ms: 0 })?;
        dies(pid)?;
    }
    assert_has_not_run(host);
    Ok(())
}

fn a_blocked_task_without_a_holder_is_killed(host: &mut Host) -> TestResult {
    let spec = script(host, &format!("{MOUNT} || exit; {BLOCK}"));
    let pid = start_blocked(host, spec)?;
    host.voter.acks.store(false, SeqCst);
    dies(pid)?;
    assert_eq!(host.voter.probes.load(SeqCst), 0, "the session was suspended");
    Ok(())
}

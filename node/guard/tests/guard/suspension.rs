//! Tasks that are frozen when the lease expires, and the attempts to let one run without a lease (LEASES.md R29).

use std::os::fd::AsFd;
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use libtest_mimic::{Failed, Trial};
use muster_core::id::{Generation, SlotId, TaskName};
use muster_guard::client::ClientError;
use muster_guard::protocol::{
    AttemptOrder, Binding, Enforcement, Event, ExitHow, LeasePhase, LeaseStatus, Refusal, Reply, Request,
    StartTask, TaskSpec, Verdict,
};
use muster_guard::withdrawal::{self, Order};
use muster_test_support::safety_violation;
use nix::errno::Errno;
use nix::sys::signal::Signal;

use crate::ending::MS;
use crate::harness::{
    Cgroup, Host, TTL_MS, TestResult, assert_dead, boottime_ns, cgroup_of, descendants, dies, eventually,
    is_frozen, last_stamp_ns, runs, shell, signal, skipped, slot, task_name, trial,
};

const DB: &str = "db";
const GENERATION: u64 = 5;
/// A limit that no test reaches.
pub const LONG_MS: u64 = 3_600_000;
/// A limit that ends well after the deadline.
const SHORT_MS: u64 = 1000;

/// The roles of [`withdraw`]: it confirms each order, none, or always the first one.
const CONFIRMS: &str = "withdraw-confirming";
const IGNORES: &str = "withdraw-ignoring";
const REPEATS: &str = "withdraw-repeating";

/// Executes its other arguments under a seccomp filter that makes `clone3` fail with the errno in the first.
const WITHOUT_CLONE3: &str = r#"
import ctypes, os, struct, sys
LOAD, IF_EQUAL, RETURN, ERRNO, ALLOW = 0x20, 0x15, 6, 0x50000, 0x7FFF0000
CLONE3, SET_SECCOMP, FILTER = 435, 22, 2
steps = [(LOAD, 0, 0, 0), (IF_EQUAL, 0, 1, CLONE3), (RETURN, 0, 0, ERRNO | int(sys.argv[1])), (RETURN, 0, 0, ALLOW)]
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
program = struct.pack("HP", len(steps), ctypes.addressof(code))
assert ctypes.CDLL(None).prctl(SET_SECCOMP, ctypes.c_ulong(FILTER), program) == 0
os.execvp(sys.argv[2], sys.argv[2:])
"#;
/// Reports its readiness, and then executes its arguments.
const REPORTS_READINESS: &str = r#"
import os, socket, sys
socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(b"READY=1", "\0" + os.environ["NOTIFY_SOCKET"][1:])
os.execv(sys.argv[1], sys.argv[1:])
"#;

macro_rules! with_hosts {
    ($($test:ident,)*) => { vec![$(trial(stringify!($test), true, || with_host($test))),*] };
}

pub fn trials() -> Vec<Trial> {
    let mut trials = with_hosts![
        a_frozen_task_outlasts_the_lease_and_resumes,
        probe_replies_allow_heartbeats_but_no_thaw,
        a_closed_session_kills_frozen_tasks,
        a_revocation_kills_a_frozen_task,
        the_limit_kills_a_frozen_task_before_fenced_is_sent,
        a_shutdown_kills_a_frozen_task,
        a_guard_that_is_stopped_before_the_freeze_postpones_nothing,
        a_guard_that_is_killed_before_the_freeze_leaves_no_task,
        the_timer_kills_the_frozen_task_of_a_stopped_guard,
        a_frozen_task_dies_with_its_guard,
        the_timer_follows_the_lease_after_a_resume,
        a_stopped_shim_prevents_the_postponement,
        a_stopped_shim_prevents_the_thaw,
        a_task_that_another_program_thaws_is_killed,
        a_frozen_task_that_is_moved_to_another_cgroup_is_killed,
        a_process_in_a_shared_cgroup_prevents_the_suspension,
        a_process_in_a_cgroup_of_its_own_is_frozen,
        a_confirmed_withdrawal_is_followed_by_a_restore,
        an_unconfirmed_withdrawal_kills_the_slot,
        the_confirmation_of_an_earlier_withdrawal_kills_the_slot,
        a_task_that_may_not_be_suspended_lapses_alone,
        a_task_is_suspended_only_once_it_is_ready,
        a_primary_is_suspended_and_keeps_its_role,
        starts_checks_and_upgrades_wait_for_the_resume,
        grace_periods_and_time_limits_exclude_the_suspension,
    ];
    trials.extend([
        trial("a_transient_error_forks_no_task_outside_its_cgroup", true, || {
            without_clone3(Errno::EAGAIN, a_transient_error_forks_no_task_outside_its_cgroup)
        }),
        trial("a_task_that_was_forked_outside_its_cgroup_is_killed", true, || {
            without_clone3(Errno::ENOSYS, a_task_that_was_forked_outside_its_cgroup_is_killed)
        }),
    ]);
    trials
}

/// Runs this binary as a task that withdraws a resource. It lists the orders that it has received in a file.
pub fn withdraw(role: &str, path: &Path) -> ExitCode {
    let (input, mut orders, mut first) = (std::io::stdin(), String::new(), None);
    std::fs::write(path, "").expect("the file can be written");
    loop {
        match withdrawal::receive(input.as_fd()) {
            Ok(Some(Order::Withdraw(number))) => {
                orders.push_str("withdraw ");
                let number = if role == REPEATS { *first.get_or_insert(number) } else { number };
                if role != IGNORES {
                    withdrawal::confirm(input.as_fd(), number).expect("the guard listens");
                }
            }
            Ok(Some(Order::Restore)) => {
                orders.push_str("restore ");
                std::fs::write(path, &orders).expect("the file can be written");
            }
            Ok(None) => return ExitCode::FAILURE,
            Err(_) => std::thread::sleep(Duration::from_millis(1)),
        }
    }
}

/// Runs the test with a guard that has a lease, or skips it if no task can be frozen here.
pub fn with_host(test: impl FnOnce(&mut Host) -> TestResult) -> TestResult {
    with_wrapped_host(&[], test)
}

/// Like [`with_host`], but every fork into a cgroup fails with this errno.
fn without_clone3(errno: Errno, test: impl FnOnce(&mut Host) -> TestResult) -> TestResult {
    with_wrapped_host(&["python3", "-c", WITHOUT_CLONE3, &(errno as i32).to_string()], test)
}

pub fn with_wrapped_host(wrapper: &[&str], test: impl FnOnce(&mut Host) -> TestResult) -> TestResult {
    if Cgroup::create().is_err() {
        return skipped("no writable cgroup v2 with a freezer here");
    }
    let mut host = Host::start_through(wrapper.iter().map(ToString::to_string).collect())?;
    if host.prepare()?.enforcement != Enforcement::Kernel {
        return skipped("no PID namespaces here");
    }
    host.open_session()?;
    test(&mut host)
}

/// Starts a task that stamps into the file `name`, ignores SIGTERM and may be suspended.
fn start_as(host: &mut Host, name: &str, binding: Binding, suspend_ms: u64) -> Result<i32, Failed> {
    let mut spec = TaskSpec { suspend_ms, ..shell("trap '' TERM; exec \"$0\" \"$@\"") };
    spec.argv.extend(host.stamping("stamp", name).argv);
    let pid = host.start_task(host.order(name, GENERATION, binding, spec))?;
    eventually("the task stamps", || last_stamp_ns(&host.path(name)))?;
    Ok(pid)
}

fn start(host: &mut Host) -> Result<i32, Failed> {
    start_as(host, DB, Binding::Exclusive, LONG_MS)
}

/// Starts a second task in the slot of [`start`].
fn start_withdrawing(host: &mut Host, role: &str) -> Result<i32, Failed> {
    let spec = TaskSpec { suspend_ms: LONG_MS, withdraws: true, ..host.stamping(role, "orders") };
    let task = TaskName::new("address").expect("a name");
    let pid = host.start_task(StartTask { task, ..host.order(DB, GENERATION, Binding::Exclusive, spec) })?;
    eventually("the task reads its orders", || host.path("orders").exists().then_some(()))?;
    Ok(pid)
}

/// The latest possible deadline of a lease that is not renewed from now on.
fn latest_deadline_ns() -> u64 {
    boottime_ns() + u64::from(TTL_MS) * MS
}

fn wait_until(at_ns: u64) -> TestResult {
    eventually("the time has come", || (boottime_ns() > at_ns).then_some(()))
}

/// Silences the voter, and returns the deadline.
fn cut(host: &Host) -> u64 {
    host.voter.acks.store(false, SeqCst);
    latest_deadline_ns()
}

/// Silences the voter, and returns the deadline once it has passed and the session is suspended.
pub fn suspend(host: &mut Host) -> Result<u64, Failed> {
    let deadline_ns = cut(host);
    wait_until(deadline_ns)?;
    assert_eq!(host.phase()?, LeasePhase::Suspended);
    Ok(deadline_ns)
}

/// Lets the voter respond again, and waits until the task of [`start`] runs.
fn resume(host: &mut Host) -> TestResult {
    let since_ns = boottime_ns();
    host.voter.acks.store(true, SeqCst);
    host.wait_for_phase(LeasePhase::Valid)?;
    eventually("the task runs again", || last_stamp_ns(&host.path(DB)).filter(|at_ns| *at_ns > since_ns))?;
    Ok(())
}

/// Waits until the voter has counted three more datagrams.
pub fn wait_for_more(counter: &AtomicU64) -> TestResult {
    let wanted = counter.load(SeqCst) + 3;
    eventually("the guard sends more datagrams", || (counter.load(SeqCst) >= wanted).then_some(()))
}

#[track_caller]
fn assert_stopped_by(host: &Host, name: &str, deadline_ns: u64) {
    let last_ns = last_stamp_ns(&host.path(name)).expect("the task has stamped");
    assert!(last_ns < deadline_ns, "{}", safety_violation(format!("{name} ran after its lease had expired")));
}

/// Waits for the death of the task of [`start`], and asserts that it has not run since the deadline.
fn dies_without_running(host: &Host, pid: i32, deadline_ns: u64) -> TestResult {
    dies(pid)?;
    assert_stopped_by(host, DB, deadline_ns);
    Ok(())
}

pub fn status(host: &mut Host) -> Result<LeaseStatus, Failed> {
    match host.call(Request::LeaseStatus)? {
        Reply::Lease(status) => Ok(status),
        other => Err(format!("{other:?}").into()),
    }
}

/// Waits for the next exit of a task, and returns its slot, its time and whether it had lapsed.
fn next_exit(host: &mut Host) -> Result<(SlotId, u64, bool), Failed> {
    match host.wait_for_event(|event| matches!(event, Event::TaskExited { .. }))? {
        Event::TaskExited { slot, at_boottime_ns, lapsed, .. } => Ok((slot, at_boottime_ns, lapsed)),
        other => Err(format!("{other:?}").into()),
    }
}

fn refusal(host: &mut Host, request: Request) -> Result<Refusal, Failed> {
    match host.call(request) {
        Err(ClientError::Refused(refusal)) => Ok(refusal),
        other => Err(format!("not refused: {other:?}").into()),
    }
}

fn stop_shims(host: &Host) {
    let shims = descendants(host.pid(), "muster-shim");
    assert!(!shims.is_empty());
    shims.into_iter().for_each(|shim| signal(shim, Signal::SIGSTOP));
}

fn a_frozen_task_outlasts_the_lease_and_resumes(host: &mut Host) -> TestResult {
    let pid = start(host)?;
    let deadline_ns = suspend(host)?;
    assert!(is_frozen(pid)?);
    signal(pid, Signal::SIGCONT);
    wait_for_more(&host.voter.probes)?;
    assert_stopped_by(host, DB, deadline_ns);
    assert!(status(host)?.suspensions.current_ms.is_some());
    resume(host)?;
    let status = status(host)?;
    assert_eq!(status.session, Some(host.session()));
    assert_eq!((status.suspensions.resumed, status.suspensions.current_ms), (1, None));
    assert!(runs(pid) && !is_frozen(pid)?);
    assert_eq!(host.voter.fenced.load(SeqCst), 0);
    Ok(())
}

fn probe_replies_allow_heartbeats_but_no_thaw(host: &mut Host) -> TestResult {
    start(host)?;
    let deadline_ns = suspend(host)?;
    // The voter has read all earlier heartbeats when it counts a probe.
    wait_for_more(&host.voter.probes)?;
    let heartbeats = host.voter.heartbeats.load(SeqCst);
    wait_for_more(&host.voter.probes)?;
    assert_eq!(host.voter.heartbeats.load(SeqCst), heartbeats);
    host.voter.probe_replies.store(true, SeqCst);
    wait_for_more(&host.voter.heartbeats)?;
    assert_stopped_by(host, DB, deadline_ns);
    assert_eq!((host.phase()?, host.voter.fenced.load(SeqCst)), (LeasePhase::Suspended, 0));
    Ok(())
}

fn a_closed_session_kills_frozen_tasks(host: &mut Host) -> TestResult {
    let pid = start(host)?;
    let deadline_ns = suspend(host)?;
    host.voter.closed.store(true, SeqCst);
    host.wait_for_phase(LeasePhase::Ended)?;
    assert_dead(pid, "its session has ended");
    assert_stopped_by(host, DB, deadline_ns);
    Ok(())
}

fn a_revocation_kills_a_frozen_task(host: &mut Host) -> TestResult {
    let pid = start(host)?;
    let deadline_ns = suspend(host)?;
    host.call(Request::Revoke { slot: slot(DB), generation: Generation(GENERATION) })?;
    assert_dead(pid, "its revocation was confirmed");
    assert_stopped_by(host, DB, deadline_ns);
    Ok(())
}

fn the_limit_kills_a_frozen_task_before_fenced_is_sent(host: &mut Host) -> TestResult {
    let pid = start_as(host, DB, Binding::Exclusive, SHORT_MS)?;
    let deadline_ns = cut(host);
    eventually("the guard sends Fenced", || (host.voter.fenced.load(SeqCst) > 0).then_some(()))?;
    assert_dead(pid, "Fenced was sent");
    assert_stopped_by(host, DB, deadline_ns);
    let (_, at_ns, lapsed) = next_exit(host)?;
    assert!(lapsed && at_ns > deadline_ns, "it was not suspended");
    Ok(())
}

fn a_shutdown_kills_a_frozen_task(host: &mut Host) -> TestResult {
    let pid = start(host)?;
    let deadline_ns = suspend(host)?;
    host.agent.as_mut().ok_or("no agent")?.send(Request::StopGuard { grace_ms: LONG_MS })?;
    dies_without_running(host, pid, deadline_ns)?;
    host.voter.closed.store(true, SeqCst);
    assert!(host.wait_for_guard()?);
    Ok(())
}

fn a_guard_that_is_stopped_before_the_freeze_postpones_nothing(host: &mut Host) -> TestResult {
    let pid = start(host)?;
    signal(host.pid(), Signal::SIGSTOP);
    dies_without_running(host, pid, latest_deadline_ns())
}

fn a_guard_that_is_killed_before_the_freeze_leaves_no_task(host: &mut Host) -> TestResult {
    let pid = start(host)?;
    let deadline_ns = cut(host);
    host.kill_guard()?;
    dies_without_running(host, pid, deadline_ns)
}

fn the_timer_kills_the_frozen_task_of_a_stopped_guard(host: &mut Host) -> TestResult {
    let pid = start_as(host, DB, Binding::Exclusive, SHORT_MS)?;
    let deadline_ns = suspend(host)?;
    signal(host.pid(), Signal::SIGSTOP);
    dies_without_running(host, pid, deadline_ns)
}

fn a_frozen_task_dies_with_its_guard(host: &mut Host) -> TestResult {
    let pid = start(host)?;
    let deadline_ns = suspend(host)?;
    host.kill_guard()?;
    dies_without_running(host, pid, deadline_ns)
}

fn the_timer_follows_the_lease_after_a_resume(host: &mut Host) -> TestResult {
    let pid = start(host)?;
    suspend(host)?;
    resume(host)?;
    signal(host.pid(), Signal::SIGSTOP);
    dies_without_running(host, pid, latest_deadline_ns())
}

fn a_stopped_shim_prevents_the_postponement(host: &mut Host) -> TestResult {
    let pid = start(host)?;
    stop_shims(host);
    dies_without_running(host, pid, cut(host))
}

fn a_stopped_shim_prevents_the_thaw(host: &mut Host) -> TestResult {
    let pid = start(host)?;
    let deadline_ns = suspend(host)?;
    stop_shims(host);
    host.voter.acks.store(true, SeqCst);
    dies_without_running(host, pid, deadline_ns)?;
    host.wait_for_phase(LeasePhase::Lapsed)
}

fn a_task_that_another_program_thaws_is_killed(host: &mut Host) -> TestResult {
    let pid = start(host)?;
    suspend(host)?;
    std::fs::write(cgroup_of(pid)?.join("cgroup.freeze"), "0")?;
    dies(pid)?;
    host.wait_for_phase(LeasePhase::Lapsed)
}

fn a_frozen_task_that_is_moved_to_another_cgroup_is_killed(host: &mut Host) -> TestResult {
    let (pid, other) = (start(host)?, Cgroup::create()?);
    suspend(host)?;
    other.add(pid)?;
    dies(pid)?;
    host.wait_for_phase(LeasePhase::Lapsed)
}

fn a_process_in_a_shared_cgroup_prevents_the_suspension(host: &mut Host) -> TestResult {
    let (pid, mut shared) = (start(host)?, Cgroup::create()?);
    let stranger = shared.add_stranger()?;
    shared.add(pid)?;
    dies_without_running(host, pid, cut(host))?;
    host.wait_for_phase(LeasePhase::Lapsed)?;
    assert!(runs(stranger) && !is_frozen(stranger)?);
    assert_eq!(host.voter.probes.load(SeqCst), 0);
    Ok(())
}

fn a_process_in_a_cgroup_of_its_own_is_frozen(host: &mut Host) -> TestResult {
    let (pid, container) = (start(host)?, Cgroup::create()?);
    container.add(pid)?;
    let deadline_ns = suspend(host)?;
    assert!(is_frozen(pid)?);
    wait_for_more(&host.voter.probes)?;
    assert_stopped_by(host, DB, deadline_ns);
    resume(host)
}

fn a_confirmed_withdrawal_is_followed_by_a_restore(host: &mut Host) -> TestResult {
    start(host)?;
    let address = start_withdrawing(host, CONFIRMS)?;
    suspend(host)?;
    assert!(runs(address) && !is_frozen(address)?);
    let path = host.path("orders");
    let orders = || std::fs::read_to_string(&path).ok().filter(|orders| !orders.is_empty());
    assert_eq!(orders(), None, "it was restored without a lease");
    resume(host)?;
    assert_eq!(eventually("the resource is restored", orders)?, "withdraw restore ");
    Ok(())
}

fn an_unconfirmed_withdrawal_kills_the_slot(host: &mut Host) -> TestResult {
    let (pid, address) = (start(host)?, start_withdrawing(host, IGNORES)?);
    dies_without_running(host, pid, cut(host))?;
    dies(address)?;
    assert_eq!(host.voter.probes.load(SeqCst), 0, "the session was suspended");
    Ok(())
}

fn the_confirmation_of_an_earlier_withdrawal_kills_the_slot(host: &mut Host) -> TestResult {
    let (pid, address) = (start(host)?, start_withdrawing(host, REPEATS)?);
    suspend(host)?;
    resume(host)?;
    dies_without_running(host, pid, cut(host))?;
    dies(address)
}

fn a_task_that_may_not_be_suspended_lapses_alone(host: &mut Host) -> TestResult {
    let (pid, plain) = (start(host)?, host.start_stamping("plain", "stamp")?);
    let deadline_ns = suspend(host)?;
    let (exited, _, lapsed) = next_exit(host)?;
    assert_eq!((exited, lapsed), (slot("plain"), true));
    assert_dead(plain, "its exit was reported");
    assert_stopped_by(host, "plain", deadline_ns);
    resume(host)?;
    host.start_stamping("plain", "stamp")?;
    assert!(runs(pid));
    Ok(())
}

/// Until then, a container engine may be starting a process that no freeze would stop.
fn a_task_is_suspended_only_once_it_is_ready(host: &mut Host) -> TestResult {
    let mut start_notifying = |name: &str, wrapper: &[&str]| -> Result<i32, Failed> {
        let mut spec = TaskSpec { suspend_ms: LONG_MS, notify: true, ..host.stamping("stamp", name) };
        spec.argv = wrapper.iter().map(ToString::to_string).chain(spec.argv).collect();
        let pid = host.start_task(host.order(name, GENERATION, Binding::Exclusive, spec))?;
        eventually("the task stamps", || last_stamp_ns(&host.path(name)))?;
        Ok(pid)
    };
    let ready = start_notifying(DB, &["/usr/bin/env", "python3", "-c", REPORTS_READINESS])?;
    let starting = start_notifying("starting", &[])?;
    let ask = Request::IsReady { slot: slot(DB), task: task_name() };
    eventually("the task is ready", || (host.call(ask.clone()).ok()? == Reply::Ready(true)).then_some(()))?;
    let deadline_ns = suspend(host)?;
    dies(starting)?;
    assert_stopped_by(host, "starting", deadline_ns);
    assert!(is_frozen(ready)?);
    resume(host)
}

/// A health check that was forked in the same way could start after the proof, and would not be frozen.
fn a_transient_error_forks_no_task_outside_its_cgroup(host: &mut Host) -> TestResult {
    let spec = TaskSpec { suspend_ms: LONG_MS, ..shell("exec sleep 1000") };
    let refused = host.refusal(host.order(DB, GENERATION, Binding::Exclusive, spec))?;
    assert_eq!(refused, Refusal::StartFailed { step: "fork".to_owned(), errno: Errno::EAGAIN as i32 });
    // A task that is never suspended needs no cgroup.
    host.start_stamping("plain", "stamp")?;
    Ok(())
}

/// Its own cgroup is empty, and therefore reports at once that it is frozen.
fn a_task_that_was_forked_outside_its_cgroup_is_killed(host: &mut Host) -> TestResult {
    let pid = start(host)?;
    assert_eq!(cgroup_of(pid)?, cgroup_of(host.pid())?);
    dies_without_running(host, pid, cut(host))?;
    host.wait_for_phase(LeasePhase::Lapsed)?;
    assert_eq!(host.voter.probes.load(SeqCst), 0, "the session was suspended");
    Ok(())
}

fn a_primary_is_suspended_and_keeps_its_role(host: &mut Host) -> TestResult {
    let pid = start_as(host, DB, Binding::Promotable, LONG_MS)?;
    let standby = start_as(host, "standby", Binding::Promotable, LONG_MS)?;
    let session = host.session();
    let set_primary = |name: &str, primary| Request::SetPrimary { slot: slot(name), session, primary };
    host.call(set_primary(DB, true))?;
    let deadline_ns = suspend(host)?;
    assert!(is_frozen(pid)? && !is_frozen(standby)?);
    assert_eq!(refusal(host, set_primary(DB, false))?, Refusal::NoValidLease);
    assert_eq!(refusal(host, set_primary("standby", true))?, Refusal::NoValidLease);
    assert_stopped_by(host, DB, deadline_ns);
    resume(host)?;
    host.call(set_primary(DB, false))?;
    Ok(())
}

fn starts_checks_and_upgrades_wait_for_the_resume(host: &mut Host) -> TestResult {
    start(host)?;
    let order = host.order("other", GENERATION, Binding::Exclusive, shell("exec sleep 1000"));
    let argv = shell("exit 0").argv;
    let check = Request::RunCheck { slot: slot(DB), task: task_name(), argv, timeout_ms: LONG_MS };
    let upgrade = Request::Reload { exe: std::env::current_exe()?.display().to_string() };
    suspend(host)?;
    assert_eq!(host.refusal(order.clone())?, Refusal::NoValidLease);
    assert_eq!(refusal(host, check.clone())?, Refusal::NoValidLease);
    let refused = refusal(host, upgrade)?;
    assert!(matches!(&refused, Refusal::CannotTakeOver { reason, .. } if reason.contains("suspended")));
    host.start_task(host.order("web", GENERATION, Binding::Free, shell("exec sleep 1000")))?;
    resume(host)?;
    host.start_task(order)?;
    assert_eq!(host.call(check)?, Reply::Checked { how: Some(ExitHow::Code(0)), output: String::new() });
    Ok(())
}

fn grace_periods_and_time_limits_exclude_the_suspension(host: &mut Host) -> TestResult {
    const LIMIT_MS: u64 = 2000;
    let stopping = start(host)?;
    let attempt = Request::Attempt(AttemptOrder {
        slot: slot("job"),
        generation: Generation(GENERATION),
        timeout_ms: Some(LIMIT_MS),
        verdict: None,
    });
    let since_ns = boottime_ns();
    host.call(attempt.clone())?;
    let job = start_as(host, "job", Binding::Exclusive, LONG_MS)?;
    host.call(Request::StopTask { slot: slot(DB), task: task_name(), grace_ms: LIMIT_MS })?;
    let unpaused_end_ns = boottime_ns() + LIMIT_MS * MS;
    suspend(host)?;
    wait_until(unpaused_end_ns)?;
    wait_for_more(&host.voter.probes)?;
    assert!(runs(stopping) && runs(job));
    resume(host)?;
    let earliest_ns = since_ns + (LIMIT_MS + status(host)?.suspensions.last_ms) * MS;
    for _ in 0..2 {
        let (exited, at_ns, lapsed) = next_exit(host)?;
        assert!(at_ns >= earliest_ns && !lapsed, "{exited} was killed early");
    }
    let reply = host.call(attempt)?;
    assert!(
        matches!(&reply, Reply::Attempt(record) if record.verdict == Some(Verdict::TimedOut)),
        "{reply:?}"
    );
    Ok(())
}

//! A guard recovers from the crash of the previous guard, and starts nothing until it has.

use std::sync::atomic::Ordering;

use libtest_mimic::Trial;
use muster_guard::protocol::{Binding, Enforcement, LeasePhase, Refusal, TaskSpec};
use nix::sys::signal::Signal;

use crate::ending::stamping_below;
use crate::harness::{
    Container, Host, TestResult, assert_dead, descendants, eventually, runs, shell, signal, trial,
};

pub fn trials() -> Vec<Trial> {
    vec![
        trial("start_needs_a_recovery_file_entry", false, start_needs_a_recovery_file_entry),
        trial("a_session_without_tasks_is_ended_too", false, a_session_without_tasks_is_ended_too),
        trial("unreadable_recovery_file_is_retried", false, unreadable_recovery_file_is_retried),
        trial("guard_sees_its_helpers_under_hidepid", true, guard_sees_its_helpers_under_hidepid),
        trial("background_process_is_found_by_its_cgroup", true, found_by_its_cgroup),
        trial("background_process_is_found_by_its_marker_variable", true, found_by_its_mark),
        trial("background_process_of_another_user_is_found", true, found_under_another_user),
    ]
}

const NOTE: &str = "run/guard.succession";
/// The temporary file to which the note is written before it replaces the old one.
const NEW_NOTE: &str = "run/guard.new";

fn start_needs_a_recovery_file_entry() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let first = host.start_stamping("a", "stamp")?;
    let noted = std::fs::read(host.path(NOTE))?;
    // Simulates a full file system: no file of this name can be written.
    std::fs::create_dir(host.path(NEW_NOTE))?;
    let ran = host.path("ran");
    let script = format!("echo > {}; exec sleep 1000", ran.display());
    let order = host.order("b", 5, Binding::Exclusive, shell(&script));
    let refusal = host.refusal(order.clone())?;
    assert!(
        matches!(&refusal, Refusal::StartFailed { step, .. } if step.contains("crash recovery file")),
        "{refusal}"
    );
    assert!(!ran.exists());
    assert_eq!(std::fs::read(host.path(NOTE))?, noted, "what it says is true as before");
    assert!(runs(first) && host.phase()? == LeasePhase::Valid);
    std::fs::remove_dir(host.path(NEW_NOTE))?;
    let second = host.start_task(order)?;
    host.kill_guard()?;
    host.start_guard()?;
    eventually("the successor sends Fenced", || {
        (host.voter.fenced.load(Ordering::Relaxed) > 0).then_some(())
    })?;
    assert_dead(first, "its session has ended");
    assert_dead(second, "its session has ended");
    Ok(())
}

fn a_session_without_tasks_is_ended_too() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    host.kill_guard()?;
    host.start_guard()?;
    eventually("the successor sends Fenced", || (host.voter.fenced.load(Ordering::Relaxed) > 0).then_some(()))
}

fn unreadable_recovery_file_is_retried() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    host.start_stamping("db", "stamp")?;
    host.kill_guard()?;
    let noted = std::fs::read(host.path(NOTE))?;
    std::fs::write(host.path(NOTE), "{")?;
    host.start_guard()?;
    // A guard that continued without the note would not keep waking up.
    eventually("it looks again and again", || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", host.pid())).ok()?;
        let waits = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
        waits.trim().parse::<u32>().ok().filter(|waits| *waits > 50)
    })?;
    assert!(std::os::unix::net::UnixStream::connect(host.path("run/guard.sock")).is_err());
    assert_eq!(host.voter.fenced.load(Ordering::Relaxed), 0);
    // Replaced in one step: the guard would take the empty file of an overwrite for the result of a power cut.
    std::fs::write(host.path("restored"), noted)?;
    std::fs::rename(host.path("restored"), host.path(NOTE))?;
    host.connect()?;
    eventually("it sends Fenced", || (host.voter.fenced.load(Ordering::Relaxed) > 0).then_some(()))
}

/// A hardened host, and a guard with only the capabilities of its unit.
fn guard_sees_its_helpers_under_hidepid() -> TestResult {
    let script = "mount -t proc -o hidepid=2 proc /proc && exec setpriv --bounding-set=-sys_ptrace \"$@\"";
    let wrapper = ["unshare", "-m", "/bin/sh", "-c", script, "sh"].map(str::to_owned).to_vec();
    let mut host = Host::start_through(wrapper)?;
    host.open_session()?;
    let pid = host.start_stamping("db", "stamp")?;
    host.kill_guard()?;
    host.start_guard()?;
    eventually("the successor sends Fenced", || {
        (host.voter.fenced.load(Ordering::Relaxed) > 0).then_some(())
    })?;
    assert_dead(pid, "its session has ended");
    Ok(())
}

fn found_by_its_cgroup() -> TestResult {
    let Some(host) = Host::start_without_namespaces()? else { return Ok(()) };
    let Some(other) = Host::start_without_namespaces()? else { return Ok(()) };
    successor_kills_only_its_own_leftovers(host, other, None)
}

fn found_by_its_mark() -> TestResult {
    let Some(container) = Container::start()? else { return Ok(()) };
    successor_kills_only_its_own_leftovers(container.start_host()?, container.start_host()?, None)
}

fn found_under_another_user() -> TestResult {
    let Some(container) = Container::start_with_users()? else { return Ok(()) };
    successor_kills_only_its_own_leftovers(container.start_host()?, container.start_host()?, Some("nobody"))
}

/// Killed at the end of its test, regardless of the result.
struct Daemon(i32);

impl Drop for Daemon {
    fn drop(&mut self) {
        if runs(self.0) {
            signal(self.0, Signal::SIGKILL);
        }
    }
}

/// Without namespaces, only the guard's successor kills orphaned processes. It does so before it accepts any request.
fn successor_kills_only_its_own_leftovers(mut host: Host, mut other: Host, user: Option<&str>) -> TestResult {
    let start_daemon = |host: &mut Host| {
        assert_eq!(host.prepare()?.enforcement, Enforcement::User);
        host.open_session()?;
        let spec = TaskSpec { user: user.map(str::to_owned), ..host.stamping("daemon", "dm") };
        let order = host.order("dm", 5, Binding::Exclusive, spec);
        host.start_task(order)?;
        eventually("it runs in the background", || stamping_below(host).first().copied().map(Daemon))
    };
    let (own, foreign) = (start_daemon(&mut host)?, start_daemon(&mut other)?);
    for host in [&mut host, &mut other] {
        // An init that notices its guard's exit before the kernel kills it would kill the background processes.
        signal(host.pid(), Signal::SIGSTOP);
        descendants(host.pid(), "muster-init").into_iter().for_each(|init| signal(init, Signal::SIGKILL));
        host.kill_guard()?;
    }
    assert!(runs(own.0) && runs(foreign.0), "nothing else ends them");
    host.start_guard()?;
    host.connect()?;
    assert_dead(own.0, "its session has ended");
    assert!(runs(foreign.0));
    other.start_guard()?;
    other.connect()?;
    assert_dead(foreign.0, "its session has ended");
    Ok(())
}

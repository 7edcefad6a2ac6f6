//! The guard's notifications to systemd, which determine when systemd waits for it and when it kills it.

use std::os::unix::net::UnixDatagram;

use libtest_mimic::{Failed, Trial};
use muster_guard::protocol::{Binding, Reply, Request, TaskSpec};
use muster_test_support::PATIENCE;
use nix::sys::signal::Signal;
use nix::time::{ClockId, clock_gettime};

use crate::harness::{Host, TestResult, eventually, shell, signal, trial};
use crate::upgrading::own_exe;

pub fn trials() -> Vec<Trial> {
    vec![
        trial("guard_notifies_systemd_of_its_state", true, guard_notifies_systemd_of_its_state),
        trial("the_journal_gets_bare_lines_and_is_never_waited_for", false, the_journal_gets_bare_lines),
    ]
}

const READY: &str = "READY=1\nWATCHDOG_USEC=60000000";

fn monotonic_us() -> Result<i64, Failed> {
    let now = clock_gettime(ClockId::CLOCK_MONOTONIC)?;
    Ok(now.tv_sec() * 1_000_000 + now.tv_nsec() / 1000)
}

fn guard_notifies_systemd_of_its_state() -> TestResult {
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("notify");
    let socket = UnixDatagram::bind(&path)?;
    socket.set_read_timeout(Some(PATIENCE))?;
    let receive = || -> Result<String, Failed> {
        let mut message = [0; 200];
        let count = socket.recv(&mut message)?;
        Ok(String::from_utf8_lossy(&message[..count]).into_owned())
    };
    // With cgroups, the guard would treat its current cgroup as its own, because systemd delegates one to it.
    let script = format!("umount -l -a -t cgroup2; NOTIFY_SOCKET={} exec \"$@\"", path.display());
    let wrapper = ["unshare", "-m", "/bin/sh", "-c", &script, "sh"].map(str::to_owned).to_vec();
    let mut host = Host::start_through(wrapper)?;
    assert_eq!([receive()?, receive()?], [READY, "WATCHDOG=1"]);
    let before_us = monotonic_us()?;
    assert_eq!(host.call(Request::Reload { exe: own_exe() })?, Reply::Ok);
    let reloading = receive()?;
    let at_us = reloading
        .strip_prefix("RELOADING=1\nMONOTONIC_USEC=")
        .and_then(|rest| rest.strip_suffix("\nWATCHDOG_USEC=0"))
        .ok_or_else(|| reloading.clone())?;
    assert!((before_us..=monotonic_us()?).contains(&at_us.parse()?), "{before_us} {at_us}");
    assert_eq!([receive()?, receive()?], [READY, "WATCHDOG=1"]);
    let up = host.path("up");
    let script =
        format!("trap 'sleep 0.1; exit' TERM; echo > {}; while :; do sleep 0.01; done", up.display());
    let order = host.order("web", 3, Binding::Free, TaskSpec { stop_grace_ms: 10_000, ..shell(&script) });
    host.start_task(order)?;
    eventually("the task hears signals", || up.exists().then_some(()))?;
    signal(host.pid(), Signal::SIGTERM);
    assert_eq!([receive()?, receive()?], ["STOPPING=1", "EXTEND_TIMEOUT_USEC=60000000"]);
    assert!(host.wait_for_guard()?);
    Ok(())
}

fn the_journal_gets_bare_lines() -> TestResult {
    let journal = tempfile::NamedTempFile::new()?;
    let script = "JOURNAL_STREAM=$(stat -c %d:%i \"$0\") exec \"$@\" 2>\"$0\"";
    let host = Host::start_through(
        ["/bin/sh", "-c", script, &journal.path().to_string_lossy()].map(str::to_owned).into(),
    )?;
    assert!(std::fs::read_to_string(&journal)?.starts_with("starting: boot "));
    let file = std::fs::read_to_string(format!("/proc/{}/fdinfo/2", host.pid()))?;
    let flags = file.lines().find_map(|line| line.strip_prefix("flags:\t")).ok_or("no flags")?;
    assert_ne!(i32::from_str_radix(flags, 8)? & libc::O_NONBLOCK, 0);
    Ok(())
}

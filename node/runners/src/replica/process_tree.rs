//! The descendants of the runner, read from `/proc`.

use std::fs;

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getpid};

/// The children of all threads of a process.
pub(super) fn children(parent: Pid) -> Vec<Pid> {
    let threads = fs::read_dir(format!("/proc/{parent}/task")).into_iter().flatten().flatten();
    let lists: Vec<String> =
        threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok()).collect();
    lists
        .iter()
        .flat_map(|list| list.split_whitespace())
        .filter_map(|pid| pid.parse().ok())
        .map(Pid::from_raw)
        .collect()
}

/// All descendants of the runner.
pub(super) fn descendants() -> Vec<Pid> {
    let mut pending = children(getpid());
    let mut found = Vec::new();
    while let Some(pid) = pending.pop() {
        pending.extend(children(pid));
        found.push(pid);
    }
    found
}

/// The command line of a process. PostgreSQL names the role of each of its processes there.
pub(super) fn title(pid: Pid) -> String {
    String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default()).into_owned()
}

/// The letter for the state of a process: `R` running, `S` sleeping, `D` waiting for a disk, `T` stopped.
pub(super) fn state(pid: Pid) -> Option<char> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("State:"))?.trim().chars().next()
}

/// A number that grows whenever a process runs; `None` if it is running or waits for a disk now.
pub(super) fn activity_if_idle(pid: Pid) -> Option<u64> {
    state(pid).filter(|state| !matches!(state, 'R' | 'D'))?;
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status
        .lines()
        .filter_map(|line| line.split_once("ctxt_switches:"))
        .map(|(_, count)| count.trim().parse::<u64>().ok())
        .sum()
}

/// Whether a process is known to have no handler for a signal.
pub(super) fn lacks_handler(pid: Pid, signal: Signal) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
    let caught = caught.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    caught.is_some_and(|mask| mask & (1_u64 << (signal as i32 - 1)) == 0)
}

/// Sends SIGKILL to all descendants except `spared`. One that waits for a disk exits only when that wait ends, but runs no
/// further instruction.
pub(super) fn kill_descendants(spared: Option<Pid>) {
    kill_below(getpid(), spared);
}

/// The same for the descendants of any process.
pub(super) fn kill_below(parent: Pid, spared: Option<Pid>) {
    let mut pending = children(parent);
    let mut stopped = Vec::new();
    while let Some(pid) = pending.pop() {
        // A stopped process starts no further child, and its children are not given to another parent.
        if Some(pid) != spared && kill(pid, Signal::SIGSTOP).is_ok() {
            pending.extend(children(pid));
            stopped.push(pid);
        }
    }
    for pid in stopped {
        let _already_gone = kill(pid, Signal::SIGKILL);
    }
}

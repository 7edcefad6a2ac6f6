//! Finds and signals a task's processes, excluding the init's helpers.

use std::collections::BTreeMap;
use std::os::fd::AsFd;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::kernel;
use crate::launch::Isolation;
use crate::stray;

/// The maximum number of processes inspected for their names. The init must not be busy for long.
const INSPECTED_MAX: usize = 128;
/// The maximum number of programs listed, each with its process count.
const NAMED_MAX: usize = 5;
/// The init's own PID.
const INIT: i32 = 1;

/// Sends a signal to all processes of the task. In a PID namespace it also reaches the helpers, which block all but SIGKILL and SIGSTOP.
pub(super) fn signal(isolation: Isolation, signal: Signal, helpers: &[Pid]) {
    if isolation == Isolation::Nothing {
        stray::signal_descendants(helpers, signal);
    } else {
        let _none_left = kill(Pid::from_raw(-1), signal);
    }
}

/// Returns a human-readable list of the programs still running, or `None` if all have exited. Requires the namespace's own `/proc`,
/// and reads only entries that take no long-held lock.
pub(super) fn named(helpers: &[Pid]) -> Option<String> {
    let pid_of = |entry: std::fs::DirEntry| entry.file_name().to_str()?.parse().ok();
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids =
        entries.filter_map(pid_of).filter(|pid| *pid != INIT && !helpers.contains(&Pid::from_raw(*pid)));
    let mut programs: BTreeMap<String, usize> = BTreeMap::new();
    for pid in pids.take(INSPECTED_MAX).filter(|pid| !has_ended(*pid)) {
        if let Ok(name) = std::fs::read(format!("/proc/{pid}/comm")) {
            *programs.entry(String::from_utf8_lossy(&name).trim_end().to_owned()).or_default() += 1;
        }
    }
    (!programs.is_empty()).then(|| list(&programs))
}

fn list(programs: &BTreeMap<String, usize>) -> String {
    let of = |(name, count): (&String, &usize)| match count {
        1 => name.clone(),
        _ => format!("{name} ({count} processes)"),
    };
    let mut named: Vec<String> = programs.iter().take(NAMED_MAX).map(of).collect();
    if programs.len() > NAMED_MAX {
        named.push("others".to_owned());
    }
    named.join(", ")
}

fn has_ended(pid: i32) -> bool {
    let pidfd = kernel::pidfd_open(Pid::from_raw(pid));
    pidfd.is_ok_and(|pidfd| kernel::wait_readable(pidfd.as_fd(), 0).unwrap_or(false))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{SOON_MS, as_init, as_root, ends_within, idle};

    #[test]
    fn programs_are_listed_with_the_number_of_their_processes() {
        let programs = |names: &[(&str, usize)]| names.iter().map(|(n, c)| ((*n).to_owned(), *c)).collect();
        assert_eq!(list(&programs(&[("sh", 1), ("postgres", 7)])), "postgres (7 processes), sh");
        let some = [("a", 1), ("b", 1), ("c", 1), ("d", 1), ("e", 1)];
        assert_eq!(list(&programs(&some)), "a, b, c, d, e");
        let many = [("a", 1), ("b", 1), ("c", 1), ("d", 1), ("e", 1), ("f", 1)];
        assert_eq!(list(&programs(&many)), "a, b, c, d, e, others");
    }

    #[test]
    fn only_running_processes_are_counted() {
        as_root(|| {
            as_init(|| {
                assert_eq!(super::super::namespace::own_proc(Isolation::Namespaces), None);
                nix::sys::prctl::set_name(c"db").unwrap();
                let [helper, ended, ..] = [0; 4].map(idle);
                kill(ended, Signal::SIGKILL).unwrap();
                assert!(ends_within(ended, SOON_MS));
                assert_eq!(named(&[helper]).unwrap(), "db (2 processes)");
            })
        });
    }
}

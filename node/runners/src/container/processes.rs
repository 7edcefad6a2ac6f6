//! Kills a command that the engine has started in a container. Engines have no call for this, and leave a command running when
//! its client disconnects.
//!
//! The command is not a descendant of this process, but it is in the task's PID namespace or in one below it. `/proc` must be
//! that of the host, whose process IDs the engine reports.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::AsRawFd;
use std::time::Duration;

use muster_guard::pidfd::Process;
use nix::sys::signal::Signal;
use nix::unistd::{Gid, Uid, setfsgid, setfsuid};
use serde_json::Value;

use crate::task_clock;

/// The number of attempts to kill a command that keeps forking, or that waits for a disk.
const MAX_ROUNDS: usize = 50;
const ROUND_PAUSE: Duration = Duration::from_millis(10);

/// The process ID in an engine's description of a command, while the command runs.
pub(super) fn leader_of(command: &Value) -> Option<i32> {
    let pid = command["Pid"].as_i64().filter(|pid| *pid > 0 && command["Running"] == true);
    i32::try_from(pid?).ok()
}

/// The ID that a process has in its own PID namespace, if that is outside the task's, where [`kill`] cannot reach it.
pub(super) fn id_outside_task(pid: i32) -> Option<i32> {
    let depth = own_depth().ok()?;
    let entry = Entry::read(&pid.to_string())?;
    let own_id = *entry.pids.last()?;
    let is_outside = entry.open(depth).is_none();
    is_outside.then_some(own_id)
}

/// The number of levels between the host's PID namespace and that of this process.
fn own_depth() -> io::Result<usize> {
    let depth = Entry::read("self").map(|own| own.pids.len() - 1);
    depth.ok_or_else(|| io::Error::other("/proc/self/status is not readable"))
}

/// Kills the process `leader`, the processes whose environment contains the entry `marker`, the members of their sessions, and
/// the descendants of all these. Runtimes start each command in a new session.
pub(super) async fn kill(leader: Option<i32>, marker: Option<&str>) -> io::Result<()> {
    let depth = own_depth()?;
    let mut sessions = BTreeSet::from_iter(leader);
    for _ in 0..MAX_ROUNDS {
        let all = of_task(depth)?;
        let is_root =
            |entry: &&Entry| Some(entry.pid()) == leader || marker.is_some_and(|text| entry.has(text));
        sessions.extend(all.iter().filter(is_root).map(|entry| entry.session));
        let victims = with_descendants(&all, &sessions);
        if victims.is_empty() {
            break;
        }
        for process in victims.iter().filter_map(|entry| entry.open(depth)) {
            // It may have exited just now.
            process.signal(Signal::SIGKILL).ok();
        }
        task_clock::sleep(ROUND_PAUSE).await;
    }
    Ok(())
}

/// The live processes in the PID namespace of this process, which is `depth` levels below that of the host.
fn of_task(depth: usize) -> io::Result<Vec<Entry>> {
    let names = std::fs::read_dir("/proc")?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let entries = names.filter(|name| name.parse::<i32>().is_ok()).filter_map(|name| Entry::read(&name));
    Ok(entries.filter(|entry| entry.open(depth).is_some()).collect())
}

fn with_descendants<'a>(all: &'a [Entry], sessions: &BTreeSet<i32>) -> Vec<&'a Entry> {
    let (mut found, others): (Vec<_>, Vec<_>) =
        all.iter().partition(|entry| sessions.contains(&entry.session));
    let mut children = BTreeMap::<i32, Vec<&Entry>>::new();
    for entry in others {
        children.entry(entry.parent).or_default().push(entry);
    }
    let mut next = 0;
    while let Some(parent) = found.get(next).map(|entry| entry.pid()) {
        found.extend(children.remove(&parent).into_iter().flatten());
        next += 1;
    }
    found
}

/// A process, with the IDs that the host uses.
#[derive(Debug)]
struct Entry {
    /// One for each namespace that contains it, starting with the host's. Never empty.
    pids: Vec<i32>,
    parent: i32,
    session: i32,
    uid: Uid,
    gid: Gid,
}

impl Entry {
    /// Returns `None` if the process has exited.
    fn read(name: &str) -> Option<Self> {
        // The name of a program need not be UTF-8.
        let status = std::fs::read(format!("/proc/{name}/status")).ok()?;
        let status = String::from_utf8_lossy(&status);
        let first = |key| field(&status, key).next();
        // The main thread of a live process may be a zombie.
        if first("State:")? == "Z" && first("Threads:")? == "1" {
            return None;
        }
        let pids: Vec<i32> = field(&status, "NSpid:").filter_map(|pid| pid.parse().ok()).collect();
        Some(Self {
            pids: Some(pids).filter(|pids| !pids.is_empty())?,
            parent: first("PPid:")?.parse().ok()?,
            session: first("NSsid:")?.parse().ok()?,
            uid: Uid::from_raw(first("Uid:")?.parse().ok()?),
            gid: Gid::from_raw(first("Gid:")?.parse().ok()?),
        })
    }

    fn pid(&self) -> i32 {
        self.pids[0]
    }

    /// Returns `None` unless it is in the namespace of this process, where the same ID may belong to another process.
    fn open(&self, depth: usize) -> Option<Process> {
        let process = Process::open(*self.pids.get(depth)?).ok()?;
        let about = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", process.as_raw_fd())).ok()?;
        let pid: i32 = field(&about, "Pid:").next()?.parse().ok()?;
        (pid == self.pid()).then_some(process)
    }

    /// Whether its environment contains this entry.
    fn has(&self, marker: &str) -> bool {
        let read = || std::fs::read(format!("/proc/{}/environ", self.pid()));
        let environment = read().or_else(|_| {
            // A guard that an older unit has started lacks CAP_SYS_PTRACE, without which only the same user may read the file.
            let gid = setfsgid(self.gid);
            let uid = setfsuid(self.uid);
            let environment = read();
            setfsuid(uid);
            setfsgid(gid);
            environment
        });
        environment.is_ok_and(|bytes| bytes.split(|byte| *byte == 0).any(|entry| entry == marker.as_bytes()))
    }
}

fn field<'a>(text: &'a str, key: &str) -> std::str::SplitWhitespace<'a> {
    text.lines().find_map(|line| line.strip_prefix(key)).unwrap_or_default().split_whitespace()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_consists_of_its_session_and_their_descendants() {
        let entry = |(pid, parent, session)| Entry {
            pids: vec![pid],
            parent,
            session,
            uid: Uid::from_raw(0),
            gid: Gid::from_raw(0),
        };
        // The main process and its child; the command, an orphan in its session, and descendants in new sessions.
        let all = [(2, 1, 2), (3, 2, 2), (10, 0, 10), (11, 2, 10), (13, 12, 13), (12, 11, 12)].map(entry);
        let found: Vec<_> = with_descendants(&all, &[10].into()).iter().map(|entry| entry.pid()).collect();
        assert_eq!(found, [10, 11, 12, 13]);
    }
}

//! The processes of a host, identified by the network namespace that the harness created for it.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::HarnessError;

/// All processes inside a namespace.
///
/// # Errors
/// If `/proc` cannot be read.
pub fn inside(namespace: &str) -> Result<Vec<Pid>, HarnessError> {
    let path = format!("/run/netns/{namespace}");
    let wanted = std::fs::metadata(&path).map_err(HarnessError::io(path))?.ino();
    let mut found = Vec::new();
    for entry in std::fs::read_dir("/proc").map_err(HarnessError::io("/proc"))? {
        let entry = entry.map_err(HarnessError::io("/proc"))?;
        let Some(pid) = entry.file_name().to_str().and_then(|n| n.parse::<i32>().ok()) else { continue };
        // The process may have exited since the directory was listed.
        let namespace_of = std::fs::metadata(entry.path().join("ns/net"));
        if namespace_of.is_ok_and(|m| m.ino() == wanted) && pid.unsigned_abs() != std::process::id() {
            found.push(Pid::from_raw(pid));
        }
    }
    Ok(found)
}

/// The children of a process's first thread.
#[must_use]
pub fn children(of: Pid) -> Vec<Pid> {
    let text = std::fs::read_to_string(format!("/proc/{of}/task/{of}/children")).unwrap_or_default();
    text.split_whitespace().filter_map(|number| number.parse().ok()).map(Pid::from_raw).collect()
}

/// The PID of a process in the PID namespace `levels` below that of this process.
#[must_use]
pub fn number_below(pid: Pid, levels: usize) -> Option<i32> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let numbers = status.lines().find_map(|line| line.strip_prefix("NSpid:"))?;
    numbers.split_whitespace().nth(levels)?.parse().ok()
}

/// Sends a signal, and ignores a process that has already exited.
pub fn signal(pid: Pid, signal: Signal) {
    if let Err(error) = kill(pid, signal)
        && error != nix::errno::Errno::ESRCH
    {
        eprintln!("cannot send {signal} to {pid}: {error}");
    }
}

/// Whether the process is alive. A zombie is not.
#[must_use]
pub fn is_alive(pid: Pid) -> bool {
    state(Path::new(&format!("/proc/{pid}"))).is_some_and(|state| state != 'Z' && state != 'X')
}

/// Whether all its threads are stopped or dead, so that no system call is still in progress.
#[must_use]
pub fn is_at_rest(pid: Pid) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads.filter_map(|thread| state(&thread.path())).all(|state| matches!(state, 'T' | 'Z' | 'X'))
}

/// The state of a process or thread, by its directory in `/proc`.
fn state(directory: &Path) -> Option<char> {
    let stat = std::fs::read_to_string(directory.join("stat")).ok()?;
    // The name may contain spaces and parentheses, so the state follows the last parenthesis.
    stat.rsplit(')').next()?.trim_start().chars().next()
}

/// A variable of a process's environment.
#[must_use]
pub fn environment(pid: Pid, variable: &str) -> Option<String> {
    let bytes = std::fs::read(format!("/proc/{pid}/environ")).ok()?;
    let mut pairs = bytes.split(|byte| *byte == 0).map(String::from_utf8_lossy);
    pairs.find_map(|pair| pair.strip_prefix(variable)?.strip_prefix('=').map(str::to_owned))
}

/// The arguments of a process's command line.
pub fn arguments(pid: Pid) -> impl Iterator<Item = String> {
    let bytes = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let words: Vec<String> =
        bytes.split(|byte| *byte == 0).map(|word| String::from_utf8_lossy(word).into_owned()).collect();
    words.into_iter()
}

/// Describes a process for messages: its PID, name, state and parent.
#[must_use]
pub fn describe(pid: Pid) -> String {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let field =
        |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim();
    format!("{pid} {} ({}, child of {})", field("Name:"), field("State:"), field("PPid:"))
}

/// A process and its descendants, each after its parent and with its depth below `root`.
#[must_use]
pub fn tree(root: Pid) -> Vec<(usize, Pid)> {
    let (mut found, mut pending) = (Vec::new(), vec![(0, root)]);
    while let Some((depth, pid)) = pending.pop() {
        found.push((depth, pid));
        for thread in std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
            let text = std::fs::read_to_string(thread.path().join("children")).unwrap_or_default();
            let children = text.split_whitespace().filter_map(|number| number.parse().ok());
            pending.extend(children.map(|child| (depth + 1, Pid::from_raw(child))));
        }
    }
    found
}

/// Describes a process and its descendants, one per line, with the kernel function in which each waits and its command line.
#[must_use]
pub fn describe_tree(root: Pid) -> String {
    let line = |(depth, pid): (usize, Pid)| {
        let waits_in = std::fs::read_to_string(format!("/proc/{pid}/wchan")).unwrap_or_default();
        let command = arguments(pid).collect::<Vec<_>>().join(" ");
        format!("{}{} in {waits_in}: {command:.200}", "  ".repeat(depth), describe(pid))
    };
    tree(root).into_iter().map(line).collect::<Vec<_>>().join("\n")
}

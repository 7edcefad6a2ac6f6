//! Kills the processes that survived a previous guard because they had no PID namespace (enforcement `user`, and clean-up commands).
//!
//! Such a process is not a descendant of the new guard. It is found by its cgroup, or by a marker variable that the guard adds to
//! the environment of everything that it starts.

use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Gid, Uid, getpid, setfsgid, setfsuid};

use super::cgroup::Cgroups;
use crate::process::{Process, is_gone};
use crate::report::report;
use crate::retry::until_known;
use crate::stray::{self, CLEAN_ROUNDS};

/// The marker variable. Its value is [`name_of`] the guard's data directory.
pub(crate) const MARK: &str = "MUSTER_GUARD";

/// The marker variable of path probes ([`super::probe_paths`]). A probe that is blocked on an unresponsive file system cannot be
/// killed, and belongs to no task, so the next guard does not wait for it.
pub(crate) const PROBE_MARK: &str = "MUSTER_GUARD_LOOK";

/// Returns an ID that distinguishes the guards of one host, which never share a data directory.
pub(crate) fn name_of(data_dir: &Path) -> String {
    // This fails only for a relative path without a working directory, which would be unusable anyway.
    let data_dir = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
    blake3::hash(data_dir.as_os_str().as_bytes()).to_hex()[..16].to_owned()
}

/// Kills all processes left by previous guards, and waits without a time limit until they have exited.
pub(crate) fn end(data_dir: &Path, cgroups: &Cgroups) {
    let mark = format!("{MARK}={}", name_of(data_dir));
    let mut clean = 0;
    while clean < CLEAN_ROUNDS {
        let subject = "whether processes of the previous guard are still running";
        let left = until_known(subject, || find(mark.as_bytes(), cgroups));
        clean = if left.is_empty() { clean + 1 } else { 0 };

        // Signal all of them first, so that none keeps running while the guard waits for another.
        for process in &left {
            let _ended = kill(process.pid(), Signal::SIGKILL);
        }
        for process in &left {
            process.kill_and_wait();
            report!("killed process {}, which a previous guard started", process.pid());
        }
    }
    kill_path_probes(data_dir);
}

/// Kills leftover path probes without waiting. Any process that also had a task's marker or cgroup has already exited.
fn kill_path_probes(data_dir: &Path) {
    let mark = format!("{PROBE_MARK}={}", name_of(data_dir));
    // A probe that is missed here exits by itself once its file system responds.
    for process in Process::all().unwrap_or_default() {
        if has_variable(&process, mark.as_bytes()).unwrap_or(false) {
            let _ended = kill(process.pid(), Signal::SIGKILL);
        }
    }
}

fn find(mark: &[u8], cgroups: &Cgroups) -> io::Result<Vec<Process>> {
    let me = getpid();
    let all = Process::all()?;
    let members = cgroups.members()?;

    let mut found = Vec::new();
    // This guard may itself have been started by a task of the previous guard.
    let others = all.iter().filter(|process| process.pid() != me && process.parent != me.as_raw());
    for process in others {
        if members.contains(&process.pid()) || has_variable(process, mark)? {
            found.push(*process);
        }
    }

    // Include descendants: some processes, such as PostgreSQL's workers, overwrite their environment to set a process title.
    let roots = found.iter().map(Process::pid).collect();
    for process in stray::below(&all, roots, &[me]) {
        if !found.contains(&process) {
            found.push(process);
        }
    }

    found.retain(|process| !process.zombie);
    Ok(found)
}

/// Reads a file with the file system IDs of the process's owner. Root in a container may be able to start tasks as any user, but
/// not to read another user's files in `/proc`.
fn read_as_owner(process: &Process, path: &str) -> io::Result<Vec<u8>> {
    let owner = std::fs::metadata(format!("/proc/{}", process.pid()))?;
    // These calls affect only this thread, which is the guard's only one, and return the previous IDs.
    let gid = setfsgid(Gid::from_raw(owner.gid()));
    let uid = setfsuid(Uid::from_raw(owner.uid()));
    let read = std::fs::read(path);
    setfsuid(uid);
    setfsgid(gid);
    read
}

fn has_variable(process: &Process, variable: &[u8]) -> io::Result<bool> {
    let path = format!("/proc/{}/environ", process.pid());
    let environ = std::fs::read(&path).or_else(|error| match error.kind() {
        io::ErrorKind::PermissionDenied => read_as_owner(process, &path),
        _ => Err(error),
    });
    is_in(environ, variable)
}

fn is_in(environ: io::Result<Vec<u8>>, variable: &[u8]) -> io::Result<bool> {
    match environ {
        Ok(environ) => Ok(environ.split(|byte| *byte == 0).any(|entry| entry == variable)),
        // The process has exited, or it has more privileges than this guard and so was not started by it.
        Err(error) if is_gone(&error) || error.kind() == io::ErrorKind::PermissionDenied => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A guard that was started by a task of the previous guard inherits that guard's marker.
    #[test]
    fn a_guard_does_not_take_itself_for_a_leftover() {
        let environ = std::fs::read("/proc/self/environ").unwrap();
        let variable = environ.split(|byte| *byte == 0).next().unwrap();
        let no_cgroups = Cgroups::find(Path::new("/no/such/directory"), false);
        let found = find(variable, &no_cgroups).unwrap();
        assert!(found.iter().all(|process| process.pid() != getpid()));
    }

    #[test]
    fn transient_read_error_does_not_rule_out_a_leftover() {
        let judged = |errno| is_in(Err(io::Error::from_raw_os_error(errno)), b"A=1").ok();
        assert_eq!([libc::ENOENT, libc::EACCES, libc::EMFILE].map(judged), [Some(false), Some(false), None]);
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "it stands for a process of the guard before")]
    fn hung_path_probe_of_the_previous_guard_is_killed() {
        let data_dir = tempfile::tempdir().unwrap();
        let mut look = std::process::Command::new("sleep")
            .arg("10")
            .env(PROBE_MARK, name_of(data_dir.path()))
            .spawn()
            .unwrap();
        // The environment becomes visible only shortly after the exec.
        while look.try_wait().unwrap().is_none() {
            kill_path_probes(data_dir.path());
        }
        assert_eq!(look.wait().unwrap().code(), None, "it has not ended by itself");
    }
}

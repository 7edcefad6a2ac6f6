//! What a killed guard left running where no PID namespace ended it (enforcement `user`, and commands that clean up).
//!
//! A process that went to the background lost the guard as its ancestor when that was killed. It is found by its cgroup,
//! and by a mark that everything started by a guard has in its environment.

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

/// The variable that is the mark. Its value is [`name_of`] the guard's data directory.
pub(crate) const MARK: &str = "MUSTER_GUARD";

/// The same for a look at the host's paths ([`super::look`]), which is of no task: one that waits for a file system that does
/// not answer can't be killed, and a guard does not wait for it.
pub(crate) const LOOK_MARK: &str = "MUSTER_GUARD_LOOK";

/// What tells apart the guards of a host: two never share a data directory.
pub(crate) fn name_of(data_dir: &Path) -> String {
    // Without a working directory it is absolute already, or could not be used either.
    let data_dir = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
    blake3::hash(data_dir.as_os_str().as_bytes()).to_hex()[..16].to_owned()
}

/// Ends all that is left of the guards before this one, and returns when it has ended, however long that takes.
pub(crate) fn end(data_dir: &Path, cgroups: &Cgroups) {
    let mark = format!("{MARK}={}", name_of(data_dir));
    let mut clean = 0;
    while clean < CLEAN_ROUNDS {
        let what = "whether processes of the previous guard are still running";
        let left = until_known(what, || find(mark.as_bytes(), cgroups));
        clean = if left.is_empty() { clean + 1 } else { 0 };
        // All at once first: while one is waited for, another could go on.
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

/// Whatever bears the mark of a task as well, or is in the cgroup of one, has ended by now.
fn kill_path_probes(data_dir: &Path) {
    let mark = format!("{LOOK_MARK}={}", name_of(data_dir));
    // One that can't be seen now ends by itself as soon as its file system answers.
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
    // This guard may itself have been started by a task of the one before.
    let others = all.iter().filter(|process| process.pid() != me && process.parent != me.as_raw());
    for process in others {
        if members.contains(&process.pid()) || has_variable(process, mark)? {
            found.push(*process);
        }
    }
    // Some write over their environment to show a title, PostgreSQL's workers for example.
    let roots = found.iter().map(Process::pid).collect();
    for process in stray::below(&all, roots, &[me]) {
        if !found.contains(&process) {
            found.push(process);
        }
    }
    found.retain(|process| !process.zombie);
    Ok(found)
}

/// Root in a container may become any user and so start tasks as one, but may not read what is another user's.
fn read_as_owner(process: &Process, path: &str) -> io::Result<Vec<u8>> {
    let owner = std::fs::metadata(format!("/proc/{}", process.pid()))?;
    // They concern this thread alone, which is the only one, and tell the one before.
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
        // One with more privileges than this guard: it can't have started it.
        Err(error) if is_gone(&error) || error.kind() == io::ErrorKind::PermissionDenied => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It may have been started by a task of the guard before it, and then has that one's mark.
    #[test]
    fn a_guard_does_not_take_itself_for_a_leftover() {
        let environ = std::fs::read("/proc/self/environ").unwrap();
        let variable = environ.split(|byte| *byte == 0).next().unwrap();
        let no_cgroups = Cgroups::find(Path::new("/no/such/directory"), false);
        let found = find(variable, &no_cgroups).unwrap();
        assert!(found.iter().all(|process| process.pid() != getpid()));
    }

    #[test]
    fn a_process_that_could_not_be_looked_at_does_not_count_as_a_stranger() {
        let judged = |errno| is_in(Err(io::Error::from_raw_os_error(errno)), b"A=1").ok();
        assert_eq!([libc::ENOENT, libc::EACCES, libc::EMFILE].map(judged), [Some(false), Some(false), None]);
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "it stands for a process of the guard before")]
    fn a_look_that_the_guard_before_left_hanging_is_killed() {
        let data_dir = tempfile::tempdir().unwrap();
        let mut look = std::process::Command::new("sleep")
            .arg("10")
            .env(LOOK_MARK, name_of(data_dir.path()))
            .spawn()
            .unwrap();
        // Its environment can be seen only a moment after the exec.
        while look.try_wait().unwrap().is_none() {
            kill_path_probes(data_dir.path());
        }
        assert_eq!(look.wait().unwrap().code(), None, "it has not ended by itself");
    }
}

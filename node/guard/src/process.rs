//! Identifies a process by PID and start time, so that a reused PID is not mistaken for it.

use std::io;
use std::os::fd::AsFd;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use crate::kernel;
use crate::process_stat::ProcessStat;
use crate::retry::until_known;

/// How long to wait for a killed process to exit before reporting the delay, in milliseconds.
const ENDS_WITHIN_MS: i32 = 1000;

/// A PID and the start time of its process.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Process {
    pid: i32,
    /// The start time, in clock ticks since boot.
    started_ticks: u64,
    /// Whether the process has exited but has not been reaped.
    #[serde(skip)]
    pub(crate) zombie: bool,
    /// The parent's PID.
    #[serde(skip)]
    pub(crate) parent: i32,
}

impl Process {
    /// Looks up a process. Returns `None` if it does not exist or is hidden. The guard's own shims and inits are never hidden from
    /// it ([`crate::memory::keep_out_of_core_dumps`]).
    ///
    /// # Errors
    /// If the lookup fails, for example for lack of descriptors or memory. The process may still be running.
    pub(crate) fn read(pid: Pid) -> io::Result<Option<Self>> {
        let Some(stat) = unless_hidden(std::fs::read(format!("/proc/{pid}/stat")))? else { return Ok(None) };

        // The kernel cuts the name of a process after 15 bytes, also in the middle of a character.
        let process = Self::parse(pid, &String::from_utf8_lossy(&stat));
        process.map(Some).ok_or(io::ErrorKind::InvalidData.into())
    }

    /// Looks up a process that is known to exist.
    pub(crate) fn of_child(pid: Pid) -> nix::Result<Self> {
        let found = Self::read(pid).map_err(|error| errno_of(&error))?;
        found.ok_or(Errno::ESRCH)
    }

    fn parse(pid: Pid, stat: &str) -> Option<Self> {
        let stat = ProcessStat::parse(stat)?;
        Some(Self {
            pid: pid.as_raw(),
            started_ticks: stat.started_ticks()?,
            zombie: stat.is_zombie()?,
            parent: stat.parent()?,
        })
    }

    /// Returns all processes that are visible in `/proc`.
    ///
    /// # Errors
    /// If any process cannot be read, because the list would be incomplete.
    pub(crate) fn all() -> io::Result<Vec<Self>> {
        let mut all = Vec::new();
        for entry in std::fs::read_dir("/proc")? {
            let Some(pid) = entry?.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
            all.extend(Self::read(Pid::from_raw(pid))?);
        }
        Ok(all)
    }

    /// Returns the children of a process from the kernel's `children` files, so the cost is independent of the host's process
    /// count. Returns `None` if the kernel does not provide these files.
    ///
    /// # Errors
    /// If the lookup fails, for example for lack of descriptors or memory.
    pub(crate) fn children(parent: Pid) -> io::Result<Option<Vec<Self>>> {
        let threads = unless_hidden(std::fs::read_dir(format!("/proc/{parent}/task")))?;
        let mut children = Vec::new();
        for thread in threads.into_iter().flatten() {
            // A thread may exit during the scan.
            let Some(thread) = unless_hidden(thread)?.map(|thread| thread.path()) else { continue };
            let Some(listed) = unless_hidden(std::fs::read_to_string(thread.join("children")))? else {
                if thread.exists() {
                    return Ok(None);
                }
                continue;
            };
            for pid in listed.split_ascii_whitespace().filter_map(|pid| pid.parse().ok()) {
                // The PID may have been reused, so check the parent.
                let child = Self::read(Pid::from_raw(pid))?;
                children.extend(child.filter(|child| child.parent == parent.as_raw()));
            }
        }
        Ok(Some(children))
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_raw(self.pid)
    }

    /// Kills exactly this process and waits, without a timeout, until it has exited. Returns false if it had already exited.
    pub(crate) fn kill_and_wait(&self) -> bool {
        until_known(&format!("whether process {} has exited", self.pid), || self.try_to_end())
    }

    fn try_to_end(&self) -> io::Result<bool> {
        // This check works even when no descriptor is available.
        if kill(self.pid(), None) == Err(Errno::ESRCH) {
            return Ok(false);
        }
        // Open the pidfd before checking the start time: a pidfd always refers to the same process, so the check stays valid.
        let pidfd = kernel::pidfd_open(self.pid());
        let is_it = |now: Self| now.started_ticks == self.started_ticks && !now.zombie;
        if !Self::read(self.pid())?.is_some_and(is_it) {
            return Ok(false);
        }
        let pidfd = pidfd?;
        match kernel::pidfd_signal(pidfd.as_fd(), Signal::SIGKILL) {
            // The process may have just exited.
            Ok(()) | Err(Errno::ESRCH) => {}
            Err(errno) => return Err(errno.into()),
        }
        if kernel::wait_readable(pidfd.as_fd(), ENDS_WITHIN_MS)? {
            return Ok(true);
        }
        Err(io::Error::other("it was killed but has not exited; it may be blocked on disk I/O"))
    }
}

/// Maps a failed read of `/proc` to `None` if the process has exited or access is denied.
fn unless_hidden<T>(read: io::Result<T>) -> io::Result<Option<T>> {
    match read {
        Err(error) if is_gone(&error) || error.kind() == io::ErrorKind::PermissionDenied => Ok(None),
        read => read.map(Some),
    }
}

/// Returns the errno of an error, or `EIO` if it has none.
pub(crate) fn errno_of(error: &io::Error) -> Errno {
    error.raw_os_error().map_or(Errno::EIO, Errno::from_raw)
}

/// Whether an error on a file under `/proc/PID` means that the process no longer exists.
pub(crate) fn is_gone(error: &io::Error) -> bool {
    // ENOENT comes from `open`, and ESRCH from reading a file that was already open.
    matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESRCH))
}

impl PartialEq for Process {
    fn eq(&self, other: &Self) -> bool {
        (self.pid, self.started_ticks) == (other.pid, other.started_ticks)
    }
}

impl Eq for Process {}

#[cfg(test)]
mod tests {
    use nix::sys::resource::{Resource, setrlimit};
    use nix::sys::wait::{WaitStatus, waitpid};

    use super::*;
    use crate::fixture::{apart, idle};

    /// Asserts that `look` returns true in a process that cannot open any descriptor.
    fn without_descriptors(look: impl FnOnce() -> bool) {
        apart(|| {
            setrlimit(Resource::RLIMIT_NOFILE, 0, 0).unwrap();
            assert!(look());
        });
    }

    #[test]
    fn descriptor_exhaustion_is_not_mistaken_for_an_exit() {
        let me = Process::read(nix::unistd::getpid()).expect("it can be read").expect("it runs");
        without_descriptors(|| me.try_to_end().is_err());
        without_descriptors(|| Process::read(me.pid()).is_err() && Process::all().is_err());
        without_descriptors(|| !crate::stray::kill_descendants(&[]));
    }

    #[test]
    fn a_name_that_is_not_utf_8_does_not_hide_a_process() {
        apart(|| {
            nix::sys::prctl::set_name(c"cut \xc3").unwrap();
            assert!(Process::read(nix::unistd::getpid()).unwrap().is_some());
        });
    }

    #[test]
    fn exit_is_detected_without_free_descriptors() {
        let pid = idle(0);
        let ended = Process::read(pid).expect("it can be read").expect("it runs");
        nix::sys::signal::kill(pid, Signal::SIGKILL).unwrap();
        waitpid(pid, None).expect("it ends");
        without_descriptors(|| matches!(ended.try_to_end(), Ok(false)));
        assert_eq!(Process::read(ended.pid()).unwrap(), None);
        assert_eq!(Process::children(ended.pid()).unwrap(), Some(Vec::new()));
    }

    #[test]
    fn running_process_is_killed_and_awaited() {
        let pid = idle(0);
        let process = Process::read(pid).expect("it can be read").expect("it runs");
        assert!(process.kill_and_wait());
        assert!(!process.kill_and_wait(), "it only waits to be reaped");
        assert_eq!(waitpid(pid, None), Ok(WaitStatus::Signaled(pid, Signal::SIGKILL, false)));
    }

    #[test]
    fn stat_is_parsed_when_the_name_resembles_later_fields() {
        let fields: Vec<_> = (4..=52).map(|number| number.to_string()).collect();
        let stat = format!("7 (a) S 1 (b) Z {}", fields.join(" "));
        let process = Process::parse(Pid::from_raw(7), &stat).unwrap();
        assert_eq!((process.parent, process.started_ticks, process.zombie), (4, 22, true));
    }

    #[test]
    fn process_with_a_reused_pid_is_not_killed() {
        let mut me = Process::read(nix::unistd::getpid()).expect("it can be read").expect("it runs");
        let now = me;
        me.started_ticks -= 1;
        assert!(!me.kill_and_wait() && me != now);
    }
}

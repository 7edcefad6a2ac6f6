//! Handles to processes that another process started. A pidfd stays valid even if the PID is reused.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};

use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::kernel;

/// The timeout of a single `poll`. The process's exit wakes the caller immediately.
const POLL_INTERVAL_MS: i32 = 3_600_000;

/// A process, identified by a pidfd.
#[derive(Debug)]
pub struct Process(OwnedFd);

impl Process {
    /// Opens the process that currently has this PID in the caller's PID namespace.
    ///
    /// # Errors
    /// If there is no such process.
    pub fn open(number: i32) -> io::Result<Self> {
        Ok(Self(kernel::pidfd_open(Pid::from_raw(number))?))
    }

    /// Blocks the calling thread until the process exits.
    ///
    /// # Errors
    /// If `poll` fails.
    pub fn wait_for_exit(&self) -> io::Result<()> {
        while !kernel::wait_readable(self.0.as_fd(), POLL_INTERVAL_MS)? {}
        Ok(())
    }

    /// Opens the PID namespace of its future children, even one that has no process yet.
    ///
    /// # Errors
    /// On kernels before Linux 6.11, or if the process has exited.
    pub fn children_namespace(&self) -> io::Result<OwnedFd> {
        Ok(kernel::pidfd_children_namespace(self.0.as_fd())?)
    }

    /// Duplicates one of its file descriptors.
    ///
    /// # Errors
    /// On kernels before Linux 5.6, if the descriptor is closed, or if the caller may not trace the process.
    pub fn descriptor(&self, number: RawFd) -> io::Result<OwnedFd> {
        Ok(kernel::pidfd_getfd(self.0.as_fd(), number)?)
    }

    /// Sends a signal to the process.
    ///
    /// # Errors
    /// If the process has exited, or permission is denied.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(kernel::pidfd_signal(self.0.as_fd(), signal)?)
    }
}

impl AsRawFd for Process {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{A_MOMENT_MS, ends_within, idle};

    #[test]
    fn a_process_is_waited_for_until_a_signal_has_ended_it() {
        let pid = idle(0);
        let process = Process::open(pid.as_raw()).unwrap();
        assert_eq!(process.as_raw_fd(), process.0.as_raw_fd());
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| process.wait_for_exit().unwrap());
            assert!(!ends_within(pid, A_MOMENT_MS) && !waiting.is_finished());
            process.signal(Signal::SIGTERM).unwrap();
        });
    }
}

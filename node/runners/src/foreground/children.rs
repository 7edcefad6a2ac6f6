//! Monitors this process's descendants, and the requests that it receives in the meantime.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use muster_guard::protocol::ExitHow;
use muster_guard::within::{self, NotifySocket};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;

use super::relay::Relay;
use crate::task_clock::{self, Instant};

/// The signals that this process handles.
const HANDLED_SIGNALS: [Signal; 7] = [
    Signal::SIGTERM,
    Signal::SIGHUP,
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
    Signal::SIGWINCH,
];

/// How long to wait for killed processes to exit.
const KILLED_WITHIN: Duration = Duration::from_secs(5);

/// An event.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum News {
    /// A process has exited; it may be an orphan.
    Ended(Pid, ExitHow),
    /// This process was sent a signal.
    Asked(Signal),
    /// A descendant sent this notification message.
    Notified(String),
    /// The socket given to [`Children::next_or_readable`] is readable.
    Readable,
    /// The deadline has passed.
    Nothing,
}

/// All descendants of this process.
pub(crate) struct Children {
    signals: SignalFd,
    pub notify_socket: NotifySocket,
    pub relay: Relay,
}

impl Children {
    /// Makes this process the subreaper of its orphaned descendants.
    pub fn begin() -> io::Result<Self> {
        nix::sys::prctl::set_child_subreaper(true)?;
        Self::listen()
    }

    fn listen() -> io::Result<Self> {
        let mut mask = SigSet::empty();
        mask.add(Signal::SIGCHLD);
        HANDLED_SIGNALS.into_iter().for_each(|signal| mask.add(signal));
        mask.thread_block()?;
        let signals = SignalFd::with_flags(&mask, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
        Ok(Self { signals, notify_socket: NotifySocket::open()?, relay: Relay::open()? })
    }

    /// Waits for the next event, at most until `until`.
    pub fn next(&self, until: Option<Instant>) -> io::Result<News> {
        self.next_or_readable(until, None)
    }

    /// The same, but also returns when `socket` is readable.
    pub fn next_or_readable(
        &self,
        until: Option<Instant>,
        socket: Option<BorrowedFd<'_>>,
    ) -> io::Result<News> {
        self.next_by(until, socket, || !matches!(look(), Ok(WaitStatus::StillAlive) | Err(Errno::ECHILD)))
    }

    /// The same; `one_has_ended` checks for a child that has yet to be reaped.
    fn next_by(
        &self,
        until: Option<Instant>,
        socket: Option<BorrowedFd<'_>>,
        mut one_has_ended: impl FnMut() -> bool,
    ) -> io::Result<News> {
        loop {
            // A notification sent before an exit must be returned before it, so the socket is read after the check.
            let has_ended = one_has_ended();
            self.relay.copy();
            if let Some(message) = self.notify_socket.receive() {
                return Ok(News::Notified(message));
            }
            if has_ended && let Some((pid, how)) = within::ended_child()? {
                return Ok(News::Ended(pid, how));
            }
            if let Some(info) = self.signals.read_signal()? {
                match i32::try_from(info.ssi_signo).map(Signal::try_from) {
                    Ok(Ok(signal)) if signal != Signal::SIGCHLD => return Ok(News::Asked(signal)),
                    // A child may have exited since the check, and nothing else would report it.
                    _ => continue,
                }
            }
            let left = until.map(|until| (until - task_clock::now()).min(task_clock::SLICE));
            if left.is_some_and(|left| left.is_zero()) {
                return Ok(News::Nothing);
            }
            let ends = [self.signals.as_fd(), self.notify_socket.as_fd(), self.relay.as_fd()];
            let ends = socket.into_iter().chain(ends);
            let mut ends: Vec<_> = ends.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
            match poll(&mut ends, left.map_or(PollTimeout::NONE, timeout)) {
                Ok(_) if socket.is_some() && ends.first().and_then(PollFd::any) == Some(true) => {
                    return Ok(News::Readable);
                }
                Ok(_) | Err(Errno::EINTR) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
    }

    /// Kills all remaining processes. Any that take too long to exit are killed with the task.
    pub fn kill_all(&self) -> io::Result<()> {
        let deadline = task_clock::now() + KILLED_WITHIN;
        if self.are_left() {
            within::kill_all();
        }
        while self.are_left() && self.next(Some(deadline))? != News::Nothing {}
        Ok(())
    }

    /// Whether any descendant remains, including zombies.
    pub fn are_left(&self) -> bool {
        look() != Err(Errno::ECHILD)
    }
}

/// Checks for an exited child without reaping it. nix returns `EINVAL` for a child killed by a real-time signal.
fn look() -> nix::Result<WaitStatus> {
    waitid(Id::All, WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT)
}

/// Rounds up, because a shorter timeout would cause repeated polling.
fn timeout(time: Duration) -> PollTimeout {
    let ms = i32::try_from(time.as_millis()).unwrap_or(i32::MAX - 1);
    PollTimeout::try_from(ms + 1).unwrap_or(PollTimeout::MAX)
}

#[cfg(test)]
mod tests {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    use nix::sys::signal::raise;

    use super::*;

    #[test]
    fn child_that_exits_just_after_a_poll_is_polled_again() {
        let (children, mut looks) = (Children::listen().unwrap(), 0);
        let news = children.next_by(Some(task_clock::now()), None, || {
            looks += 1;
            if looks == 1 {
                raise(Signal::SIGCHLD).unwrap();
            }
            false
        });
        assert_eq!(news.unwrap(), News::Nothing);
        assert!(looks > 1, "its signal was taken, and it would have been waited for in vain");
    }

    #[test]
    fn last_notification_of_a_child_precedes_its_exit() {
        let children = Children::listen().unwrap();
        let notify_socket =
            SocketAddr::from_abstract_name(children.notify_socket.name.trim_start_matches('@')).unwrap();
        let notifies_and_exits =
            || UnixDatagram::unbound().unwrap().send_to_addr(b"READY=1", &notify_socket).is_ok();
        let news = children.next_by(Some(task_clock::now()), None, notifies_and_exits);
        assert_eq!(news.unwrap(), News::Notified("READY=1".to_owned()));
    }
}

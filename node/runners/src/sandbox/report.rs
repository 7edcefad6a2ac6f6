//! Reports to the runner of a unit whether a command was executed. The connection closes at the `exec`; a failure is written to
//! it first. An exit status would be indistinguishable from the program's own.

use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{getsockopt, sockopt};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;

/// How often the listener checks whether the process has exited without connecting.
const EXIT_CHECK_MS: u8 = 100;
const MAX_REPORT_BYTES: u64 = 8192;

/// The end of the process that sets up the sandbox.
pub(super) struct Reporter(UnixStream);

impl Reporter {
    pub fn connect(name: &str) -> io::Result<Self> {
        UnixStream::connect_addr(&SocketAddr::from_abstract_name(name)?).map(Self)
    }

    /// Returns whether it was sent.
    pub fn send(mut self, failure: &str) -> bool {
        self.0.write_all(failure.as_bytes()).is_ok()
    }
}

/// The end of the unit's runner.
pub(crate) struct Listener {
    pub name: String,
    socket: UnixListener,
}

impl Listener {
    pub fn bind() -> io::Result<Self> {
        let random = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
        let name = format!("muster-sandbox-{random:016x}");
        let socket = UnixListener::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
        socket.set_nonblocking(true)?;
        Ok(Self { name, socket })
    }

    /// Waits until the child has executed its program or exited, and returns its failure, if any.
    pub fn failure_of(&self, child: Pid) -> io::Result<Option<String>> {
        loop {
            let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
            let has_exited = waitid(Id::Pid(child), flags) != Ok(WaitStatus::StillAlive);
            match self.socket.accept() {
                Ok((stream, _)) if getsockopt(&stream, sockopt::PeerCredentials)?.pid() == child.as_raw() => {
                    let mut report = Vec::new();
                    stream.take(MAX_REPORT_BYTES).read_to_end(&mut report)?;
                    return Ok((!report.is_empty()).then(|| String::from_utf8_lossy(&report).into_owned()));
                }
                Ok(_) => continue,
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                Err(_) if has_exited => return Ok(Some("it exited before it was executed".to_owned())),
                Err(_) => {}
            }
            let mut ends = [PollFd::new(self.socket.as_fd(), PollFlags::POLLIN)];
            match poll(&mut ends, PollTimeout::from(EXIT_CHECK_MS)) {
                Ok(_) | Err(Errno::EINTR) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
    }
}

//! The agent's side of the control socket.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{getsockopt, sockopt};
use socket2::{Domain, SockAddr, Socket, Type};

use super::{Reply, Request, channel};
use crate::report::Report;
use crate::table::{Table, Version};

/// A connection to a balancer process. Its calls block, and must not overlap. After an error, connect again.
#[derive(Debug)]
pub struct Client(UnixStream);

impl Client {
    /// Connects to the process with this ID. `timeout` limits each read and write.
    ///
    /// # Errors
    /// If nothing listens on the socket, or another process does.
    pub fn connect(name: &str, pid: i32, timeout: Duration) -> io::Result<Self> {
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        socket.connect(&SockAddr::unix(format!("\0{name}"))?)?;
        if getsockopt(&socket, sockopt::PeerCredentials)?.pid() != pid {
            return Err(io::Error::other("another process listens on its control socket"));
        }
        Ok(Self(socket.into()))
    }

    /// Returns whether the process has closed the connection. Does not block.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        poll(&mut [PollFd::new(self.0.as_fd(), PollFlags::empty())], PollTimeout::ZERO) == Ok(1)
    }

    /// Reads the state of the process.
    ///
    /// # Errors
    /// If it does not respond.
    pub fn report(&self) -> io::Result<Report> {
        match self.call(&Request::Report, &[])? {
            (Reply::Report(report), _) => Ok(report),
            _ => Err(unexpected()),
        }
    }

    /// Replaces the table. Once this returns, no connection is made that the new table does not allow.
    ///
    /// # Errors
    /// If the process does not respond, or has a newer table.
    pub fn set_table(&self, version: Version, table: Arc<Table>) -> io::Result<()> {
        self.order(&Request::SetTable { version, table }, &[])
    }

    /// States that the table is current, which renews the validity of its instances.
    ///
    /// # Errors
    /// If the process does not respond, or is of a release that does not know this request.
    pub fn confirm_table(&self) -> io::Result<()> {
        self.order(&Request::ConfirmTable, &[])
    }

    /// Gives `successor` the listening sockets of this process. Both accept connections from the successor's next table until
    /// this process retires. Can be repeated.
    ///
    /// # Errors
    /// If one of them does not respond.
    pub fn share_listeners(&self, successor: &Self) -> io::Result<()> {
        let mut after = None;
        loop {
            match self.call(&Request::ShareListeners { after }, &[])? {
                (Reply::Listeners { last: None }, _) => return Ok(()),
                (Reply::Listeners { last }, sockets) => {
                    successor.order(&Request::AdoptListeners, &sockets)?;
                    after = last;
                }
                _ => return Err(unexpected()),
            }
        }
    }

    /// Makes the process stop listening, and exit after its last connection or after `limit`.
    ///
    /// # Errors
    /// If it does not respond.
    pub fn retire(&self, limit: Duration) -> io::Result<()> {
        self.order(&Request::Retire { within_ms: u32::try_from(limit.as_millis()).unwrap_or(u32::MAX) }, &[])
    }

    fn order(&self, request: &Request, sockets: &[OwnedFd]) -> io::Result<()> {
        match self.call(request, sockets)? {
            (Reply::Done, _) => Ok(()),
            _ => Err(unexpected()),
        }
    }

    fn call(&self, request: &Request, sockets: &[OwnedFd]) -> io::Result<(Reply, Vec<OwnedFd>)> {
        channel::send(&self.0, request, sockets)?;
        match channel::receive(&self.0)? {
            (Reply::Refused(reason), _) => Err(io::Error::other(reason)),
            reply => Ok(reply),
        }
    }
}

fn unexpected() -> io::Error {
    io::Error::other("the reply does not match the request")
}

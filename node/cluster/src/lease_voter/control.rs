//! The protocol between an agent and its voter process, over a Unix socket in the run directory (LEASES.md R28).
//!
//! Frames are those of the guard's protocol. A process outlives an upgrade of its agent, so fields may only be added. It closes the
//! connection at a request that it does not know, and is then replaced.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use muster_core::lease::voter::{AgeReports, CloseRequest, Promise, Refusal};
use muster_guard::protocol::codec::{FrameDecoder, encode_frame};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, UnixAddr, connect, socket};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::voter::{Legacy, Start, Status, Update};

/// The time limit for one read or write. The process has real-time priority and never waits, and Raft's thread may be the caller.
const CALL_TIMEOUT: Duration = Duration::from_millis(200);
const READ_BYTES: usize = 16 * 1024;

/// The properties of a process that only its replacement can change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setup {
    /// Identifies its executable.
    pub label: String,
    /// The addresses of its heartbeat sockets.
    pub addresses: Vec<SocketAddr>,
}

/// A message from the agent.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Request {
    /// The first request to a new process. Returns [`Reply::Done`], or [`Reply::Failed`] if it has answered no datagram.
    Begin {
        start: Box<Start>,
        setup: Setup,
    },
    /// The first request of a later connection. Returns [`Reply::Attached`]. Unread requests of the previous one are discarded.
    Attach,
    /// The only request of a connection on which the process then sends the ID of each session whose guard has sent `Fenced`,
    /// as eight big-endian bytes.
    Subscribe,
    /// Has no reply.
    Update(Update),
    /// Returns [`Reply::Status`], which also confirms all earlier updates.
    Status,
    Ages,
    Promise(CloseRequest),
    /// Returns [`Reply::Stopped`] once the heartbeat sockets are closed. The process then exits.
    Stop,
}

/// A message from the process.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Reply {
    Done,
    Failed(String),
    Attached { status: Status, setup: Setup },
    Status(Status),
    Ages(AgeReports),
    Promise(Result<Promise, Refusal>),
    Stopped(Legacy),
}

/// A blocking connection between an agent and its voter process.
pub struct Connection {
    stream: UnixStream,
    decoder: FrameDecoder,
}

impl Connection {
    /// Connects to the process. Returns `None` if there is none.
    ///
    /// # Errors
    /// If a process may exist, but does not accept connections.
    pub fn open(path: &Path) -> io::Result<Option<Self>> {
        // A blocking connect would wait without limit for a stopped process whose queue is full.
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let fd = socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
        match connect(std::os::fd::AsRawFd::as_raw_fd(&fd), &UnixAddr::new(path)?) {
            Ok(()) => Self::new(fd.into()).map(Some),
            Err(nix::Error::ENOENT | nix::Error::ECONNREFUSED) => Ok(None),
            Err(errno) => Err(errno.into()),
        }
    }

    pub(super) fn new(stream: UnixStream) -> io::Result<Self> {
        stream.set_nonblocking(false)?;
        let connection = Self { stream, decoder: FrameDecoder::new() };
        connection.set_timeout(CALL_TIMEOUT)?;
        Ok(connection)
    }

    pub(super) fn set_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.stream.set_read_timeout(Some(timeout))?;
        self.stream.set_write_timeout(Some(timeout))
    }

    /// Turns the connection into a non-blocking stream of the sessions whose guard has sent `Fenced`. It ends with the process.
    ///
    /// # Errors
    /// If the process has exited.
    pub fn subscribe(mut self) -> io::Result<UnixStream> {
        self.send(&Request::Subscribe)?;
        self.into_stream()
    }

    /// Stops the process, whichever voter it is. It answers no datagram after this has returned.
    ///
    /// # Errors
    /// If it does not confirm that.
    pub fn stop(mut self) -> io::Result<()> {
        self.call(&Request::Attach)?;
        self.call(&Request::Stop).map(drop)
    }

    pub(super) fn into_stream(self) -> io::Result<UnixStream> {
        self.stream.set_nonblocking(true)?;
        Ok(self.stream)
    }

    pub(super) fn stream(&self) -> &UnixStream {
        &self.stream
    }

    pub(super) fn call(&mut self, request: &Request) -> io::Result<Reply> {
        self.send(request)?;
        self.receive()
    }

    pub(super) fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        self.stream.write_all(&encode_frame(message).map_err(io::Error::other)?)
    }

    pub(super) fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        loop {
            if let Some(message) = self.buffered()? {
                return Ok(message);
            }
            self.fill()?;
        }
    }

    /// Returns the next message that has been read completely.
    pub(super) fn buffered<T: DeserializeOwned>(&mut self) -> io::Result<Option<T>> {
        self.decoder.next().map_err(io::Error::other)
    }

    /// Reads once.
    pub(super) fn fill(&mut self) -> io::Result<()> {
        let mut bytes = [0; READ_BYTES];
        match self.stream.read(&mut bytes) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => self.decoder.push(&bytes[..count]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

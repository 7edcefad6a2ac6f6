//! The socket on which the runner of a `unit` or `ocf` task accepts reload requests and reports their results.
//!
//! ```text
//!   agent ── one byte ──▶ runner
//!         ◀── JSON: Result<(), String>, then end of file ── runner
//! ```
//!
//! The socket is abstract, so it disappears with the task. Any local process can bind or connect to such a name, so both sides
//! check the peer's credentials.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::time::Duration;

use muster_guard::protocol::EnvText;
use nix::sys::socket::{getsockopt, sockopt};
use nix::unistd::geteuid;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use muster_base::task::StartOrder;

use crate::socket_name::{self, Socket};

/// The environment variable that tells the runner the socket's name.
pub const VARIABLE: &str = "MUSTER_RELOAD_SOCKET";
const REQUEST: u8 = b'r';
/// How long the runner waits for a connected agent to send its request or to take the reply.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// A reply holds a program's path and a few lines of its output.
const MAX_REPLY_BYTES: u64 = 64 * 1024;

/// The entry for the environment of a task's runner.
pub fn variable(order: &StartOrder) -> (String, EnvText) {
    (VARIABLE.to_owned(), Socket::Reload.for_start(order).into())
}

/// Whether a runner accepts requests from this user: the same users that may send it `SIGHUP`.
fn may_reload(user: u32, runner_user: u32) -> bool {
    user == 0 || user == runner_user
}

/// The agent's connection to a runner.
#[derive(Debug)]
pub struct Client(tokio::net::UnixStream);

impl Client {
    /// Connects to the runner with this process ID. Returns `None` if that process does not listen, or would
    /// refuse this user.
    ///
    /// # Errors
    /// If the connection fails for another reason.
    pub async fn connect(socket: &str, runner: i32) -> io::Result<Option<Self>> {
        match socket_name::connect(socket).await {
            Ok(stream) => {
                let peer = stream.peer_cred()?;
                let is_usable = peer.pid() == Some(runner) && may_reload(geteuid().as_raw(), peer.uid());
                Ok(is_usable.then_some(Self(stream)))
            }
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Requests a reload and waits for its result.
    ///
    /// # Errors
    /// The reason why the reload failed.
    pub async fn reload(mut self) -> Result<(), String> {
        let mut reply = Vec::new();
        let exchange = async {
            self.0.write_u8(REQUEST).await?;
            (&mut self.0).take(MAX_REPLY_BYTES).read_to_end(&mut reply).await
        };
        let result = exchange.await.ok().and_then(|_| serde_json::from_slice(&reply).ok());
        result.unwrap_or_else(|| Err("the task stopped before the reload finished".to_owned()))
    }
}

/// The runner's end.
#[derive(Debug)]
pub struct Listener(UnixListener);

impl Listener {
    /// Listens on the socket with this name.
    ///
    /// # Errors
    /// If the name is in use or too long.
    pub fn bind(name: &str) -> io::Result<Self> {
        let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(name)?)?;
        listener.set_nonblocking(true)?;
        Ok(Self(listener))
    }

    /// Accepts one waiting connection. Returns `None` unless it carries a request from a permitted user.
    #[must_use]
    pub fn accept(&self) -> Option<Request> {
        let (mut stream, _) = self.0.accept().ok()?;
        let user = getsockopt(&stream, sockopt::PeerCredentials).ok()?.uid();
        if !may_reload(user, geteuid().as_raw()) {
            return None;
        }
        stream.set_read_timeout(Some(PEER_TIMEOUT)).ok()?;
        stream.set_write_timeout(Some(PEER_TIMEOUT)).ok()?;
        let mut request = [0];
        stream.read_exact(&mut request).ok()?;
        (request == [REQUEST]).then_some(Request(stream))
    }
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// A reload whose result the agent waits for.
#[derive(Debug)]
pub struct Request(UnixStream);

impl Request {
    /// Sends the result.
    pub fn reply(mut self, result: &Result<(), String>) {
        // The agent may have stopped waiting.
        let _gone = self.0.write_all(&serde_json::to_vec(result).unwrap_or_default());
    }
}

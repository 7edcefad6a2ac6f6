//! Exec sessions: commands that operators run alongside tasks on this host. Their input and output go directly to this
//! agent through pipes or a terminal, bypassing the guard and the task's init ([`Call::Run`]).

pub mod terminal;

use std::io::{self, IoSlice};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use muster_guard::protocol::codec::{FrameDecoder, encode_frame};
use muster_guard::protocol::{Call, Request, RunOrder, RunOutcome, TaskCall};
use muster_runners::container::session;
use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::net::{UnixListener, UnixStream};

use super::TaskId;
use super::calls::{CallError, ORDER_TIME};
use super::under_guard::START_TIME;
use crate::guard_link::GuardLink;
use terminal::{Screen, Terminal};

const READ_BYTES: usize = 4096;

/// A running command. Dropping it kills the command and all processes that it started.
#[derive(Debug)]
pub struct ExecSession {
    /// Its standard input.
    pub stdin: pipe::Sender,
    /// Its standard output.
    pub stdout: pipe::Receiver,
    /// Its standard error. Unused with a terminal.
    pub stderr: pipe::Receiver,
    /// The terminal that it runs in.
    pub screen: Option<Screen>,
    /// The connection to the process that supervises it.
    pub watcher: Watcher,
}

/// The process that supervises a command. It closes the connection after sending the outcome.
#[derive(Debug)]
pub struct Watcher {
    socket: UnixStream,
    decoder: FrameDecoder,
    /// An outcome that arrived during the start.
    early: Option<RunOutcome>,
    /// For a command in a container: the connection whose end makes [`session`] kill the command.
    container: Option<UnixStream>,
}

impl ExecSession {
    /// Asks the guard to run a command in a task's namespaces, with the task's user and environment. Without a terminal, it uses
    /// pipes. `run_dir` holds the socket through which the watcher connects to this agent.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn start(
        guard: &GuardLink,
        run_dir: &Path,
        id: TaskId,
        argv: Vec<String>,
        terminal: Option<Terminal>,
    ) -> Result<Self, CallError> {
        let term = terminal.as_ref().map(|terminal| terminal.name.clone());
        let order = encode_frame(&RunOrder { argv, term });
        let order = order.map_err(|error| CallError::System(error.to_string()))?;
        let door = OneShotSocket::open(run_dir)?;
        let TaskId { slot, task } = id;
        let call = Call::Run { socket: door.path.display().to_string() };
        guard.order(Request::Call(TaskCall { slot, task, call }), ORDER_TIME).await?;
        let no_answer = |_| CallError::System("the task's init process does not respond".to_owned());
        let (socket, _) =
            tokio::time::timeout(ORDER_TIME, door.listener.accept()).await.map_err(no_answer)??;
        drop(door);
        let watcher = Watcher::new(socket);
        let mut beside = match terminal {
            None => Self::with_pipes(watcher)?,
            Some(terminal) => Self::in_terminal(watcher, &terminal).await?,
        };
        beside.watcher.socket.write_all(&order).await?;
        Ok(beside)
    }

    /// Like [`Self::start`], but inside the task's container. [`session`] describes the protocol.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn start_in_container(
        guard: &GuardLink,
        run_dir: &Path,
        id: TaskId,
        argv: Vec<String>,
        terminal: Option<Terminal>,
    ) -> Result<Self, CallError> {
        let door = OneShotSocket::open(run_dir)?;
        let program = guard.program().display().to_string();
        let socket = door.path.display().to_string();
        let runner = [program, session::SUBCOMMAND.to_owned(), socket, "--".to_owned()];
        let mut started =
            Self::start(guard, run_dir, id, runner.into_iter().chain(argv).collect(), terminal).await?;
        let watcher = &mut started.watcher;
        tokio::select! {
            accepted = tokio::time::timeout(START_TIME, door.listener.accept()) => {
                let late = |_| CallError::System("the program that enters the container did not start".to_owned());
                let (connection, _) = accepted.map_err(late)??;
                send(&connection, &[watcher.socket.as_raw_fd()])?;
                watcher.container = Some(connection);
            }
            outcome = watcher.outcome() => watcher.early = Some(outcome?),
        }
        Ok(started)
    }

    fn with_pipes(watcher: Watcher) -> io::Result<Self> {
        let (stdin, its_stdin) = pipe::pipe()?;
        let (its_stdout, stdout) = pipe::pipe()?;
        let (its_stderr, stderr) = pipe::pipe()?;
        send(
            &watcher.socket,
            &[its_stdin.into_blocking_fd()?, its_stdout.into_blocking_fd()?, its_stderr.into_blocking_fd()?],
        )?;
        Ok(Self { stdin, stdout, stderr, screen: None, watcher })
    }

    async fn in_terminal(mut watcher: Watcher, terminal: &Terminal) -> Result<Self, CallError> {
        let (screen, theirs) = Screen::open(terminal.size)?;
        let (stdin, stdout) = screen.streams()?;
        send(&watcher.socket, &[theirs])?;
        let known = tokio::time::timeout(ORDER_TIME, watcher.socket.read_u8()).await;
        if !matches!(known, Ok(Ok(_))) {
            return Err(CallError::NotRunning);
        }
        let (_, stderr) = pipe::pipe()?;
        Ok(Self { stdin, stdout, stderr, screen: Some(screen), watcher })
    }

    /// Waits for a command that takes no input to exit. Also returns its last line of standard error, or else of standard output.
    ///
    /// # Errors
    /// See [`Watcher::outcome`].
    pub async fn finish(self) -> Result<(RunOutcome, Option<String>), CallError> {
        let Self { stdin, stdout, stderr, mut watcher, .. } = self;
        drop(stdin);
        let (last_stdout, last_stderr) = futures::future::join(last_line(stdout), last_line(stderr)).await;
        Ok((watcher.outcome().await?, last_stderr.or(last_stdout)))
    }
}

async fn last_line(mut from: pipe::Receiver) -> Option<String> {
    let mut kept = Vec::new();
    let mut chunk = [0; READ_BYTES];
    while let Ok(count @ 1..) = from.read(&mut chunk).await {
        kept.extend_from_slice(chunk.get(..count).unwrap_or_default());
        let too_many = kept.len().saturating_sub(READ_BYTES);
        kept.drain(..too_many);
    }
    let text = String::from_utf8_lossy(&kept);
    text.lines().map(str::trim).rfind(|line| !line.is_empty()).map(str::to_owned)
}

/// Sends descriptors with one byte. The buffer of a new socket is empty, so this does not block.
fn send(socket: &UnixStream, descriptors: &[impl AsRawFd]) -> io::Result<()> {
    let fds: Vec<_> = descriptors.iter().map(AsRawFd::as_raw_fd).collect();
    let control = [ControlMessage::ScmRights(&fds)];
    let byte = [IoSlice::new(&[0])];
    sendmsg::<()>(socket.as_raw_fd(), &byte, &control, MsgFlags::MSG_NOSIGNAL, None)?;
    Ok(())
}

impl Watcher {
    fn new(socket: UnixStream) -> Self {
        Self { socket, decoder: FrameDecoder::new(), early: None, container: None }
    }

    /// Waits for the command to exit. It is safe to cancel.
    ///
    /// # Errors
    /// [`CallError::NotRunning`] if the command was terminated together with its task.
    pub async fn outcome(&mut self) -> Result<RunOutcome, CallError> {
        if let Some(outcome) = self.early.take() {
            return Ok(outcome);
        }
        let mut bytes = [0; READ_BYTES];
        loop {
            match self.decoder.next() {
                Ok(Some(outcome)) => return Ok(outcome),
                Ok(None) => {}
                Err(error) => return Err(CallError::System(error.to_string())),
            }
            match self.socket.read(&mut bytes).await {
                Ok(0) | Err(_) => return Err(CallError::NotRunning),
                Ok(count) => self.decoder.push(bytes.get(..count).unwrap_or_default()),
            }
        }
    }
}

/// A socket for one connection from a process under the guard.
pub(super) struct OneShotSocket {
    pub path: PathBuf,
    pub listener: UnixListener,
}

impl OneShotSocket {
    pub fn open(run_dir: &Path) -> io::Result<Self> {
        let number = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
        let path = run_dir.join(format!("exec-{number:016x}"));
        let door = Self { listener: UnixListener::bind(&path)?, path };
        // The guard runs as this agent's user, or as root.
        std::fs::set_permissions(&door.path, std::fs::Permissions::from_mode(0o600))?;
        Ok(door)
    }
}

impl Drop for OneShotSocket {
    fn drop(&mut self) {
        // The peer has either connected already or never will.
        let _absent = std::fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn last_line_of_command_output_is_kept() {
        let long = "x".repeat(3 * READ_BYTES) + "\nc";
        for (output, last) in
            [("", None), ("\n \n", None), ("a\n b \n\n", Some("b")), (long.as_str(), Some("c"))]
        {
            let (mut its, stdout) = pipe::pipe().unwrap();
            let writing = async {
                its.write_all(output.as_bytes()).await.unwrap();
                drop(its);
            };
            let (kept, ()) = tokio::join!(last_line(stdout), writing);
            assert_eq!(kept.as_deref(), last);
        }
    }
}

//! Runs an operator's command in a task's container (`musterctl service exec`).
//!
//! The guard starts this program in the task's namespaces. It has the engine start the command, so that the container's user,
//! limits and security profile apply, and relays the input and output. The command is in the container's PID namespace, and is
//! therefore killed with the task.
//!
//! When the agent disconnects, the guard's watcher would kill this program, but not the command, which is not its descendant.
//! The agent therefore passes its end of the watcher's socket to this program over a second connection. The watcher then waits,
//! while this program sees the second connection close and kills the command. This also works if the agent crashes.

pub(super) mod output;
mod terminal;

use std::io::{self, IoSliceMut, Write};
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use hyper::Method;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::socket::{MsgFlags, recvmsg};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt, WriteHalf};

use super::inside::{create, inspect, kill};
use super::namespace::reveal_host;
use super::order::Order;
use super::{HoldError, failed, in_runtime, launcher, runtime};
use crate::engine::{Duplex, Engine, EngineError, EngineRequest, Kind};
use crate::task_clock;
use output::Output;
use terminal::RawMode;

/// The subcommand of `muster` that calls [`run`].
pub const SUBCOMMAND: &str = "exec-in-container";
/// The variable that identifies the processes of a command.
const MARKER: &str = "MUSTER_EXEC_SESSION";
/// Engines cannot disable detaching. Their default sequence would intercept Ctrl-P, which shells and editors use.
const DETACH_KEYS: &str = "ctrl-^,ctrl-_,ctrl-^,ctrl-^,ctrl-_,ctrl-_,ctrl-^,ctrl-_";
/// The exit status for a failure of the engine or of this program, as for `docker run`.
const FAILED: i32 = 125;
/// The time limit for the engine to start the command, and to report its exit status.
const ENGINE_TIME: Duration = Duration::from_secs(30);
/// The time that the engine has to name the command's process before the processes are identified without it.
const INSPECT_TIME: Duration = Duration::from_secs(2);
/// The interval at which the command is killed again while its output has not ended.
const KILL_INTERVAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs the command to its end and returns its exit status. Failures are reported on stderr. Must be called before this
/// process starts any thread.
#[must_use]
pub fn run(socket: &Path, command: &[String]) -> i32 {
    prepare_and_run(socket, command).unwrap_or_else(|error| {
        match error {
            HoldError::Engine(EngineError::Refused { status: 404 | 409, .. }) => complain(
                "the task's container is not running; try again once it has started, or use --on-host",
            ),
            error => complain(&format!("cannot run the command in the container: {error}")),
        }
        FAILED
    })
}

fn complain(message: &str) {
    // The client may have disconnected.
    writeln!(io::stderr(), "muster: {message}").ok();
}

fn prepare_and_run(socket: &Path, command: &[String]) -> Result<i32, HoldError> {
    // Signals for the whole task reach the command directly, and a closed terminal must not prevent the clean-up.
    let mut blocked = SigSet::all();
    blocked.remove(Signal::SIGWINCH);
    blocked.thread_block().map_err(failed("block signals"))?;
    // The agent forwards input once it has the connection.
    let raw_mode = RawMode::enter().map_err(failed("configure the terminal"))?;
    let agent = connect(socket).map_err(failed("connect to the agent"))?;
    let order = Order::of_environment().map_err(failed("read the container's identity"))?;
    reveal_host().map_err(failed("find the task's namespace"))?;
    in_runtime(async {
        let mut agent = tokio::net::UnixStream::from_std(agent).map_err(failed("connect to the agent"))?;
        let session = tokio::select! {
            session = Session::create(&order, command, raw_mode.is_some()) => session?,
            _ = agent.read_u8() => return Ok(FAILED),
        };
        let ended = session.run(agent).await?;
        drop(raw_mode);
        ended.message.iter().for_each(|message| complain(message));
        Ok(ended.status)
    })
}

/// Receives the agent's end of the watcher's socket, which stays open until this process exits.
fn connect(socket: &Path) -> io::Result<UnixStream> {
    let agent = UnixStream::connect(socket)?;
    let mut byte = [0];
    let mut control = nix::cmsg_space!([RawFd; 1]);
    let mut buffers = [IoSliceMut::new(&mut byte)];
    recvmsg::<()>(agent.as_raw_fd(), &mut buffers, Some(&mut control), MsgFlags::MSG_CMSG_CLOEXEC)?;
    agent.set_nonblocking(true)?;
    Ok(agent)
}

/// The result of a session.
struct Ended {
    status: i32,
    /// The reason why the command was not executed or was cut short.
    message: Option<String>,
}

/// A command that the engine has accepted.
struct Session<'a> {
    order: &'a Order,
    engine: Engine,
    id: String,
    program: String,
    /// The entry of [`MARKER`] in the command's environment.
    marker: String,
    has_terminal: bool,
}

impl<'a> Session<'a> {
    async fn create(order: &'a Order, command: &[String], has_terminal: bool) -> Result<Self, HoldError> {
        let engine = Engine::find(order.engine.into()).await?;
        let token = getrandom::u64().map_err(|error| io::Error::other(error.to_string()));
        let marker = format!("{MARKER}={:016x}", token.map_err(failed("generate an ID"))?);

        let mut env = vec![marker.clone()];
        if has_terminal && let Ok(name) = std::env::var("TERM") {
            env.push(format!("TERM={name}"));
        }
        if engine.kind == Kind::Docker {
            // A name without a value removes the variable.
            env.push(runtime::VARIABLE.to_owned());
        }

        let mut description = json!({
            "Cmd": launcher::command(order, command), "Env": env, "Tty": has_terminal, "DetachKeys": DETACH_KEYS,
            "AttachStdin": true, "AttachStdout": true, "AttachStderr": true,
        });
        if let Some((rows, columns)) = terminal::size() {
            description["ConsoleSize"] = json!([rows, columns]);
        }

        let id = create(&engine, &order.name, &description).await?;
        Ok(Self {
            order,
            engine,
            id,
            program: command.first().cloned().unwrap_or_default(),
            marker,
            has_terminal,
        })
    }

    async fn run(&self, mut agent: tokio::net::UnixStream) -> Result<Ended, HoldError> {
        let resizing = terminal::follow_size(self.engine, &self.id).map_err(failed("handle signals"))?;
        let (from_engine, to_engine) = tokio::io::split(self.start().await?);
        let mut output = Output::new(from_engine, self.has_terminal);
        let ended = tokio::select! {
            ended = self.relay_output(&mut output) => ended,
            _ = agent.read_u8() => Ok(None),
            never = relay_input(to_engine) => match never {},
            never = resizing => match never {},
        };
        self.kill().await?;
        // The engine may still be starting the command. It closes the connection once the command has exited.
        let killing = async {
            while !output.discard_for(KILL_INTERVAL).await {
                self.kill().await?;
            }
            Ok::<(), HoldError>(())
        };
        task_clock::timeout(ENGINE_TIME, killing).await.unwrap_or(Ok(()))?;
        Ok(ended?.unwrap_or(Ended { status: FAILED, message: None }))
    }

    async fn start(&self) -> Result<Duplex, EngineError> {
        let mut options = json!({ "Detach": false, "Tty": self.has_terminal });
        if let Some((rows, columns)) = terminal::size() {
            // Podman's equivalent of `ConsoleSize`.
            options["h"] = json!(rows);
            options["w"] = json!(columns);
        }
        let request = EngineRequest {
            step: "starting a command",
            method: Method::POST,
            path: &format!("/exec/{}/start", self.id),
            body: Some(&options),
            limit: ENGINE_TIME,
        };
        self.engine.upgrade(request).await
    }

    /// Returns `None` if the client no longer reads.
    async fn relay_output(&self, output: &mut Output) -> Result<Option<Ended>, HoldError> {
        if let Some(error) = output.runtime_error().await
            && let Some(status) = self.status().await?
            && status >= FAILED
        {
            let (status, message) = output::explain(&error, &self.program);
            return Ok(Some(Ended { status, message: Some(message) }));
        }
        if output.relay().await.is_err() {
            return Ok(None);
        }
        let lost = || format!("{} closed the connection, so the command was killed", self.engine.kind.name());
        let status = self.status().await?;
        Ok(Some(Ended { status: status.unwrap_or(FAILED), message: status.is_none().then(lost) }))
    }

    /// The exit status, which an engine may record shortly after the end of the output. `None`: the command still runs.
    async fn status(&self) -> Result<Option<i32>, EngineError> {
        let polling = async {
            loop {
                let known = inspect(&self.engine, &self.id).await?;
                if let Some(status) = known["ExitCode"].as_i64()
                    && known["Running"] == false
                {
                    return Ok(Some(u8::try_from(status).map_or(FAILED, i32::from)));
                }
                task_clock::sleep(POLL_INTERVAL).await;
            }
        };
        task_clock::timeout(ENGINE_TIME, polling).await.unwrap_or(Ok(None))
    }

    async fn kill(&self) -> Result<(), HoldError> {
        let known = task_clock::timeout(INSPECT_TIME, inspect(&self.engine, &self.id)).await;
        let known = known.ok().and_then(Result::ok).unwrap_or(Value::Null);
        kill(&self.engine, self.order, &known, Some(&self.marker)).await
    }
}

/// One of this process's standard streams, for use in the runtime.
fn standard_stream(stream: impl AsFd) -> io::Result<tokio::fs::File> {
    Ok(std::fs::File::from(stream.as_fd().try_clone_to_owned()?).into())
}

/// Never returns: the command may outlive its input.
async fn relay_input(mut to_engine: WriteHalf<Duplex>) -> std::convert::Infallible {
    if let Ok(mut stdin) = standard_stream(io::stdin()) {
        // The command need not read all of it.
        tokio::io::copy(&mut stdin, &mut to_engine).await.ok();
    }
    to_engine.shutdown().await.ok();
    std::future::pending().await
}

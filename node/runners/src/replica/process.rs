//! Child processes of the runner: the database server, and programs whose output is needed.

use std::ffi::OsStr;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::{Child, Command};

use super::backend::Error;
use super::{CONFIG_VARIABLE, PASSWORD_VARIABLE, SUPERUSER_PASSWORD_VARIABLE};
use crate::task_clock;

/// The end of each output stream that is kept.
const MAX_OUTPUT_BYTES: usize = 64 * 1024;
/// The lines of a failed program's error output that are quoted.
const QUOTED_LINES: usize = 3;

/// A command with the task's environment, except the runner's own variables.
#[expect(clippy::disallowed_methods, reason = "the runner is a task: the guard kills its children with it")]
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for name in [CONFIG_VARIABLE, PASSWORD_VARIABLE, SUPERUSER_PASSWORD_VARIABLE] {
        command.env_remove(name);
    }
    command.stdin(Stdio::null());
    command
}

fn name_of(command: &Command) -> String {
    command.as_std().get_program().to_string_lossy().into_owned()
}

pub(super) fn pid_of(child: &Child) -> Option<Pid> {
    child.id().and_then(|id| i32::try_from(id).ok()).map(Pid::from_raw)
}

/// A program in its own process group, which is killed unless the program has been waited for.
pub struct Job(pub Child);

impl Job {
    /// Starts a program with its output and error output in pipes.
    ///
    /// # Errors
    /// If it cannot be executed.
    pub fn spawn(command: &mut Command) -> Result<Self, Error> {
        let child = command.process_group(0).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        child.map(Self).map_err(|error| Error::Failed(format!("cannot run {}: {error}", name_of(command))))
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        if let Some(pid) = pid_of(&self.0) {
            let _already_gone = killpg(pid, Signal::SIGKILL);
        }
    }
}

/// The result of a program.
#[derive(Debug)]
pub struct Output {
    /// Its exit status.
    pub status: ExitStatus,
    /// The end of its output.
    pub stdout: String,
    /// The end of its error output.
    pub stderr: String,
}

impl Output {
    /// Returns the output of a program that succeeded. `name` names it in the error.
    ///
    /// # Errors
    /// [`Error::Failed`] with the last lines of the error output.
    pub fn success(self, name: &str) -> Result<String, Error> {
        if self.status.success() {
            return Ok(self.stdout);
        }
        let lines: Vec<&str> = self.stderr.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        let quoted = lines[lines.len().saturating_sub(QUOTED_LINES)..].join("; ");
        Err(Error::Failed(format!("{name} failed ({}): {quoted}", self.status)))
    }
}

async fn tail(stream: Option<impl AsyncRead + Unpin>) -> String {
    let (mut kept, Some(mut stream)) = (Vec::new(), stream) else { return String::new() };
    while stream.read_buf(&mut kept).await.is_ok_and(|count| count > 0) {
        kept.drain(..kept.len().saturating_sub(MAX_OUTPUT_BYTES));
    }
    String::from_utf8_lossy(&kept).into_owned()
}

/// Runs a program to its end. It is killed after `limit`, or when the future is dropped.
///
/// # Errors
/// [`Error::Failed`] if it cannot be executed or exceeds the limit.
pub async fn run(command: &mut Command, limit: Duration) -> Result<Output, Error> {
    let mut job = Job::spawn(command)?;
    let streams = async { tokio::join!(tail(job.0.stdout.take()), tail(job.0.stderr.take())) };
    let timed_out =
        || Error::Failed(format!("{} did not finish within {} s", name_of(command), limit.as_secs()));
    let (stdout, stderr) = task_clock::timeout(limit, streams).await.map_err(|_| timed_out())?;
    let status = task_clock::timeout(limit, job.0.wait()).await.map_err(|_| timed_out())?;
    let status =
        status.map_err(|error| Error::Failed(format!("cannot wait for {}: {error}", name_of(command))))?;
    Ok(Output { status, stdout, stderr })
}

/// The database server.
#[derive(Debug, Default)]
pub struct Server {
    child: Option<Child>,
}

impl Server {
    /// Starts the server. Returns its error output, if the command has a pipe for it.
    ///
    /// # Errors
    /// [`Error::Fatal`] if it cannot be executed.
    pub fn spawn(&mut self, command: &mut Command) -> Result<Option<tokio::process::ChildStderr>, Error> {
        let child = command
            .spawn()
            .map_err(|error| Error::Fatal(format!("cannot run {}: {error}", name_of(command))))?;
        Ok(self.child.insert(child).stderr.take())
    }

    /// Whether it was started and has not been stopped with [`Self::stop`].
    #[must_use]
    pub fn is_started(&self) -> bool {
        self.child.is_some()
    }

    /// Checks that it has not exited by itself.
    ///
    /// # Errors
    /// [`Error::Fatal`] if it has.
    pub fn check(&mut self) -> Result<(), Error> {
        match self.child.as_mut().map(Child::try_wait) {
            Some(Ok(Some(status))) => Err(exited(status)),
            Some(Ok(None) | Err(_)) | None => Ok(()),
        }
    }

    /// Waits until it exits by itself. Can be cancelled.
    pub async fn exited(&mut self) -> Error {
        let Some(child) = &mut self.child else { return std::future::pending().await };
        child
            .wait()
            .await
            .map_or_else(|error| Error::Fatal(format!("cannot wait for the server: {error}")), exited)
    }

    /// Its process ID, if it is running.
    #[must_use]
    pub fn pid(&self) -> Option<Pid> {
        self.child.as_ref().and_then(pid_of)
    }

    /// Sends it a signal, if it is running.
    pub fn signal(&self, signal: Signal) {
        if let Some(pid) = self.pid() {
            let _already_gone = kill(pid, signal);
        }
    }

    /// Sends it a signal, and waits until it has exited. Returns false if it has not within `limit`.
    pub async fn stop(&mut self, signal: Signal, limit: Duration) -> bool {
        self.signal(signal);
        if let Some(child) = &mut self.child
            && task_clock::timeout(limit, child.wait()).await.is_err()
        {
            return false;
        }
        self.child = None;
        true
    }
}

fn exited(status: ExitStatus) -> Error {
    Error::Fatal(format!("the server has exited ({status})"))
}

//! Child processes of the runner: the database server, and programs whose output is needed.

use std::ffi::OsStr;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use muster_base::subprocess::{Keep, Leftovers, Process, pid_of};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::process::{Child, Command};

use super::backend::Error;
use super::{CONFIG_VARIABLE, PASSWORD_VARIABLE, SUPERUSER_PASSWORD_VARIABLE, TLS_AUTHORITY_VARIABLE};
use crate::backup::ORDER_VARIABLE;
use crate::task_clock;

/// The end of each output stream that is kept.
const MAX_OUTPUT_BYTES: usize = 64 * 1024;
/// The lines of a failed program's error output that are quoted.
const QUOTED_LINES: usize = 3;

/// A command with the task's environment, except the runner's own variables.
#[expect(clippy::disallowed_methods, reason = "the runner is a task: the guard kills its children with it")]
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for name in [
        CONFIG_VARIABLE,
        PASSWORD_VARIABLE,
        SUPERUSER_PASSWORD_VARIABLE,
        TLS_AUTHORITY_VARIABLE,
        ORDER_VARIABLE,
    ] {
        command.env_remove(name);
    }
    command.stdin(Stdio::null());
    command
}

/// Withholds the task's variables with these prefixes from a command.
pub fn remove_variables(command: &mut Command, prefixes: &[&str]) {
    for (name, _) in std::env::vars_os() {
        if prefixes.iter().any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes())) {
            command.env_remove(name);
        }
    }
}

fn name_of(command: &Command) -> String {
    command.as_std().get_program().to_string_lossy().into_owned()
}

/// Starts a program with its output and error output in pipes.
///
/// # Errors
/// If it cannot be executed.
pub fn spawn(command: &mut Command) -> Result<Process, Error> {
    let process = Process::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()));
    process.map_err(|error| Error::Failed(format!("cannot run {}: {error}", name_of(command))))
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

/// Runs a program to its end. It is killed after `limit`, or when the future is dropped.
///
/// # Errors
/// [`Error::Failed`] if it cannot be executed or exceeds the limit.
pub async fn run(command: &mut Command, limit: Duration) -> Result<Output, Error> {
    let process = spawn(command)?;
    let name = name_of(command);
    let keep = Keep::Last(MAX_OUTPUT_BYTES);
    let ended = process.finish(&[], keep, Leftovers::Await, task_clock::sleep(limit)).await;
    let ended = ended.map_err(|error| Error::Failed(format!("cannot wait for {name}: {error}")))?;
    let timed_out = || Error::Failed(format!("{name} did not finish within {} s", limit.as_secs()));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(Output {
        status: ended.status.ok_or_else(timed_out)?,
        stdout: text(&ended.stdout),
        stderr: text(&ended.stderr),
    })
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

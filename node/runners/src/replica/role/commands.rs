//! Runs the `role` commands: their environment and their exit statuses.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_core::promotion::{Directive, Order};
use muster_core::spec::RoleSpec;
use tokio::process::Command;

use super::COMMAND_TIME;
use super::output::{self, printable};
use crate::replica::backend::Error;
use crate::replica::probes::TestResult;
use crate::replica::process;
use crate::task_clock;

/// The exit status of a command that is to be run again (`EX_TEMPFAIL`).
const NOT_READY: i32 = 75;
/// The exit status of a command that the server has refused because it has reached its connection limit (`EX_UNAVAILABLE`).
const FULL: i32 = 69;
/// The exit status with which a standby asks for a full copy.
const NEEDS_COPY: i32 = 76;
/// The pause after a command was not ready grows by this much.
const PAUSE_STEP: Duration = Duration::from_millis(5);
/// The limit of that pause.
const LONGEST_PAUSE: Duration = Duration::from_millis(250);

/// One of the commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Status,
    Position,
    /// `position`, with the request to look for unsaved changes too.
    Inspect,
    Promote,
    Follow,
}

impl fmt::Display for Verb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Status => "role.status",
            Self::Position | Self::Inspect => "role.position",
            Self::Promote => "role.promote",
            Self::Follow => "role.follow",
        })
    }
}

/// The result of a command that has neither failed nor asked to be run again.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// It succeeded with this output.
    Done(String),
    /// It asks for a full copy.
    NeedsCopy { reason: String, output: String },
}

/// The commands of one task.
#[derive(Clone)]
pub(super) struct Commands {
    role: RoleSpec,
    data: PathBuf,
    /// The values of the task's secrets.
    secrets: Vec<String>,
    /// The pause after the next command that is not ready.
    pause: Duration,
}

impl Commands {
    pub fn new(role: &RoleSpec, data: &Path, secrets: Vec<String>) -> Self {
        Self { role: role.clone(), data: data.to_owned(), secrets, pause: Duration::ZERO }
    }

    /// Removes the secrets from all text that can become a message, which every user of the cluster may read.
    fn without_secrets(&self, result: process::Output) -> process::Output {
        let redact = |text: &str| muster_template::redact(text, self.secrets.iter().map(String::as_str));
        let stdout = output::redacted(&result.stdout, redact);
        let stderr = redact(&result.stderr);
        process::Output { status: result.status, stdout, stderr }
    }

    /// Prepares a command, or the server's, with the variables that describe the directive.
    pub fn command(&self, argv: &[String], directive: &Directive, is_empty: bool) -> Result<Command, Error> {
        let (program, arguments) =
            argv.split_first().ok_or_else(|| Error::Fatal("a command of the task is empty".to_owned()))?;
        let mut command = process::command(program);
        command.args(arguments).env("MUSTER_DATA", &self.data).envs(variables(directive, is_empty));
        Ok(command)
    }

    /// Runs a command. [`Error::Pending`] means that it is not ready.
    pub async fn run(
        &mut self,
        verb: Verb,
        directive: &Directive,
        is_empty: bool,
        limit: Duration,
    ) -> Result<Outcome, Error> {
        let argv = match verb {
            Verb::Status => &self.role.status,
            Verb::Position | Verb::Inspect => &self.role.position,
            Verb::Promote => &self.role.promote,
            Verb::Follow => &self.role.follow,
        };
        let mut command = self.command(argv, directive, is_empty)?;
        command.env("MUSTER_INSPECT", if verb == Verb::Inspect { "1" } else { "" });

        let output = process::run(&mut command, limit).await;
        let output = output.map_err(|error| Error::Failed(format!("{verb}: {error}")))?;
        let output = self.without_secrets(output);
        let reason = output.stderr.lines().map(printable).rfind(|line| !line.is_empty());

        if output.status.code() == Some(NOT_READY) {
            // The runner repeats a pending step at once, and each attempt starts several processes.
            task_clock::sleep(self.pause).await;
            self.pause = (self.pause + PAUSE_STEP).min(LONGEST_PAUSE);
            return Err(Error::Pending(reason.unwrap_or_else(|| format!("{verb} is not ready"))));
        }
        self.pause = Duration::ZERO;

        match output.status.code() {
            Some(NEEDS_COPY) => {
                let reason = reason.unwrap_or_else(|| format!("{verb} gave no reason"));
                Ok(Outcome::NeedsCopy { reason, output: output.stdout })
            }
            Some(FULL) => {
                let reason =
                    reason.unwrap_or_else(|| "the server has reached its connection limit".to_owned());
                Err(Error::Full(reason))
            }
            _ => match output.success(&verb.to_string()) {
                Ok(text) => Ok(Outcome::Done(text)),
                Err(error) => Err(Error::Failed(printable(&error.to_string()))),
            },
        }
    }

    pub fn has_probe(&self) -> bool {
        !self.role.probe.is_empty()
    }

    /// Runs `probe` for the instance at this address. A server that is not ready or full says nothing about the connection.
    pub async fn probe(self, address: String) -> TestResult {
        let Some((program, arguments)) = self.role.probe.split_first() else { return Err(None) };
        let mut command = process::command(program);
        command.args(arguments).env("MUSTER_DATA", &self.data).env("MUSTER_PEER_ADDRESS", address);
        let output =
            process::run(&mut command, COMMAND_TIME).await.map(|output| self.without_secrets(output));
        if output.as_ref().is_ok_and(|output| matches!(output.status.code(), Some(NOT_READY | FULL))) {
            return Err(None);
        }

        let Err(error) = output.and_then(|output| output.success("role.probe")) else { return Ok(()) };
        let cause = printable(&error.to_string());
        Err(Some(format!("{cause}; check the firewall, the server's listening address and the password")))
    }
}

/// Every variable is always set, so that none is inherited. One that does not apply is empty.
fn variables(directive: &Directive, is_empty: bool) -> [(&'static str, String); 10] {
    let (primary, is_first) = match directive.order {
        Order::Lead { is_first, .. } => (Some(directive.member), is_first),
        Order::Follow { primary, .. } => (Some(primary), false),
        Order::Wait | Order::Seed { .. } | Order::Respond => (None, false),
    };
    let flag = |is_set: bool| if is_set { "1" } else { "" }.to_owned();
    let peers: Vec<_> = directive.peers.iter().map(|(id, address)| format!("{id}={address}")).collect();
    let quorum: Vec<_> = directive.quorum.members.iter().map(ToString::to_string).collect();
    let advertised = directive.peers.get(&directive.member);
    let own_addresses: Vec<_> =
        advertised.into_iter().chain(&directive.further_addresses).map(String::as_str).collect();
    let primary_address = primary.and_then(|id| directive.peers.get(&id));

    [
        ("MUSTER_ADDRESSES", own_addresses.join(" ")),
        ("MUSTER_INSTANCE", directive.member.to_string()),
        ("MUSTER_PEERS", peers.join(" ")),
        ("MUSTER_PRIMARY", primary.map(|id| id.to_string()).unwrap_or_default()),
        ("MUSTER_PRIMARY_ADDRESS", primary_address.cloned().unwrap_or_default()),
        ("MUSTER_TIMELINE", directive.timeline.to_string()),
        ("MUSTER_CONFIRMED_BY", directive.quorum.confirmed_by.to_string()),
        ("MUSTER_QUORUM", quorum.join(" ")),
        ("MUSTER_FIRST", flag(is_first)),
        ("MUSTER_EMPTY", flag(is_empty)),
    ]
}

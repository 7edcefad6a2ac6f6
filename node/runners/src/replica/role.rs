//! A database that is controlled by the `role` commands of an `exec` task. `docs/reference/drivers/role.md` is their contract.

mod commands;
mod output;

use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_core::problem::kind;
use muster_core::promotion::instance::Sample;
use muster_core::promotion::{Activity, Directive, Order, Position, Quorum};
use muster_core::spec::RoleSpec;
use nix::sys::signal::Signal;
use tokio::sync::watch;

use super::backend::{Backend, Error, Observation, Progress, Response};
use super::data_dir::write_durably;
use super::probes::{Finding, Outcomes};
use super::process::Server;
use super::{Config, log_line};
use crate::task_clock::{self, Instant};
use commands::{Commands, Outcome, Verb};
use output::Reading;

/// The time limit of a command. The runner takes no new directive while one runs.
const COMMAND_TIME: Duration = Duration::from_secs(10);
/// The time limit of a `follow` that fills an empty server. It is cancelled when the primary changes.
const FILL_TIME: Duration = Duration::from_secs(24 * 3600);
/// How long a fault of a standby is only a message. Faults are normal while the primary changes, and a problem stops a rollout.
const FAULT_GRACE: Duration = Duration::from_secs(10);
/// The pause after a failed `follow` within that time.
const FAULT_PAUSE: Duration = Duration::from_millis(100);
/// The interval at which `position` also looks for unsaved changes.
const INSPECTION_INTERVAL: Duration = Duration::from_secs(15);

/// The inputs of `promote` and `follow`. The command is run again when they change.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Assignment {
    timeline: u64,
    quorum: Quorum,
    primary_address: Option<String>,
}

impl From<&Directive> for Assignment {
    fn from(directive: &Directive) -> Self {
        Self {
            timeline: directive.timeline,
            quorum: directive.quorum.clone(),
            primary_address: directive.upstream().map(|(_, address)| address.to_owned()),
        }
    }
}

/// The server of an `exec` task and its `role` commands.
pub struct RoleCommands {
    server: Server,
    server_command: Vec<String>,
    stop_signal: Signal,
    stop_timeout: Duration,
    data: PathBuf,
    commands: Commands,
    /// The inputs with which `promote` or `follow` last succeeded.
    applied: Option<Assignment>,
    /// The data directory was emptied for a copy, and `follow` has not succeeded since.
    is_unfilled: bool,
    /// Why a command has asked for a full copy.
    copy_request: Option<String>,
    /// The highest position that the running server has reported as a streaming standby.
    highest: Option<Position>,
    /// The timeline and the time at which the standby's present fault began.
    fault: Option<(u64, Instant)>,
    /// When the server was last inspected.
    inspected: Option<Instant>,
    outcomes: Outcomes,
}

impl RoleCommands {
    /// Starts nothing yet. `secrets` are removed from all that is quoted of the commands' output.
    ///
    /// # Errors
    /// [`Error::Fatal`] if the stop signal is unknown.
    pub fn new(
        config: &Config,
        role: &RoleSpec,
        command: &[String],
        stop_signal: i32,
        secrets: Vec<String>,
    ) -> Result<Self, Error> {
        Ok(Self {
            server: Server::default(),
            server_command: command.to_vec(),
            stop_signal: Signal::try_from(stop_signal)
                .map_err(|_| Error::Fatal(format!("the stop signal {stop_signal} is unknown")))?,
            stop_timeout: config.stop_timeout,
            data: config.data.clone(),
            commands: Commands::new(role, &config.data, secrets),
            applied: None,
            is_unfilled: false,
            copy_request: None,
            highest: None,
            fault: None,
            inspected: None,
            outcomes: Outcomes::default(),
        })
    }

    fn write_anchor(directive: &Directive, directory: &Path) -> Result<(), Error> {
        write_durably(&directory.join(Self::ANCHOR), format!("{}\n", directive.set).as_bytes())
    }

    /// Runs a command, unless the server exits first.
    async fn run(&mut self, verb: Verb, directive: &Directive) -> Result<Outcome, Error> {
        let limit = if verb == Verb::Follow && self.is_unfilled { FILL_TIME } else { COMMAND_TIME };
        let outcome = tokio::select! {
            biased;
            error = self.server.exited() => Err(error),
            outcome = self.commands.run(verb, directive, self.is_unfilled, limit) => outcome,
        };

        if let (Verb::Inspect, Ok(Outcome::Done(text))) = (verb, &outcome) {
            self.record_inspection(text);
        }
        outcome
    }

    /// The command for a routine observation. An election and a barrier never wait for an inspection.
    fn observation_verb(&self) -> Verb {
        let is_due = self.inspected.is_none_or(|at| task_clock::now() >= at + INSPECTION_INTERVAL);
        if is_due { Verb::Inspect } else { Verb::Position }
    }

    fn record_inspection(&mut self, text: &str) {
        let unsaved = output::parse(text).ok().and_then(|reading| reading.unsaved);
        let findings = unsaved.map(|message| Finding::new(kind::SETTINGS_UNSAVED, message));
        self.outcomes.set_findings(findings.into_iter().collect());
        self.inspected = Some(task_clock::now());
    }

    /// Runs a command that must not ask for a copy, and returns its output.
    async fn output(&mut self, verb: Verb, directive: &Directive) -> Result<String, Error> {
        match self.run(verb, directive).await? {
            Outcome::Done(output) => Ok(output),
            Outcome::NeedsCopy { reason, .. } => Err(refuse_copy(verb, &reason)),
        }
    }

    /// Runs `status` or `position` on a server that follows no primary. A request for a copy makes the position unverified (P12).
    async fn read_detached(
        &mut self,
        verb: Verb,
        directive: &Directive,
    ) -> Result<(Reading, Option<String>), Error> {
        match self.run(verb, directive).await? {
            Outcome::Done(output) => Ok((read(verb, &output)?, None)),
            Outcome::NeedsCopy { reason, output } => {
                let reading = read(verb, &output).map_err(|_| refuse_copy(verb, &reason))?;
                Ok((reading, Some(reason)))
            }
        }
    }

    async fn run_follow(&mut self, directive: &Directive) -> Result<(), Error> {
        match self.run(Verb::Follow, directive).await? {
            Outcome::Done(_) => self.is_unfilled = false,
            // Another copy would end in the same way.
            Outcome::NeedsCopy { reason, .. } if self.is_unfilled => {
                return Err(Error::Failed(format!(
                    "{} cannot fill the empty server: {reason}",
                    Verb::Follow
                )));
            }
            Outcome::NeedsCopy { reason, .. } => self.request_copy(reason),
        }
        self.applied = Some(directive.into());
        Ok(())
    }

    /// Records a fault of the standby, and returns whether it has lasted long enough to be a problem.
    fn note_fault(&mut self, directive: &Directive) -> bool {
        let now = task_clock::now();
        let since = match self.fault {
            Some((timeline, since)) if timeline == directive.timeline => since,
            Some(_) | None => now,
        };
        self.fault = Some((directive.timeline, since));
        now >= since + FAULT_GRACE
    }

    fn request_copy(&mut self, reason: String) {
        log_line(format_args!("a full copy is needed: {reason}"));
        self.copy_request = Some(reason);
    }

    async fn observe_standby(&mut self, directive: &Directive) -> Result<Observation, Error> {
        // Another timeline is left to the supervisor, which must check the copy's history first (P8).
        let is_outdated = self.applied.as_ref().is_some_and(|applied| {
            applied.timeline == directive.timeline && *applied != Assignment::from(directive)
        });
        let mut follow_failure = None;
        if is_outdated && directive.upstream().is_some() && self.copy_request.is_none() {
            match self.run_follow(directive).await {
                Err(Error::Failed(failure)) => follow_failure = Some(failure),
                result => result?,
            }
        }

        if self.copy_request.is_none() {
            match self.run(self.observation_verb(), directive).await? {
                Outcome::Done(text) => {
                    let reading = read(Verb::Position, &text)?;
                    return Ok(self.take_standby_reading(reading, follow_failure, directive));
                }
                // P12: a request that comes with a position makes the copy unverified.
                Outcome::NeedsCopy { reason, output } if output::parse(&output).is_ok() => {
                    return Ok(Observation { doubt: Some(reason), ..Observation::default() });
                }
                Outcome::NeedsCopy { reason, .. } => self.request_copy(reason),
            }
        }

        let sample = Sample { needs_copy: true, ..Sample::default() };
        Ok(Observation { sample, message: self.copy_request.clone(), ..Observation::default() })
    }

    /// Records a standby's position and its fault, which is only a message until it has lasted for [`FAULT_GRACE`].
    fn take_standby_reading(
        &mut self,
        reading: Reading,
        follow_failure: Option<String>,
        directive: &Directive,
    ) -> Observation {
        let position = reading.is_streaming.then_some(reading.position);
        self.highest = self.highest.max(position);
        let sample = Sample { position, is_streaming: reading.is_streaming, ..Sample::default() };
        let mut observation = Observation { sample, ..Observation::default() };

        let fault = follow_failure.or(reading.problem);
        if fault.is_none() {
            self.fault = None;
        } else if self.note_fault(directive) {
            observation.problem = fault;
        } else {
            observation.message = fault;
        }
        observation
    }
}

fn refuse_copy(verb: Verb, reason: &str) -> Error {
    Error::Failed(format!(
        "{verb} asks for a full copy ({reason}); run 'musterctl service reinit' once another instance is the primary"
    ))
}

fn read(verb: Verb, text: &str) -> Result<Reading, Error> {
    output::parse(text).map_err(|error| Error::Failed(format!("the output of {verb} is invalid: {error}")))
}

impl Backend for RoleCommands {
    const ANCHOR: &'static str = "muster-identity";
    const CAN_REWIND: bool = false;

    fn server(&mut self) -> &mut Server {
        &mut self.server
    }

    fn start_probes(&mut self, directives: &watch::Receiver<Option<Directive>>, outcomes: &Outcomes) {
        self.outcomes = outcomes.clone();
        if self.commands.has_probe() {
            let commands = self.commands.clone();
            let connect = move |address: String| commands.clone().probe(address);
            tokio::spawn(outcomes.clone().test_connections(directives.clone(), connect));
        }
    }

    async fn identity(&mut self) -> Option<String> {
        let text = tokio::fs::read_to_string(self.data.join(Self::ANCHOR)).await.ok()?;
        Some(text.trim().to_owned()).filter(|identity| !identity.is_empty())
    }

    fn has_left_recovery(&self) -> bool {
        false
    }

    async fn create(&mut self, directive: &Directive, target: &Path) -> Result<(), Error> {
        Self::write_anchor(directive, target)
    }

    async fn adopt(&mut self, directive: &Directive) -> Result<(), Error> {
        Self::write_anchor(directive, &self.data)
    }

    async fn copy(&mut self, directive: &Directive, target: &Path, _: &Progress) -> Result<(), Error> {
        Self::write_anchor(directive, target)?;
        self.is_unfilled = true;
        self.copy_request = None;
        Ok(())
    }

    async fn prepare_resync(&mut self, _: &Directive) -> Result<(), Error> {
        // The server may have children, which only the end of the task is sure to kill.
        if self.server.is_started() {
            let seconds = self.stop_timeout.as_secs();
            return Err(Error::Fatal(format!("the server did not stop within {seconds} s (stop_timeout)")));
        }
        Ok(())
    }

    async fn rewind(&mut self, _: &Directive) -> Result<(), Error> {
        Err(Error::Failed("role commands cannot rewind data".to_owned()))
    }

    async fn start(&mut self, directive: &Directive) -> Result<(), Error> {
        if self.server.is_started() {
            return Ok(());
        }

        let entries = std::fs::read_dir(&self.data).map_err(Error::io("read", &self.data))?;
        let is_empty =
            entries.into_iter().all(|entry| entry.is_ok_and(|entry| entry.file_name() == Self::ANCHOR));
        // A copy whose installation failed has left the previous data in place.
        if !is_empty {
            self.is_unfilled = false;
        }
        self.applied = None;
        self.highest = None;
        self.inspected = None;

        let mut command = self.commands.command(&self.server_command, directive, is_empty)?;
        self.server.spawn(&mut command).map(drop)
    }

    async fn detach(&mut self, directive: &Directive) -> Result<Response, Error> {
        self.applied = None;
        let (Reading { position, .. }, doubt) = self.read_detached(Verb::Status, directive).await?;

        // P12: a position below one that this server has reported does not count.
        let loss = match self.highest {
            Some(highest) if position < highest => Some(format!(
                "{} printed {position}, but the server had reached {highest}, so it has lost records",
                Verb::Status
            )),
            Some(_) | None => None,
        };
        Ok(Response { position, doubt: doubt.or(loss) })
    }

    async fn follow(&mut self, directive: &Directive) -> Result<(), Error> {
        if directive.upstream().is_none() {
            return Err(Error::Failed("the primary's node has no address".to_owned()));
        }
        self.start(directive).await?;
        self.copy_request = None;

        match self.run_follow(directive).await {
            // The message stays in the report during the next attempt, which may be the long one.
            Err(Error::Pending(_)) if self.is_unfilled => {
                Err(Error::Pending("loading the primary's data".to_owned()))
            }
            Err(Error::Failed(fault)) if !self.note_fault(directive) => {
                task_clock::sleep(FAULT_PAUSE).await;
                Err(Error::Pending(fault))
            }
            result => result,
        }
    }

    async fn promote(&mut self, directive: &Directive) -> Result<(), Error> {
        self.applied = None;
        self.output(Verb::Promote, directive).await?;
        self.applied = Some(directive.into());
        Ok(())
    }

    async fn barrier(&mut self, directive: &Directive) -> Result<Position, Error> {
        // P10: `promote` also applies a changed quorum, which must precede the position.
        if self.applied != Some(directive.into()) {
            self.promote(directive).await?;
        }

        let text = self.output(Verb::Position, directive).await?;
        let position = read(Verb::Position, &text)?.position;
        if position.timeline != directive.timeline {
            // The next attempt runs `promote` again, which restores a record that a client has removed.
            self.applied = None;
            return Err(Error::Failed(format!(
                "{} printed timeline {} after the promotion to timeline {}; promote must write MUSTER_TIMELINE to the log",
                Verb::Position,
                position.timeline,
                directive.timeline
            )));
        }
        Ok(position)
    }

    async fn observe(&mut self, directive: &Directive, activity: Activity) -> Result<Observation, Error> {
        if matches!(activity, Activity::Connecting | Activity::Streaming) {
            return self.observe_standby(directive).await;
        }

        let is_primary = activity == Activity::Primary && matches!(directive.order, Order::Lead { .. });
        let (reading, doubt) = if is_primary {
            match self.output(self.observation_verb(), directive).await {
                // A primary has been ready before, so this counts towards the limit for an unresponsive server.
                Err(Error::Pending(reason)) => return Err(Error::Failed(reason)),
                result => (read(Verb::Position, &result?)?, None),
            }
        } else {
            self.read_detached(Verb::Position, directive).await?
        };

        let sample = Sample {
            position: Some(reading.position),
            is_source: is_primary,
            standbys: reading.standbys,
            ..Sample::default()
        };
        Ok(Observation { sample, message: None, problem: reading.problem, doubt })
    }

    async fn stop(&mut self) {
        if !self.server.stop(self.stop_signal, self.stop_timeout).await {
            log_line("the server has not stopped within stop_timeout");
        }
    }
}

#[cfg(test)]
mod tests;

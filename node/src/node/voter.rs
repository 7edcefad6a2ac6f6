//! Keeps this node's voter running: in the voter process where possible, and in a thread of the agent otherwise (LEASES.md R28).

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use muster_api::handles::Handles;
use muster_base::{blocking, clock};
use muster_cluster::lease_voter::{AckThread, Connection, LeaseVoter, Place, Setup};
use muster_core::backoff::Backoff;
use muster_core::id::{SessionId, TaskName};
use muster_core::problem::{Problem, kind};
use muster_core::state::State;
use muster_guard::protocol::Refusal;
use muster_host::agent::AgentHandle;
use muster_host::agent::daemons::{Daemon, DaemonCommand};
use muster_host::guard_link::GuardError;
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::sockets::bind_udp;
use super::{NodeError, RunOptions, VOTER_SOCKET, random_boot};
use crate::daemon::Starter;

/// The interval at which a voter process is checked. Its exit is noticed at once.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// The pause before the next step, while the voter is not where it belongs.
const RETRY_AFTER: Duration = Duration::from_millis(20);
/// The interval at which the guard is checked while it is absent or too old to run the process.
const CHECK_GUARD_EVERY: Duration = Duration::from_millis(200);
/// A process that has not responded for this long is killed.
const HUNG_AFTER: Duration = Duration::from_secs(1);
/// The process of another executable or library is replaced only after this agent has run for this long, so that a release that crashes at
/// its start ends no lease.
const UPGRADE_AFTER: Duration = Duration::from_secs(30);
/// The time that a new process may take until it listens. It may have to be read from a slow disk.
const LISTEN_WITHIN: Duration = Duration::from_secs(20);
/// The pause after a start doubles from the first of these times to the second, until a process has run for that long.
const START_PAUSE: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));
/// A failure is reported once the voter has not run steadily in its process for this long.
const PROBLEM_AFTER: Duration = Duration::from_secs(5);

/// Why a step has failed.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error("does not respond: {0}")]
    Silent(io::Error),
    #[error("cannot be started: {0}")]
    Guard(#[from] GuardError),

    #[error("has not taken over: {0}")]
    Move(io::Error),
}

pub(super) struct Supervisor {
    voter: LeaseVoter,
    fenced: mpsc::Sender<SessionId>,
    socket: PathBuf,
    starter: Starter,
    /// A process with another setup is replaced.
    setup: Setup,
    started: Instant,
    /// Answers heartbeats while the voter is in the agent.
    thread: Option<AckThread>,
    /// Forwards `Fenced` from the process, and ends with it.
    forwarding: Option<AbortOnDropHandle<()>>,
    silent_since: Option<Instant>,
    /// The time of the last start, and the pause that follows it.
    last_start: Option<(Instant, Duration)>,
    /// The time of the first of consecutive failures, and the last of them.
    failure: Option<(Instant, String)>,
}

impl Supervisor {
    /// Attaches to the process of an earlier agent, or else binds the heartbeat sockets. Must precede the start of Raft.
    pub(super) async fn start(
        options: &RunOptions,
        voter: LeaseVoter,
        fenced: mpsc::Sender<SessionId>,
    ) -> Result<Self, NodeError> {
        let node = &options.config.node;
        voter.expect_process();
        let mut supervisor = Self {
            voter,
            fenced,
            socket: node.run_dir.join(VOTER_SOCKET),
            starter: Starter::new(Daemon::Voter, options.guard_exe.clone(), &options.config),
            setup: Setup { label: crate::program::label(), addresses: node.listen.clone() },
            started: clock::monotonic(),
            thread: None,
            forwarding: None,
            silent_since: None,
            last_start: None,
            failure: None,
        };
        match supervisor.find().await {
            Err(StepError::Node(error)) => Err(error),
            // A silent process is dealt with once the guard is connected.
            Ok(()) | Err(_) => Ok(supervisor),
        }
    }

    pub(super) async fn run(mut self, handles: Handles) {
        let mut standing = self.voter.standing();
        let mut states = handles.published.structural_changes.clone();
        let voter = self.voter.clone();
        let raft = handles.raft.clone();
        let _catching_up = AbortOnDropHandle::new(tokio::spawn(async move {
            let mut standing = voter.standing();
            if standing.wait_for(|standing| standing.is_inherited).await.is_ok() {
                raft.recovered().await;
                voter.caught_up();
            }
        }));
        loop {
            standing.mark_unchanged();
            let state = Arc::clone(&states.borrow_and_update());
            let is_wanted = wants_process(&state, &handles);
            let outcome = self.step(is_wanted, &handles.agent).await;
            let pause = outcome.as_ref().map_or(RETRY_AFTER, |pause| *pause);
            self.report(outcome.err(), is_wanted, &handles);
            let exit = async {
                match &mut self.forwarding {
                    Some(task) => drop(task.await),
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = sleep(pause) => {}
                _ = standing.changed() => {}
                Ok(_) = states.wait_for(|state| wants_process(state, &handles) != is_wanted) => {}
                () = exit => self.forwarding = None,
            }
        }
    }

    /// Takes one step, and returns the pause before the next.
    async fn step(&mut self, is_wanted: bool, agent: &AgentHandle) -> Result<Duration, StepError> {
        let place = self.voter.standing().borrow().place;
        match place {
            Place::Unknown => {
                let found = self.find().await;
                if self.silent_since.is_some_and(|since| clock::monotonic() - since >= HUNG_AFTER) {
                    // If the guard does not respond either, the next step tries again.
                    let _killed = kill_all(agent).await;
                }
                found.map(|()| RETRY_AFTER)
            }
            Place::Agent => {
                self.serve()?;
                if !is_wanted {
                    return Ok(CHECK_EVERY);
                }
                if !agent.has_guard() {
                    return Ok(CHECK_GUARD_EVERY);
                }
                let is_due = self.last_start.is_none_or(|(at, pause)| clock::monotonic() - at >= pause);
                if is_due {
                    self.move_to_process(agent).await?;
                }
                Ok(RETRY_AFTER)
            }
            Place::Process => {
                let voter = self.voter.clone();
                let own = self.setup.clone();
                let agent_age = clock::monotonic() - self.started;
                let can_upgrade = agent.has_guard() && !voter.standing().borrow().is_inherited;
                let is_outdated = uses_replaced_library(agent).await;
                let may_stay = move |found: Setup| {
                    is_wanted && !must_be_replaced(&found, &own, is_outdated, agent_age, can_upgrade)
                };
                let checking = blocking::run(move || {
                    let stays = voter.process_setup().is_some_and(may_stay);
                    if !stays {
                        voter.move_to_agent();
                    }
                    stays
                });
                let stays = checking.await.unwrap_or(false);
                if self.forwarding.is_none() && self.voter.standing().borrow().place == Place::Process {
                    self.forwarding = Some(self.forward_fenced().map_err(StepError::Silent)?);
                }
                Ok(if stays { CHECK_EVERY } else { RETRY_AFTER })
            }
        }
    }

    /// Attaches to the process, or starts a new boot in the agent if there is none.
    async fn find(&mut self) -> Result<(), StepError> {
        self.forwarding = None;
        let voter = self.voter.clone();
        let socket = self.socket.clone();
        let attaching =
            blocking::run(move || Connection::open(&socket)?.map_or(Ok(false), |it| voter.attach(it)));
        let attached = attaching.await.unwrap_or_else(|panic| Err(io::Error::other(panic)));
        self.silent_since = attached.is_err().then(|| self.silent_since.unwrap_or_else(clock::monotonic));
        if !attached.map_err(StepError::Silent)? {
            // The port can be bound only after the previous voter has stopped.
            let sockets = bind_udp(&self.setup.addresses)?;
            self.voter.restart(random_boot().map_err(NodeError::from)?);
            self.thread = Some(self.voter.serve(sockets, self.fenced.clone()).map_err(NodeError::Thread)?);
        }
        Ok(())
    }

    fn serve(&mut self) -> Result<(), NodeError> {
        if self.thread.is_none() {
            self.forwarding = None;
            let sockets = bind_udp(&self.setup.addresses)?;
            self.thread = Some(self.voter.serve(sockets, self.fenced.clone()).map_err(NodeError::Thread)?);
        }
        Ok(())
    }

    async fn move_to_process(&mut self, agent: &AgentHandle) -> Result<(), StepError> {
        // A process that is left has stopped voting, or never began.
        if !kill_all(agent).await? {
            return Ok(());
        }
        let now = clock::monotonic();
        let previous = self.last_start.filter(|(at, pause)| now - *at < *pause + START_PAUSE.longest);
        self.last_start =
            Some((now, previous.map_or(START_PAUSE.first, |(_, pause)| START_PAUSE.after(pause))));
        agent.start_daemon(&self.command()).await?;
        let listening = async {
            loop {
                match Connection::open(&self.socket).transpose() {
                    Some(connection) => break connection.map_err(StepError::Move),
                    None if agent.daemon_tasks(Daemon::Voter).await?.alive.is_empty() => {
                        break Err(StepError::Move(io::Error::other("it has exited")));
                    }
                    None => sleep(RETRY_AFTER).await,
                }
            }
        };
        let connection =
            timeout(LISTEN_WITHIN, listening).await.map_err(|late| StepError::Move(late.into()))??;
        let Some(thread) = self.thread.take() else { return Ok(()) };
        let voter = self.voter.clone();
        let setup = self.setup.clone();
        let moved = blocking::run(move || voter.move_to_process(thread, connection, setup)).await;
        moved.unwrap_or_else(|panic| Err(io::Error::other(panic))).map_err(StepError::Move)?;
        tracing::info!("the voter process acknowledges heartbeats");
        Ok(())
    }

    fn command(&self) -> DaemonCommand {
        let task = TaskName::new("voter").expect("a valid name");
        self.starter.command(task, [self.socket.display().to_string()])
    }

    fn forward_fenced(&self) -> io::Result<AbortOnDropHandle<()>> {
        let stream = Connection::open(&self.socket)?.ok_or(io::ErrorKind::NotFound)?.subscribe()?;
        let mut stream = tokio::net::UnixStream::from_std(stream)?;
        let fenced = self.fenced.clone();
        Ok(AbortOnDropHandle::new(tokio::spawn(async move {
            while let Ok(session) = stream.read_u64().await {
                // The guard repeats `Fenced` every heartbeat period.
                let _queued = fenced.try_send(SessionId(session));
            }
        })))
    }

    fn report(&mut self, error: Option<StepError>, is_wanted: bool, handles: &Handles) {
        let now = clock::monotonic();
        let place = self.voter.standing().borrow().place;
        let is_crash_looping = self
            .last_start
            .is_some_and(|(at, pause)| pause >= PROBLEM_AFTER && now - at < pause + PROBLEM_AFTER);
        let see_log = |text: &str| {
            format!("{text}; see {} on that host", handles.agent.daemon_log(Daemon::Voter).display())
        };
        let text = match error {
            // A guard that is absent or stopping is reported by itself.
            Some(StepError::Guard(GuardError::Unreachable | GuardError::Refused(Refusal::Stopping))) => None,

            Some(StepError::Node(error)) => Some(see_log(&format!("cannot be replaced: {error}"))),
            Some(error) => Some(see_log(&error.to_string())),
            None => (is_crash_looping && self.failure.is_none()).then(|| see_log("keeps exiting")),
        };
        if let Some(text) = text {
            self.failure = Some((self.failure.as_ref().map_or(now, |(since, _)| *since), text));
        } else if (place == Place::Process && !is_crash_looping) || (place == Place::Agent && !is_wanted) {
            self.failure = None;
        }
        let lasting = self.failure.as_ref().filter(|(since, _)| now - *since >= PROBLEM_AFTER);
        let problem = lasting.map(|(_, text)| {
            Problem::new(kind::VOTER_PROCESS, format!("the voter process on {} {text}", handles.name))
        });
        handles.problems.set("voter", problem.into_iter().collect());
    }
}

fn wants_process(state: &State, handles: &Handles) -> bool {
    !state.awaits_raise() && state.is_in_raft(handles.me)
}

/// Whether the process with the setup `found` must make way for one with the agent's `own`.
fn must_be_replaced(
    found: &Setup,
    own: &Setup,
    is_outdated: bool,
    agent_age: Duration,
    can_upgrade: bool,
) -> bool {
    found.addresses != own.addresses
        || ((found.label != own.label || is_outdated) && can_upgrade && agent_age >= UPGRADE_AFTER)
}

/// The latest inspection may have seen a predecessor of the running process.
async fn uses_replaced_library(agent: &AgentHandle) -> bool {
    let outdated = agent.outdated_daemons(Daemon::Voter);
    if outdated.is_empty() {
        return false;
    }
    let tasks = agent.daemon_tasks(Daemon::Voter).await;
    tasks.is_ok_and(|tasks| tasks.alive.values().any(|pid| outdated.contains_key(pid)))
}

/// Kills the guard's voter processes, and returns whether there was none.
async fn kill_all(agent: &AgentHandle) -> Result<bool, GuardError> {
    let alive = agent.daemon_tasks(Daemon::Voter).await?.alive;
    for task in alive.keys() {
        match agent.stop_daemon(Daemon::Voter, task.clone(), 0).await {
            Ok(()) | Err(GuardError::Refused(Refusal::NoSuchTask)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(alive.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn setup(label: &str, port: u16) -> Setup {
        Setup { label: label.to_owned(), addresses: vec![([127, 0, 0, 1], port).into()] }
    }

    #[test]
    fn the_process_of_another_release_stays_until_the_agent_has_run_for_30_seconds() {
        let (old, own) = (setup("old", 7420), setup("new", 7420));
        assert!(!must_be_replaced(&old, &own, false, Duration::from_secs(29), true));
        assert!(must_be_replaced(&old, &own, false, Duration::from_secs(30), true));
        assert!(!must_be_replaced(&old, &own, false, Duration::MAX, false));
        assert!(!must_be_replaced(&own, &own, false, Duration::MAX, true));
    }

    #[test]
    fn a_process_with_a_replaced_library_is_replaced_like_that_of_another_release() {
        let own = setup("own", 7420);
        assert!(!must_be_replaced(&own, &own, true, Duration::from_secs(29), true));
        assert!(must_be_replaced(&own, &own, true, Duration::from_secs(30), true));
    }

    #[test]
    fn a_process_with_other_addresses_is_replaced_at_once() {
        assert!(must_be_replaced(&setup("new", 7000), &setup("new", 7420), false, Duration::ZERO, false));
    }
}

//! Fires the ticks of scheduled jobs on the leader (LEASES.md R24).
//!
//! The cursors are in the replicated state, and `apply` refuses ticks that are already settled. This task therefore keeps
//! nothing that a new leader needs, and may repeat a proposal.

mod agenda;
mod reading;

use std::collections::BTreeSet;
use std::time::Duration;

use muster_api::handles::Handles;
use muster_base::catch_up::state_at;
use muster_base::clock;
use muster_base::submit::Submit;
use muster_cluster::proposer::SUBMIT_TIMEOUT;
use muster_core::command::Command;
use muster_core::id::ServiceName;
use muster_core::problem::{Problem, kind};
use muster_core::state::State;
use muster_core::state::job::{Firing, JobCommand};
use muster_core::time::{Timestamp, closing_age_ms};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use self::agenda::TickQueue;
use self::reading::Reading;
use super::leadership::while_leading;

/// The maximum number of proposals in progress. They share writes to the log, and leave room in its queue for others.
const MAX_PROPOSALS: usize = 128;
/// The pause after a proposal has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The longest sleep while any job has a schedule. Clock steps are noticed within this time.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Schedules are interpreted again at this interval, so that an update of the host's time zone database takes effect.
const RELOAD_INTERVAL: Duration = Duration::from_secs(600);
/// A tick must have been held up by an unknown majority time for this long before that is reported.
const REPORT_DELAY: Duration = Duration::from_secs(5);
/// The time that the controller gets to close the sessions whose closing age has passed.
const CLOSING_MARGIN: Duration = Duration::from_secs(1);
/// The longest delay of ticks after an outage. It leaves most of the grace period.
const MAX_RECOVERY_DELAY: Duration = Duration::from_secs(20);
/// The maximum number of jobs that get a problem of their own. A host's report has room for few problems.
const MAX_NAMED_PROBLEMS: usize = 8;
const COMPONENT: &str = "jobs";

/// Runs until `stop`.
pub(crate) async fn run(handles: Handles, stop: CancellationToken) {
    stop.run_until_cancelled(while_leading(&handles, || Timer::new(handles.clone()).lead())).await;
}

/// The timer of one term.
struct Timer {
    handles: Handles,
    agenda: TickQueue,
    loaded: Instant,
    reading: Option<Reading>,
    /// Nothing is fired before this instant.
    resumes: Instant,
    /// Since when a tick has seemed due without a majority time that confirms it.
    blocked_since: Option<Instant>,
    /// The jobs that have a task in `proposals`.
    proposing: BTreeSet<ServiceName>,
    proposals: JoinSet<ServiceName>,
}

impl Timer {
    fn new(handles: Handles) -> Self {
        Self {
            handles,
            agenda: TickQueue::default(),
            loaded: clock::monotonic(),
            reading: None,
            resumes: clock::monotonic(),
            blocked_since: None,
            proposing: BTreeSet::new(),
            proposals: JoinSet::new(),
        }
    }

    /// Returns only when the agent stops.
    async fn lead(mut self) {
        let mut changes = self.handles.published.structural_changes.clone();
        // The election may have ended an outage.
        self.delay_after_outage(&changes.borrow());
        loop {
            let state = changes.borrow_and_update().clone();
            self.follow(&state);
            let is_active = !self.agenda.is_empty() && !state.is_held();
            if is_active {
                self.fire_due(&state).await;
            } else {
                self.reading = None;
            }
            self.report_problems();
            let pause = self.until_next_reading().min(CLOCK_CHECK_INTERVAL);
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return },
                Some(finished) = self.proposals.join_next() => {
                    let others = std::iter::from_fn(|| self.proposals.try_join_next());
                    for finished in std::iter::once(finished).chain(others) {
                        match finished {
                            Ok(name) => {
                                self.proposing.remove(&name);
                            }
                            // Its job is unknown, and a second proposal for the others is harmless.
                            Err(_) => self.proposing.clear(),
                        }
                    }
                }
                () = sleep(pause), if is_active => {}
            }
        }
    }

    fn follow(&mut self, state: &State) {
        if clock::monotonic() - self.loaded > RELOAD_INTERVAL {
            self.agenda = TickQueue::default();
            self.loaded = clock::monotonic();
        }
        if self.agenda.follow(state) {
            // A cursor that was rewound must not be advanced by a reading from before the clocks were corrected.
            self.reading = None;
        }
    }

    /// The earliest tick that could be proposed.
    fn next_tick(&self) -> Option<Timestamp> {
        let (at, _) = self.agenda.upcoming().find(|(_, name)| !self.proposing.contains(name))?;
        self.may_propose().then_some(*at)
    }

    fn may_propose(&self) -> bool {
        self.proposing.len() < MAX_PROPOSALS && clock::monotonic() >= self.resumes
    }

    /// An outage can end all leases, but their sessions stay open for a moment after it. A run that is placed under such a session
    /// would be lost without having started, so ticks wait until those sessions are closed.
    fn delay_after_outage(&mut self, state: &State) {
        let Some(timing) = state.cluster.as_ref().map(|cluster| cluster.timing) else { return };
        let closing_age = Duration::from_millis(closing_age_ms(timing.lease_ttl_ms));
        self.resumes = clock::monotonic() + (closing_age + CLOSING_MARGIN).min(MAX_RECOVERY_DELAY);
    }

    fn until_next_reading(&self) -> Duration {
        self.reading
            .as_ref()
            .map_or(Duration::ZERO, |reading| reading.remaining(&self.handles, self.next_tick()))
    }

    /// Whether the voters have been silent for so long that leases may expire. A leader without a quorum does not step down.
    fn is_in_outage(&self, state: &State) -> bool {
        let election = Duration::from_millis(self.handles.raft.election_max_ms().into());
        let limit = state.cluster.as_ref().map_or(election, |cluster| election.max(cluster.timing.ttl() / 2));
        self.handles.raft.since_leader_contact().is_some_and(|silence| silence > limit)
    }

    async fn fire_due(&mut self, state: &State) {
        if self.is_in_outage(state) {
            self.delay_after_outage(state);
        }
        if self.until_next_reading().is_zero() {
            self.reading = Some(Reading::take(&self.handles).await);
        }
        if !self.may_propose() {
            return;
        }
        let Some(now) = self.reading.as_ref().and_then(Reading::passed) else { return };
        let due = self.agenda.upcoming().take_while(|(at, _)| *at <= now);
        let firings: Vec<_> = due
            .filter(|(_, name)| !self.proposing.contains(name))
            .filter_map(|(_, name)| Some((name.clone(), self.agenda.firing(state, name, now)?)))
            .take(MAX_PROPOSALS.saturating_sub(self.proposing.len()))
            .collect();
        for (name, firing) in firings {
            self.propose(name, firing);
        }
    }

    /// The task ends when the state includes the entry, so that the next one is computed from the new cursor.
    fn propose(&mut self, service: ServiceName, firing: Firing) {
        let proposer = self.handles.proposer.clone();
        let mut states = self.handles.published.structural_changes.clone();
        self.proposing.insert(service.clone());
        self.proposals.spawn(async move {
            match proposer.submit(Command::Job { service: service.clone(), command: JobCommand::Fire(firing) }).await {
                Ok(reply) => {
                    // If the state is late, the same ticks are proposed again and refused.
                    let _late = state_at(&mut states, SUBMIT_TIMEOUT, reply.revision).await;
                }
                Err(error) => {
                    tracing::info!(%service, %error, "the ticks of a job were not fired; computing them again");
                    sleep(RETRY_PAUSE).await;
                }
            }
            service
        });
    }

    fn report_problems(&mut self) {
        let now = clock::monotonic();
        let waiting = self.reading.as_ref().zip(self.agenda.upcoming().next());
        let obstacle = waiting.and_then(|(reading, (at, _))| reading.obstacle(&self.handles, *at));
        self.blocked_since = obstacle.map(|_| self.blocked_since.unwrap_or(now));
        let is_lasting = self.blocked_since.is_some_and(|since| now - since >= REPORT_DELAY);

        let mut problems = Vec::new();
        if is_lasting && let Some(cause) = obstacle {
            problems
                .push(Problem::new(kind::JOB_SCHEDULE, format!("scheduled jobs are not started: {cause}")));
        }

        let mut of_jobs = self.agenda.problems(self.reading.as_ref().and_then(Reading::at_most));
        problems.extend(of_jobs.by_ref().take(MAX_NAMED_PROBLEMS));
        if of_jobs.next().is_some() {
            let message =
                "further jobs are not started by their schedules; they are listed when these are resolved";
            problems.push(Problem::new(kind::JOB_SCHEDULE, message.to_owned()));
        }
        self.handles.problems.set(COMPONENT, problems);
    }
}

impl Drop for Timer {
    /// The problems of a former leader are out of date.
    fn drop(&mut self) {
        self.handles.problems.set(COMPONENT, Vec::new());
    }
}

//! Carries out fences while this node leads (LEASES.md R20 to R22).
//!
//! ```text
//!   held slot ──▶ Begin ─┐
//!   operator ───▶ Begin ─┴─▶ agent: off, status ─▶ evidence: no heartbeat, no answer ─▶ Finish
//! ```
//!
//! This module decides which fences are due, and runs at most one job for each node. All jobs end with the leadership, and their
//! fence agents are killed. The next leader finds the attempts in the state and replaces them.

mod agent;
mod attempt;
mod evidence;
mod retries;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_api::handles::Handles;
use muster_base::clock;
use muster_core::id::{NodeId, Revision, SessionId};
use muster_core::state::State;
use muster_core::state::fence::{FenceCommand, FencePurpose};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use self::retries::Retries;
use super::leadership::while_leading;

/// The maximum number of nodes that are fenced at once. Each fence agent is a process, usually a Python interpreter.
const MAX_JOBS: usize = 8;
/// Automatic fences begin only while fewer nodes are being fenced, so that devices that hang do not delay an operator.
const MAX_AUTOMATIC_JOBS: usize = 4;
/// How often retries and watchdogs are checked while a slot is held.
const TICK: Duration = Duration::from_millis(100);
/// The pause after a proposal has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Runs until `stop`.
pub async fn run(handles: Handles, stop: CancellationToken) {
    stop.run_until_cancelled(while_leading(&handles, || lead(&handles))).await;
}

/// Does the work of one leadership. Returns only when the agent stops.
async fn lead(handles: &Handles) {
    let mut states = handles.published.state.clone();
    if states.wait_for(|state| !state.awaits_raise()).await.is_err() {
        return;
    }
    let mut fencer = Fencer::new(handles, states.borrow().revision);

    loop {
        let state = states.borrow().clone();
        fencer.continue_attempts(&state);
        fencer.begin_automatic_fences(&state);
        fencer.expire_watchdogs(&state);

        let changed = async { states.wait_for(|now| now.topology != state.topology).await.is_ok() };
        tokio::select! {
            is_running = changed => if !is_running { return },
            // A job that panics ends the process.
            Some(Ok(subject)) = fencer.jobs.join_next() => fencer.job_ended(subject),
            () = sleep(TICK), if !state.fencing.holds.is_empty() => {}
        }
    }
}

/// The subject of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Node(NodeId),
    Watchdog(SessionId),
}

/// The state of one leadership.
struct Fencer<'a> {
    handles: &'a Handles,
    /// Attempts up to this revision began under an earlier leader.
    inherited: Revision,
    jobs: JoinSet<Subject>,
    busy: BTreeSet<Subject>,
    retries: BTreeMap<NodeId, Retries>,
    /// When this leader first saw a slot wait for the watchdog of each session.
    watchdogs: BTreeMap<SessionId, Instant>,
}

impl<'a> Fencer<'a> {
    fn new(handles: &'a Handles, inherited: Revision) -> Self {
        Self {
            handles,
            inherited,
            jobs: JoinSet::new(),
            busy: BTreeSet::new(),
            retries: BTreeMap::new(),
            watchdogs: BTreeMap::new(),
        }
    }

    fn may_start(&self, node: NodeId, limit: usize) -> bool {
        let running = self.busy.iter().filter(|subject| matches!(subject, Subject::Node(_))).count();
        running < limit && !self.busy.contains(&Subject::Node(node))
    }

    fn spawn(&mut self, subject: Subject, job: impl Future<Output = ()> + Send + 'static) {
        self.busy.insert(subject);
        self.jobs.spawn(async move {
            job.await;
            subject
        });
    }

    fn spawn_proposal(&mut self, subject: Subject, command: FenceCommand) {
        let handles = self.handles.clone();
        self.spawn(subject, async move {
            if let Err(error) = attempt::propose(&handles, command).await {
                tracing::debug!(?subject, %error, "a fence proposal had no effect");
                sleep(RETRY_PAUSE).await;
            }
        });
    }

    fn job_ended(&mut self, subject: Subject) {
        self.busy.remove(&subject);
        if let Subject::Node(node) = subject
            && let Some(retries) = self.retries.get_mut(&node)
        {
            retries.ended(clock::monotonic());
        }
    }

    /// Carries out the attempts in the state, and switches tested hosts on again.
    fn continue_attempts(&mut self, state: &State) {
        for (&node, attempt) in &state.fencing.attempts {
            if self.may_start(node, MAX_JOBS) {
                let is_inherited = attempt.id <= self.inherited;
                let job = attempt::carry_out(self.handles.clone(), node, attempt.clone(), is_inherited);
                self.spawn(Subject::Node(node), job);
            }
        }

        for (node, device) in state.awaiting_unfence() {
            if self.may_start(node, MAX_JOBS) {
                let command = begin(state, node, FencePurpose::Unfence, &device.config.name);
                self.spawn_proposal(Subject::Node(node), command);
            }
        }
    }

    /// R21: proposes a fence for each node that has a held slot, once a device is due.
    fn begin_automatic_fences(&mut self, state: &State) {
        let nodes: BTreeSet<NodeId> = state.fencing.holds.values().map(|hold| hold.node).collect();
        self.retries.retain(|node, _| nodes.contains(node));

        for node in nodes {
            if !self.may_start(node, MAX_AUTOMATIC_JOBS)
                || state.fencing.attempts.contains_key(&node)
                || state.automatic_fence_obstacle(node, self.handles.proposer.now(state)).is_some()
            {
                continue;
            }

            let devices = state.automatic_fence_devices(node);
            let names = devices.iter().map(|device| device.config.name.as_str());
            let retries = self.retries.entry(node).or_default();
            if let Some(device) = retries.take_due(names, clock::monotonic()) {
                let command = begin(state, node, FencePurpose::Automatic, device);
                self.spawn_proposal(Subject::Node(node), command);
            }
        }
    }

    /// R22: the wait counts from the moment at which this leader first saw the hold.
    fn expire_watchdogs(&mut self, state: &State) {
        let holds = state.fencing.holds.values();
        let waits: BTreeMap<SessionId, Duration> =
            holds.filter_map(|hold| Some((hold.session, hold.watchdog_wait()?))).collect();
        self.watchdogs.retain(|session, _| waits.contains_key(session));

        let now = clock::monotonic();
        for (session, wait) in waits {
            let since = *self.watchdogs.entry(session).or_insert(now);
            if now - since >= wait && !self.busy.contains(&Subject::Watchdog(session)) {
                self.spawn_proposal(Subject::Watchdog(session), FenceCommand::WatchdogExpired(session));
            }
        }
    }
}

fn begin(state: &State, node: NodeId, purpose: FencePurpose, device: &str) -> FenceCommand {
    let session = state.session_of(node).map(|session| session.id);
    FenceCommand::Begin { node, session, purpose, device: Some(device.to_owned()), replaces: None }
}

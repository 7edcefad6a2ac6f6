//! Closes sessions, each together with the plan that reschedules its instances, so that a failover is a single commit
//! (LEASES.md R7).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use muster_core::command::{CloseSession, Command};
use muster_core::id::SessionId;
use muster_core::lease::close;
use muster_core::plan::Plan;
use muster_core::scheduler::Losses;
use muster_core::state::State;
use muster_core::time::Timestamp;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use super::planner::await_plan;
use super::{Controller, Leading, PROPOSAL_REPEAT, Proposed};
use muster_base::blocking;
use muster_base::clock;

/// The number of rounds that may wait while earlier ones are planned. If the queue is full, the loss is reported again later.
const ROUNDS: usize = 1024;

/// Why a session is closed.
pub(super) enum Loss {
    /// A majority of voters has promised never to acknowledge it again.
    GivenUp(close::CloseSession),
    /// Its guard has proved that none of its tasks is left (R4).
    Fenced(SessionId),
}

/// A loss, and when a majority last acked its session.
struct DatedLoss {
    loss: Loss,
    last_heartbeat: Option<Timestamp>,
}

/// The sessions that are lost together, and the silent ones that may be lost shortly afterwards.
pub(super) struct Round {
    losses: Vec<DatedLoss>,
    silent: BTreeSet<SessionId>,
    /// The detector attributes the silence of some session to a network outage (R29).
    follows_outage: bool,
}

/// The queue of rounds that wait for their plans. It lasts for one leadership.
pub(super) struct Failovers {
    rounds: mpsc::Sender<Round>,
    _planning: AbortOnDropHandle<()>,
}

impl Controller {
    /// Plans the failover of these sessions' instances outside the control loop. Each session is closed as soon as its plan is
    /// ready.
    pub(super) fn fail_over(leading: &Leading, state: &State, losses: Vec<Loss>) {
        if losses.is_empty() {
            return;
        }

        let now = clock::host_now();
        let silent = leading.detector.sessions().filter(|session| leading.detector.overdue(now, *session));
        let dated = |loss: Loss| {
            let last_heartbeat = leading.last_heartbeat(state, loss.session());
            DatedLoss { loss, last_heartbeat }
        };
        let round = Round {
            losses: losses.into_iter().map(dated).collect(),
            silent: silent.collect(),
            follows_outage: leading.detector.follows_outage(),
        };

        if leading.failovers.rounds.try_send(round).is_err() {
            tracing::warn!("too many lost hosts are waiting for a plan; their failover will be retried");
        }
    }

    pub(super) fn start_failovers(&self) -> Failovers {
        let (rounds, waiting) = mpsc::channel(ROUNDS);
        let planning = tokio::spawn(self.clone().plan_failovers(waiting));
        Failovers { rounds, _planning: AbortOnDropHandle::new(planning) }
    }

    /// The hosts of a zone are not all lost at the same instant. Losses that arrive while a plan is computed are planned
    /// together, on the state that results from that plan.
    async fn plan_failovers(self, mut waiting: mpsc::Receiver<Round>) {
        let by_session =
            |losses: Vec<DatedLoss>| losses.into_iter().map(|dated| (dated.loss.session(), dated));

        while let Some(Round { losses, mut silent, mut follows_outage }) = waiting.recv().await {
            let mut all_losses: BTreeMap<SessionId, DatedLoss> = by_session(losses).collect();

            while let Ok(next) = waiting.try_recv() {
                all_losses.extend(by_session(next.losses));
                // Each round lists all silent sessions, so the newest list replaces the others.
                silent = next.silent;
                if next.follows_outage {
                    follows_outage = true;
                }
            }

            self.close_all(all_losses, silent, follows_outage).await;
        }
    }

    async fn close_all(
        &self,
        mut losses: BTreeMap<SessionId, DatedLoss>,
        mut silent: BTreeSet<SessionId>,
        follows_outage: bool,
    ) {
        let state = Arc::clone(&self.state.borrow());

        // Some sessions were reported as lost again while their plan was computed.
        losses.retain(|session, _| state.sessions.contains_key(session));
        if losses.is_empty() {
            return;
        }

        // R13: the wait must be committed before the closes, which would otherwise mark the instances as lost.
        self.await_hosts_after_outage(&state, follows_outage).await;

        silent.retain(|session| state.sessions.contains_key(session) && !losses.contains_key(session));
        let lost = losses.keys().copied().collect();
        let at = self.proposer.now(&state);
        let preparing = blocking::run(move || Losses::new(&state, &lost, at).with_silent(&silent));
        let Ok(mut planner) = await_plan(preparing).await else { return };

        let mut proposals = Vec::new();
        for (session, DatedLoss { loss, last_heartbeat }) in losses {
            // The planner moves to the blocking thread and back, because the next session needs it too.
            let planning = blocking::run(move || {
                let plan = planner.plan(session);
                (planner, plan)
            });
            let Ok((returned, plan)) = await_plan(planning).await else { return };
            planner = returned;

            tracing::info!(%session, steps = plan.actions.len(), "closing a session");
            let (kind, command) = loss.close_with(plan, last_heartbeat);
            proposals.push(self.propose(kind, command));
        }

        // Do not wait longer for entries that may never be applied.
        let _outcomes = tokio::time::timeout(PROPOSAL_REPEAT, join_all(proposals)).await;
    }
}

impl Leading {
    /// When a majority last acked the session. If all voters have restarted since, this node's last contact with a quorum is
    /// the best estimate.
    pub(super) fn last_heartbeat(&self, state: &State, session: SessionId) -> Option<Timestamp> {
        let now = clock::host_now();
        let wall = clock::wall_now();
        if let Some(silence) = self.detector.silence(now, session) {
            return Some(wall.minus(silence));
        }

        let health = self.detector.health(now, session)?;
        let opened = state.sessions.get(&session)?.opened;
        let by_lease_age = health.lease_age.map(|age| wall.minus(age));

        // Without a heartbeat, the lease age counts only from the restart of the voters (R6).
        if health.guard.is_none()
            && let Some(outage_start) = self.last_contact.outage_start
        {
            let before_restart = outage_start.max(opened);
            return Some(by_lease_age.map_or(before_restart, |at| at.min(before_restart)));
        }
        by_lease_age
    }
}

impl Loss {
    fn session(&self) -> SessionId {
        match self {
            Self::GivenUp(proof) => proof.session,
            Self::Fenced(session) => *session,
        }
    }

    fn close_with(self, plan: Plan, last_heartbeat: Option<Timestamp>) -> (Proposed, Command) {
        match self {
            Self::GivenUp(close::CloseSession { session, membership, reopens, promises }) => {
                let close = CloseSession { session, membership, reopens, promises, plan, last_heartbeat };
                (Proposed::Close(session), Command::CloseSession(close))
            }
            Self::Fenced(session) => {
                (Proposed::Fenced(session), Command::Fenced { session, plan, last_heartbeat })
            }
        }
    }
}

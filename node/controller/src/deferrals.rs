//! Tells the detector which expired sessions are worth keeping open, and reports their nodes as lost (LEASES.md R29).
//!
//! The loss of a host is simulated in the background as soon as its session is overdue, so the result precedes the expiry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use muster_base::{blocking, clock};
use muster_core::command::Command;
use muster_core::detector::Deferral;
use muster_core::id::{Revision, SessionId};
use muster_core::scheduler::{self, Budget};
use muster_core::state::State;
use muster_core::state::pause::LeaseCommand;
use muster_core::state::session::Session;
use muster_core::time::HostInstant;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::{Controller, Leading, News, PROPOSAL_REPEAT, Proposed};

/// The first result is awaited for the TTL divided by this value, which is less than an election leaves of a lease.
const RESULT_DIVISOR: u32 = 5;
/// An unchanged topology is simulated again after this time, because backoffs and other waits end.
const SIMULATION_INTERVAL: Duration = Duration::from_secs(1);
/// The time limit of one simulation.
const SIMULATION_BUDGET: Duration = Duration::from_secs(2);

/// The state of one leadership.
#[derive(Default)]
pub(super) struct Deferrals {
    /// The overdue sessions that may have suspended tasks.
    candidates: BTreeMap<SessionId, Candidate>,
    /// [`scheduler::suspension_limits`], and the topology for which they were computed.
    limits: BTreeMap<SessionId, Duration>,
    limits_for: Option<Revision>,
    /// The topology and the start of the latest simulation.
    simulated: Option<(Revision, Instant)>,
    simulation: Option<AbortOnDropHandle<()>>,
}

struct Candidate {
    since: Instant,
    /// An earlier leader has deferred the close, so the session's age is no evidence of an outage.
    is_inherited: bool,
    /// `None` until the first result.
    is_irreplaceable: Option<bool>,
}

impl Candidate {
    fn new(session: &Session, now: Instant) -> Self {
        let is_inherited = session.deferred_close.is_some();
        Self { since: now, is_inherited, is_irreplaceable: is_inherited.then_some(true) }
    }

    fn deferral(&self, session: &Session, suspend_for: Duration, now: Instant) -> Deferral {
        // Until the first result arrives, the host counts as irreplaceable for a short time.
        let ttl = Duration::from_millis(session.current_terms().timing.ttl_ms.into());
        let awaits_result = now - self.since < ttl / RESULT_DIVISOR;
        let is_irreplaceable = self.is_irreplaceable.unwrap_or(awaits_result);

        if self.is_inherited && !is_irreplaceable {
            return Deferral::default();
        }
        Deferral { suspend_for, is_irreplaceable }
    }
}

impl Deferrals {
    /// Records for each simulated session whether it is irreplaceable.
    pub(super) fn finish_simulation(&mut self, results: &[(SessionId, bool)]) {
        self.simulation = None;
        for (session, is_irreplaceable) in results {
            if let Some(candidate) = self.candidates.get_mut(session) {
                candidate.is_irreplaceable = Some(*is_irreplaceable);
            }
        }
    }
}

impl Leading {
    /// Sets the deferral of every overdue session. It must precede each poll of the detector.
    pub(super) fn update_deferrals(&mut self, state: &State, now: HostInstant) {
        let Self { detector, deferrals, .. } = self;
        let at = clock::monotonic();
        let mut previous = std::mem::take(&mut deferrals.candidates);

        for session in state.sessions.values() {
            if !detector.overdue(now, session.id) {
                continue;
            }

            // The limits depend on every slot, so they are computed only when a session is overdue.
            if deferrals.limits_for != Some(state.topology) {
                deferrals.limits_for = Some(state.topology);
                deferrals.limits = scheduler::suspension_limits(state);
            }
            let Some(&suspend_for) = deferrals.limits.get(&session.id) else {
                detector.set_deferral(session.id, Deferral::default());
                continue;
            };

            let candidate = match previous.remove(&session.id) {
                Some(candidate) => candidate,
                None => {
                    // The latest simulation does not include this host.
                    deferrals.simulated = None;
                    Candidate::new(session, at)
                }
            };
            detector.set_deferral(session.id, candidate.deferral(session, suspend_for, at));
            deferrals.candidates.insert(session.id, candidate);
        }

        // A host that has returned may take the instances of the others.
        if !previous.is_empty() {
            deferrals.simulated = None;
        }
    }
}

impl Controller {
    pub(super) fn look_after_deferrals(&self, leading: &mut Leading, state: &Arc<State>) {
        if leading.deferrals.candidates.is_empty() {
            return;
        }

        let at = clock::monotonic();
        let deferrals = &leading.deferrals;
        for (&session, candidate) in &deferrals.candidates {
            let is_kept_open =
                candidate.is_irreplaceable == Some(true) && leading.detector.is_deferred(session);
            let is_unreported =
                state.sessions.get(&session).is_some_and(|open| open.deferred_close.is_none());

            if is_kept_open
                && is_unreported
                && leading.proposed.is_due(at, Proposed::Defer(session), PROPOSAL_REPEAT)
            {
                tracing::info!(%session, "keeping an expired session open: no other host can take its instances");
                let defer = LeaseCommand::DeferClose {
                    session,
                    last_heartbeat: leading.last_heartbeat(state, session),
                };
                self.propose(Proposed::Defer(session), Command::Lease(defer));
            }
        }

        let is_current = deferrals.simulated.is_some_and(|(topology, started)| {
            topology == state.topology && at - started < SIMULATION_INTERVAL
        });
        if deferrals.simulation.is_none() && !is_current {
            self.simulate_losses(leading, state, at);
        }
    }

    fn simulate_losses(&self, leading: &mut Leading, state: &Arc<State>, at: Instant) {
        leading.deferrals.simulated = Some((state.topology, at));

        let silent: BTreeSet<SessionId> = leading.deferrals.candidates.keys().copied().collect();
        let facts = self.facts(leading, state);
        let state = Arc::clone(state);
        let news = self.news.clone();
        let simulate = move || {
            let has_time = || clock::monotonic() < at + SIMULATION_BUDGET;
            let kept = scheduler::irreplaceable(&state, &silent, &facts, &Budget::new(&has_time));
            silent.iter().map(|session| (*session, kept.contains(session))).collect::<Vec<_>>()
        };

        let simulation = tokio::spawn(async move {
            let results = blocking::run(simulate).await.unwrap_or_default();
            let _sent = news.send(News::Irreplaceable(results)).await;
        });
        leading.deferrals.simulation = Some(AbortOnDropHandle::new(simulation));
    }
}

//! Asks the guard of a host without an agent to release its session only if the host's services can run elsewhere.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_base::{blocking, clock};
use muster_core::id::SessionId;
use muster_core::scheduler::{self, Budget};
use muster_core::state::State;
use tokio::time::Instant;

use super::{Controller, News};

/// The interval between two simulations, and the time for which a result is used.
const SIMULATION_INTERVAL: Duration = Duration::from_secs(2);
const RESULT_LIFETIME: Duration = Duration::from_secs(5);
/// The CPU time of one simulation.
const SIMULATION_BUDGET: Duration = Duration::from_millis(500);

/// The results of simulating the loss of hosts.
#[derive(Debug, Default)]
pub(super) struct Replaceable {
    started: Option<Instant>,
    /// The start of the latest finished simulation, and the session that may be released.
    pub result: Option<(Instant, SessionId)>,
}

impl Controller {
    /// Returns at most one of the `due` sessions, because two hosts may need the same target.
    pub(super) fn releasable(
        &self,
        known: &mut Replaceable,
        state: &State,
        due: BTreeSet<SessionId>,
    ) -> BTreeSet<SessionId> {
        let at = clock::monotonic();

        let mut releasable = BTreeSet::new();
        if let Some((simulated_at, session)) = known.result
            && at - simulated_at < RESULT_LIFETIME
            && due.contains(&session)
        {
            releasable.insert(session);
        }

        if !due.is_empty() && known.started.is_none_or(|started| at - started >= SIMULATION_INTERVAL) {
            known.started = Some(at);
            self.find_replaceable(state, due, at);
        }
        releasable
    }

    /// Searches in the background for the first of the `due` sessions whose host can be replaced.
    fn find_replaceable(&self, state: &State, due: BTreeSet<SessionId>, started: Instant) {
        let state = state.clone();
        let now = self.proposer.now(&state);
        let simulate = move || {
            let deadline = clock::monotonic() + SIMULATION_BUDGET;
            let has_time = || clock::monotonic() < deadline;

            let mut sessions = due.iter().filter_map(|session| state.sessions.get(session));
            let replaceable = sessions
                .find(|session| scheduler::can_replace(&state, session.node, now, &Budget::new(&has_time)))?;
            Some((started, replaceable.id))
        };

        let news = self.news.clone();
        tokio::spawn(async move {
            let result = blocking::run(simulate).await.ok().flatten();
            let _sent = news.send(News::Replaceable(result)).await;
        });
    }
}

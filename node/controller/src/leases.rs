//! Applies the cluster's timing to open sessions, ends an expired pause, and settles shortened leases (LEASES.md R15, R16).

use muster_base::clock;
use muster_core::command::Command;
use muster_core::id::{Epoch, NodeId, SessionId};
use muster_core::lease::{LeaseReport, LeaseTiming};
use muster_core::state::State;
use muster_core::state::pause::LeaseCommand;
use muster_core::state::session::Session;
use muster_core::time::Timing;

use super::{Controller, Leading, PROPOSAL_REPEAT, Proposed};

impl Controller {
    pub(super) fn look_after_leases(&self, leading: &mut Leading, state: &State) {
        let Some(cluster) = &state.cluster else { return };

        let mut commands = Vec::new();
        if let Some(pause) = &state.pause
            && pause.window.until <= self.proposer.now(state)
        {
            commands.push((Proposed::Resume, LeaseCommand::Resume { expired: Some(pause.window.until) }));
        }

        let outdated = self.outdated_sessions(leading, state, cluster.timing);
        if !outdated.is_empty() {
            commands.push((Proposed::Retime, LeaseCommand::Retime(outdated)));
        }

        let confirmed = confirmed_sessions(leading, state);
        if !confirmed.is_empty() {
            commands.push((Proposed::Settle, LeaseCommand::Settle(confirmed)));
        }

        for (kind, command) in commands {
            if leading.proposed.is_due(clock::monotonic(), kind.clone(), PROPOSAL_REPEAT) {
                self.propose(kind, Command::Lease(command));
            }
        }
    }

    /// The sessions that can change to `timing` now. A shorter lease waits until it outlasts an election among the voters.
    fn outdated_sessions(&self, leading: &Leading, state: &State, timing: Timing) -> Vec<SessionId> {
        let differs = |session: &&Session| session.current_terms().timing != LeaseTiming::from(timing);
        let mut outdated: Vec<&Session> = state.sessions.values().filter(differs).collect();

        // R15: a guard without epochs keeps the TTL with which its session was opened.
        outdated.retain(|session| reported_lease(leading, session.id).is_some());

        if !outdated.is_empty() && !self.elections_fit(leading, state, timing) {
            outdated.retain(|session| session.current_terms().timing.ttl_ms <= timing.lease_ttl_ms);
        }
        outdated.into_iter().map(|session| session.id).collect()
    }

    /// Whether a majority of the voters is up, and `timing` outlasts an election with the timeouts that they use now (R15).
    fn elections_fit(&self, leading: &Leading, state: &State, timing: Timing) -> bool {
        let up = self.raft.status().up();
        if !state.membership.is_majority(|voter| up.contains(&voter)) {
            return false;
        }

        let timeout_in_use = |voter| {
            if voter == self.me {
                Some(self.raft.election_max_ms())
            } else {
                leading.election_timeouts.get(&voter).copied()
            }
        };
        let fits =
            |voter: &NodeId| timeout_in_use(*voter).is_some_and(|max_ms| timing.outlasts_election(max_ms));
        state.membership.voters().intersection(&up).all(fits)
    }
}

/// The unsettled sessions whose guards have confirmed their current epoch.
fn confirmed_sessions(leading: &Leading, state: &State) -> Vec<(SessionId, Epoch)> {
    let mut confirmed = Vec::new();

    for session in state.sessions.values() {
        if let Some(terms) = session.terms
            && !terms.is_settled()
            && reported_lease(leading, session.id).is_some_and(|lease| lease.epoch == terms.epoch)
        {
            confirmed.push((session.id, terms.epoch));
        }
    }
    confirmed
}

/// `None` until a heartbeat has shown that the guard supports epochs.
fn reported_lease(leading: &Leading, session: SessionId) -> Option<LeaseReport> {
    leading.detector.health(clock::host_now(), session)?.guard?.lease
}

//! Applies the cluster's timing to open sessions, ends an expired pause, and settles shortened leases (LEASES.md R15, R16).

use muster_base::clock;
use muster_core::command::Command;
use muster_core::id::{Epoch, SessionId};
use muster_core::lease::{LeaseReport, LeaseTiming};
use muster_core::state::pause::LeaseCommand;
use muster_core::state::session::Session;
use muster_core::state::{State, features};
use muster_core::time::Timing;

use super::{Controller, Leading, PROPOSAL_REPEAT, Proposed};

impl Controller {
    pub(super) fn look_after_leases(&self, leading: &mut Leading, state: &State) {
        let Some(cluster) =
            state.cluster.as_ref().filter(|_| state.has_features(features::LEVEL_9_LEASE_EPOCHS))
        else {
            return;
        };
        let until = state.pause.as_ref().map(|pause| pause.window.until);
        let expired = until.filter(|until| *until <= self.proposer.now(state));
        let outdated = self.outdated_sessions(leading, state, cluster.timing);
        let confirmed = confirmed_sessions(leading, state);
        let due = [
            expired.map(|_| (Proposed::Resume, LeaseCommand::Resume { expired })),
            (!outdated.is_empty()).then_some((Proposed::Retime, LeaseCommand::Retime(outdated))),
            (!confirmed.is_empty()).then_some((Proposed::Settle, LeaseCommand::Settle(confirmed))),
        ];
        for (kind, command) in due.into_iter().flatten() {
            if leading.proposed.is_due(clock::monotonic(), kind.clone(), PROPOSAL_REPEAT) {
                self.propose(kind, Command::Lease(command));
            }
        }
    }

    /// The sessions that can change to `timing` now. A shorter lease waits until it outlasts an election among the voters.
    fn outdated_sessions(&self, leading: &Leading, state: &State, timing: Timing) -> Vec<SessionId> {
        let differs = |session: &&Session| session.current_terms().timing != LeaseTiming::from(timing);
        let mut outdated: Vec<&Session> = state.sessions.values().filter(differs).collect();
        outdated.retain(|session| reported_lease(leading, session.id).is_some());
        if !outdated.is_empty() && !self.elections_fit(leading, state, timing) {
            outdated.retain(|session| session.current_terms().timing.ttl_ms <= timing.lease_ttl_ms);
        }
        outdated.into_iter().map(|session| session.id).collect()
    }

    fn elections_fit(&self, leading: &Leading, state: &State, timing: Timing) -> bool {
        let voters = state.membership.voters();
        let up = self.raft.status().up();
        let in_use = |voter| {
            if voter == self.me {
                Some(self.raft.election_max_ms())
            } else {
                leading.election_timeouts.get(&voter).copied()
            }
        };
        state.membership.is_majority(|voter| up.contains(&voter))
            && voters
                .intersection(&up)
                .all(|voter| in_use(*voter).is_some_and(|max_ms| timing.outlasts_election(max_ms)))
    }
}

/// The unsettled sessions whose guards have confirmed their current epoch.
fn confirmed_sessions(leading: &Leading, state: &State) -> Vec<(SessionId, Epoch)> {
    let unsettled = state
        .sessions
        .values()
        .filter_map(|session| Some((session.id, session.terms.filter(|terms| !terms.is_settled())?.epoch)));
    unsettled
        .filter(|(id, epoch)| reported_lease(leading, *id).is_some_and(|lease| lease.epoch == *epoch))
        .collect()
}

/// `None` until a heartbeat has shown that the guard supports epochs.
fn reported_lease(leading: &Leading, session: SessionId) -> Option<LeaseReport> {
    leading.detector.health(clock::host_now(), session)?.guard?.lease
}

//! Ends the waits of promotable services, restores and release commands. Every other step is taken when a report is applied.

use std::time::Duration;

use muster_base::clock;
use muster_core::command::Command;
use muster_core::state::State;
use muster_core::state::replica_sets::PromotionCommand;

use super::{Controller, Leading, PROPOSAL_REPEAT, Proposed};

/// The shortest wait is five seconds, and each check evaluates every promotable service.
const CHECK_INTERVAL: Duration = Duration::from_millis(400);

impl Controller {
    pub(super) fn advance_replica_sets(&self, leading: &mut Leading, state: &State) {
        if !leading.sets_checked.is_due(clock::monotonic(), (), CHECK_INTERVAL) {
            return;
        }

        // An empty `KeepServices` changes no service, and ends the waits that have expired.
        if state.has_expired_wait(self.proposer.now(state))
            && leading.proposed.is_due(clock::monotonic(), Proposed::EndWaits, PROPOSAL_REPEAT)
        {
            self.propose(Proposed::EndWaits, Command::KeepServices { services: Vec::new() });
        }

        for service in state.overdue_replica_sets(self.proposer.now(state)) {
            let kind = Proposed::Advance(service.clone());
            if leading.proposed.is_due(clock::monotonic(), kind.clone(), PROPOSAL_REPEAT) {
                let advance =
                    Command::Promotion { service: service.clone(), command: PromotionCommand::Advance };
                self.propose(kind, advance);
            }
        }
    }
}

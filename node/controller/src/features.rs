//! Sets the active feature level to that of the oldest agent: a feature becomes active once every agent supports it.

use muster_core::command::Command;
use muster_core::state::State;

use super::{Controller, Leading, PROPOSAL_REPEAT, Proposed};
use muster_base::clock;

impl Controller {
    pub(super) fn raise_features(&self, leading: &mut Leading, state: &State) {
        let Some(to) = state.features_to_raise() else { return };
        if leading.proposed.is_due(clock::monotonic(), Proposed::Features, PROPOSAL_REPEAT) {
            self.propose(Proposed::Features, Command::RaiseFeatures { to });
        }
    }
}

//! Activates the feature level of this release.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_base::clock;
use muster_core::id::NodeId;
use muster_core::state::State;

use super::{Controller, Leading, PROPOSAL_REPEAT, Proposed};

/// A node that has not responded for this long does not delay the start from an old state. An older agent would exit at the raise.
const LOST_AFTER: Duration = Duration::from_secs(5);

impl Controller {
    pub(super) fn raise_features(&self, leading: &mut Leading, state: &State) {
        let now = clock::monotonic();
        let responding =
            (state.awaits_raise() && now - leading.since >= LOST_AFTER).then(|| self.responding_nodes());
        let Some(command) = state.due_raise(responding.as_ref()) else { return };
        if leading.proposed.is_due(now, Proposed::Features, PROPOSAL_REPEAT) {
            self.propose(Proposed::Features, command);
        }
    }

    /// This node, and those to which it sends the log.
    fn responding_nodes(&self) -> BTreeSet<NodeId> {
        let mut nodes = self.followers.now();
        nodes.insert(self.me);
        for (member, age) in self.raft.status().since_ack {
            if age.is_some_and(|age| age < LOST_AFTER) {
                nodes.insert(NodeId(member));
            }
        }
        nodes
    }
}

//! The loss of all ordinary members, and the promotion of a read-only standby (P14).

use muster_core::promotion::{MemberId, ReplicaSet};

use crate::database::Flaw;
use crate::world::{World, node_of};

/// The rounds that the operator waits for the standby's response.
const RESPONSE_ROUNDS: usize = 6;

/// The nodes of the members that are not read-only.
fn ordinary_nodes(set: &ReplicaSet) -> Vec<usize> {
    set.members.keys().filter(|id| !set.is_read_only(**id)).filter_map(|id| node_of(set, *id)).collect()
}

impl World {
    /// The lost region may keep running.
    pub fn take_over(&mut self) {
        let Some(standby) = self.set.members.keys().copied().find(|id| self.set.is_read_only(*id)) else {
            return;
        };
        let survives = self.random.percent(30);
        for index in ordinary_nodes(&self.set) {
            self.lose_host(index, survives);
        }
        (0..RESPONSE_ROUNDS).for_each(|_| self.act());
        self.promote_on_request(standby, true);
    }

    /// `service promote`.
    pub fn promote_on_request(&mut self, member: MemberId, accepts_loss: bool) {
        let was_read_only = self.set.is_read_only(member);
        let is_unmarked = was_read_only && self.has(Flaw::UnmarkedTakeover);
        self.request(|set, context| {
            let next_member = set.next_member;
            let change = set.request_promotion(context, member, accepts_loss)?;
            if is_unmarked {
                set.next_member = next_member;
            }
            Ok(change)
        });
        if was_read_only && self.set.is_primary(member) {
            self.ledger.takeover = Some((self.revision(), self.set.timeline));
        }
    }

    /// Whether the backup of this revision precedes a takeover of which none of its ordinary members has learned. Restoring it is
    /// a decision to lose writes.
    pub fn hides_takeover(&self, revision: usize) -> bool {
        self.ledger.takeover.is_some_and(|(since, timeline)| {
            let has_followed = |index: &usize| self.nodes[*index].disk.followed >= timeline;
            revision < since && !ordinary_nodes(&self.history[revision]).iter().any(has_followed)
        })
    }
}

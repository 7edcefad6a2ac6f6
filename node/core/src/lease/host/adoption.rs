//! Decides when the host may adopt a newer voter list (R3).
//!
//! The host adopts a newer membership, together with its contents, when acks from a majority of the list that it *currently
//! holds* name it. A joint membership needs a majority of both voter sets. A voter vouches for a list by sending it. Voters
//! that send different contents under the same ID vouch for different lists, so one voter's false, corrupt or stale list never
//! reaches a majority.

use std::sync::Arc;

use crate::id::NodeId;
use crate::lease::message::{ListVersion, MAX_LISTED, VoterList};
use crate::lease::rules::Rules;

/// The newest list that each voter sent along with its acks.
#[derive(Clone, Debug, Default)]
pub(super) struct Offers(Vec<Offer>);

/// A list for which one voter vouches.
#[derive(Clone, Debug)]
struct Offer {
    voter: NodeId,
    list: Arc<VoterList>,
}

impl Offers {
    /// Records the list that `voter` vouches for, replacing its earlier offer unless that one is newer. Returns whether the
    /// offer was stored.
    pub(super) fn record(&mut self, held: ListVersion, voter: NodeId, list: &Arc<VoterList>) -> bool {
        if list.version() <= held || !list.is_well_formed() {
            return false;
        }

        if let Some(earlier) = self.0.iter_mut().find(|offer| offer.voter == voter) {
            if earlier.list.version() > list.version() || earlier.list == *list {
                return false;
            }
            earlier.list = Arc::clone(list);
            return true;
        }

        if self.0.len() >= MAX_LISTED {
            return false;
        }
        self.0.push(Offer { voter, list: Arc::clone(list) });
        true
    }

    /// The newest list for which a majority of `held` vouches.
    pub(super) fn adoptable<R: Rules>(&self, held: &VoterList) -> Option<Arc<VoterList>> {
        let has_majority = |list: &Arc<VoterList>| {
            let has_offered = |voter| self.0.iter().any(|offer| offer.voter == voter && offer.list == *list);
            !R::LIST_NEEDS_MAJORITY || held.membership.is_majority(has_offered)
        };
        self.lists().filter(|list| has_majority(list)).max_by_key(|list| list.version()).cloned()
    }

    /// Discards the offers that are not newer than `held`.
    pub(super) fn forget_older(&mut self, held: ListVersion) {
        self.0.retain(|offer| offer.list.version() > held);
    }

    pub(super) fn lists(&self) -> impl Iterator<Item = &Arc<VoterList>> {
        self.0.iter().map(|offer| &offer.list)
    }
}

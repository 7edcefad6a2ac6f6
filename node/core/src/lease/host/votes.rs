//! Tracks each voter's acks and computes the latest send time that a majority has acknowledged (R3).

use crate::id::{Epoch, MembershipId, NodeId};
use crate::lease::membership::{MAX_VOTERS, Membership, majority_of};
use crate::lease::message::MAX_LISTED;
use crate::time::HostInstant;

/// The newest ack of one voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Vote {
    /// The voter: votes count per voter id, never per address.
    pub(super) voter: NodeId,
    /// The membership that its ack named.
    pub(super) membership: MembershipId,
    /// The newest heartbeat that it acked under that membership.
    pub(super) seq: u64,
    /// The epoch and the length of its grant; `None` in epoch 0.
    pub(super) grant: Option<(Epoch, u32)>,
}

/// The newest ack of each voter. Capacity for all voters of a joint membership is preallocated.
#[derive(Clone, Debug)]
pub(super) struct Votes(Vec<Vote>);

impl Votes {
    pub(super) fn new() -> Self {
        Self(Vec::with_capacity(MAX_LISTED))
    }

    /// Records an ack. It is ignored if it names an older membership than the voter's last ack, or the same membership and no
    /// newer heartbeat.
    pub(super) fn record(&mut self, vote: Vote) {
        if let Some(known) = self.0.iter_mut().find(|known| known.voter == vote.voter) {
            if (known.membership, known.seq) < (vote.membership, vote.seq) {
                *known = vote;
            }
        } else if self.0.len() < MAX_LISTED {
            self.0.push(vote);
        }
    }

    /// Removes the votes of the voters for which `keep` returns false.
    pub(super) fn retain(&mut self, keep: impl Fn(NodeId) -> bool) {
        self.0.retain(|vote| keep(vote.voter));
    }

    /// The latest time up to which a majority of every set of voters covers the lease. `covers` returns the end of one
    /// vote's grant, or `None` if the vote does not count.
    pub(super) fn majority_covers(
        &self,
        membership: &Membership,
        covers: impl Fn(&Vote) -> Option<HostInstant>,
    ) -> Option<HostInstant> {
        let mut covered: Option<HostInstant> = None;

        for voters in &membership.configs {
            // An array, because recording an ack must not allocate.
            let mut ends = [HostInstant::default(); MAX_VOTERS];
            let mut found = 0;
            let votes = self.0.iter().filter(|vote| voters.contains(&vote.voter));
            for (slot, end) in ends.iter_mut().zip(votes.filter_map(&covers)) {
                *slot = end;
                found += 1;
            }

            let ends = &mut ends[..found];
            ends.sort_unstable_by_key(|end| std::cmp::Reverse(end.boottime_ns));
            let latest_majority = ends.get(..majority_of(voters.len()))?;

            // The two clocks may order the ends differently, so the earliest is taken on each clock.
            for &end in latest_majority {
                covered = Some(covered.map_or(end, |so_far| so_far.earliest(end)));
            }
        }
        covered
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Vote> + '_ {
        self.0.iter().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Votes {
        /// With equal grants, the lease rests on the newest heartbeat that a majority has acked.
        fn majority_seq(&self, membership: &Membership, counts: impl Fn(&Vote) -> bool) -> Option<u64> {
            let covers = |vote: &Vote| counts(vote).then(|| HostInstant::both(vote.seq));
            self.majority_covers(membership, covers).map(|end| end.raw_ns)
        }
    }

    fn votes(of: &[(u64, u64, u64)]) -> Votes {
        let mut votes = Votes::new();
        for &(voter, membership, seq) in of {
            votes.record(Vote {
                voter: NodeId(voter),
                membership: MembershipId(membership),
                seq,
                grant: None,
            });
        }
        votes
    }

    #[test]
    fn lease_base_is_the_newest_heartbeat_that_a_majority_reached() {
        let three = Membership::uniform(MembershipId(1), [1, 2, 3].map(NodeId));
        assert_eq!(votes(&[(1, 1, 9)]).majority_seq(&three, |_| true), None);
        assert_eq!(votes(&[(1, 1, 9), (3, 1, 4)]).majority_seq(&three, |_| true), Some(4));
        assert_eq!(votes(&[(1, 1, 9), (2, 1, 6), (3, 1, 4)]).majority_seq(&three, |_| true), Some(6));
        assert_eq!(votes(&[(1, 1, 9), (1, 1, 8), (7, 1, 6)]).majority_seq(&three, |_| true), None);
    }

    #[test]
    fn a_joint_base_is_the_older_of_both_halves() {
        let joint = Membership::joint(MembershipId(1), [1, 2, 3].map(NodeId), [3, 4, 5].map(NodeId));
        let all = votes(&[(1, 1, 9), (2, 1, 8), (3, 1, 7), (4, 1, 3)]);
        assert_eq!(all.majority_seq(&joint, |_| true), Some(3));
    }

    #[test]
    fn an_ack_under_an_older_membership_is_stale() {
        let one = Membership::uniform(MembershipId(2), [NodeId(1)]);
        let moved = votes(&[(1, 2, 5), (1, 1, 9)]);
        assert_eq!(moved.majority_seq(&one, |vote| vote.membership == MembershipId(2)), Some(5));
    }
}

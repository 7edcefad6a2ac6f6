//! Which voters answer now.

use std::time::Duration;

use futures::future::join_all;
use muster_core::id::{MembershipId, NodeId};
use muster_core::state::State;
use muster_proto::v1;
use tokio::time::Instant;

use super::Operations;
use muster_base::clock;

/// How long a voter may take to show that it is there, and how long that is news.
const PROBE_TIMEOUT: Duration = Duration::from_millis(400);

/// What was found last.
pub(super) struct VoterProbe {
    at: Instant,
    membership: MembershipId,
    voters: Vec<NodeId>,
}

impl VoterProbe {
    fn is_fresh(&self, membership: MembershipId, now: Instant) -> bool {
        self.membership == membership && now < self.at + PROBE_TIMEOUT
    }
}

impl Operations {
    /// The voters that answer, this node included. All who want to know at the same time ask once: without a quorum that
    /// is every write that waits.
    pub(super) async fn reachable_voters(&self, state: &State) -> Vec<NodeId> {
        let mut last = self.voter_probe.lock().await;
        let membership = state.membership.id;
        if let Some(probe) = last.as_ref().filter(|probe| probe.is_fresh(membership, clock::monotonic())) {
            return probe.voters.clone();
        }
        let voters = self.probe_voters(state).await;
        *last = Some(VoterProbe { at: clock::monotonic(), membership, voters: voters.clone() });
        voters
    }

    async fn probe_voters(&self, state: &State) -> Vec<NodeId> {
        let me = self.handles.me;
        let probes = state.membership.voters().into_iter().map(|voter| async move {
            if voter == me {
                return Some(voter);
            }
            let mut client = self.handles.peers.cluster(voter).ok()?;
            let asked = client.get_raft(v1::GetRaftRequest { stale: true });
            let answered = tokio::time::timeout(PROBE_TIMEOUT, asked).await;
            matches!(answered, Ok(Ok(_))).then_some(voter)
        });
        join_all(probes).await.into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_found_holds_for_a_moment_and_for_the_same_voters() {
        let probe = VoterProbe { at: clock::monotonic(), membership: MembershipId(1), voters: Vec::new() };
        let is_fresh = |(id, ms)| probe.is_fresh(MembershipId(id), probe.at + Duration::from_millis(ms));
        assert_eq!([(1, 399), (1, 400), (2, 0)].map(is_fresh), [true, false, false]);
    }
}

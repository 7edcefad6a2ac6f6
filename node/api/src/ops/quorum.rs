//! Determines which voters are reachable and whether they form a quorum.

use std::time::Duration;

use futures::future::join_all;
use muster_core::control_plane::is_link_slow;
use muster_core::id::{MembershipId, NodeId};
use muster_core::lease::membership::majority_of;
use muster_core::state::State;
use tokio::time::Instant;

use super::Operations;
use muster_auth::api_error::ApiError;
use muster_base::clock;

/// How long the result of a probe is reused.
const PROBE_VALID: Duration = Duration::from_millis(400);

/// The result of the last probe.
pub(super) struct VoterProbe {
    at: Instant,
    membership: MembershipId,
    voters: Vec<NodeId>,
}

impl VoterProbe {
    fn is_fresh(&self, membership: MembershipId, now: Instant) -> bool {
        self.membership == membership && now < self.at + PROBE_VALID
    }
}

impl Operations {
    /// Distinguishes an election from a lost quorum by probing all voters.
    pub(super) async fn no_leader_error(&self) -> ApiError {
        let state = self.state();
        let reachable = self.reachable_voters(&state).await;
        let enough = state.membership.is_majority(|voter| reachable.contains(&voter));
        if state.membership.configs.is_empty() {
            return ApiError::NoLeader(format!(
                "{} has not received the list of voters yet",
                self.handles.name
            ));
        }
        if enough {
            let voters = state.membership.voters().len();
            return ApiError::NoLeader(format!("{} of {voters} voters reachable", reachable.len()));
        }
        ApiError::NoQuorum {
            reachable: reachable.len(),
            voters: state.membership.voters().len(),
            from: self.handles.name.to_string(),
        }
    }

    /// The voters that respond, including this node. Concurrent callers share one probe, because without a quorum every waiting
    /// write calls this.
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
        let limit = self.handles.peers.call_timeout();
        let probes =
            state.membership.voters().into_iter().map(|voter| async move {
                (voter == me || self.responds(voter, limit).await).then_some(voter)
            });
        join_all(probes).await.into_iter().flatten().collect()
    }
}

/// How many voters may still fail before the quorum is lost; negative when it is lost already. In a joint membership the weaker
/// voter set counts.
pub(super) fn margin(state: &State, alive: impl Fn(NodeId) -> bool) -> i32 {
    let of = |voters: &std::collections::BTreeSet<NodeId>| {
        let up = voters.iter().filter(|voter| alive(**voter)).count();
        let difference = |a: usize, b: usize| i32::try_from(a - b).unwrap_or(i32::MAX);
        let needed = majority_of(voters.len());
        if up >= needed { difference(up, needed) } else { -difference(needed, up) }
    };
    state.membership.configs.iter().map(of).min().unwrap_or_default()
}

/// The [`margin`] that remains when any voter may become the leader, and can then count only on its fast links. Slow links
/// do not make it negative, because the current leader may not depend on them.
pub(super) fn margin_over_fast_links(state: &State, alive: impl Fn(NodeId) -> bool) -> i32 {
    let as_leader =
        |leader| margin(state, |voter| alive(voter) && !is_link_slow(state, leader, voter)).max(0);
    let leaders = state.membership.voters().into_iter().filter(|voter| alive(*voter));
    leaders.map(as_leader).fold(margin(state, &alive), i32::min)
}

#[cfg(test)]
mod tests {
    use muster_core::lease::membership::Membership;

    use super::*;

    #[test]
    fn joint_membership_has_the_margin_of_its_weaker_side() {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let mut state =
            State { membership: Membership::uniform(MembershipId(1), ids(&[1, 2, 3])), ..State::default() };
        assert_eq!(margin(&state, |_| true), 1);
        assert_eq!(margin(&state, |n| n.0 < 3), 0);
        assert_eq!(margin(&state, |n| n.0 == 1), -1);
        state.membership = Membership::joint(MembershipId(2), ids(&[1]), ids(&[1, 2, 3]));
        assert_eq!(margin(&state, |_| true), 0);
    }

    #[test]
    fn voter_probe_is_cached_briefly_and_per_membership() {
        let probe = VoterProbe { at: clock::monotonic(), membership: MembershipId(1), voters: Vec::new() };
        let is_fresh = |(id, ms)| probe.is_fresh(MembershipId(id), probe.at + Duration::from_millis(ms));
        assert_eq!([(1, 399), (1, 400), (2, 0)].map(is_fresh), [true, false, false]);
    }
}

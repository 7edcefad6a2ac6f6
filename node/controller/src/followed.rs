//! Checks that the nodes outside Raft follow the log, using each member's list of followers. A node that follows no
//! member, because of outdated addresses or a firewall, would not learn of its placements.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_core::id::NodeId;
use muster_core::state::State;
use muster_core::time::Timing;
use tokio::time::Instant;

/// Added to the lease TTL, within which a node finds another member when its source is lost.
const PATIENCE: Duration = Duration::from_secs(2);
/// Members are queried at least this many times in each TTL, so one response may be lost.
const REPORTS_PER_TTL: u32 = 2;

/// This leader's information about the nodes outside Raft.
#[derive(Debug, Default)]
pub(super) struct Followed(BTreeMap<NodeId, LastReport>);

/// When a node was last reported as following; before the first report, when it was first checked.
#[derive(Clone, Copy, Debug)]
struct LastReport {
    at: Instant,
    follows: bool,
}

/// A node that no member currently reports as a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Missed {
    pub node: NodeId,
    /// This has lasted too long for the node to count as following the log.
    pub is_not_replicating: bool,
}

impl Followed {
    /// Records the followers that a member has reported.
    pub fn record_followers(&mut self, at: Instant, followers: impl IntoIterator<Item = NodeId>) {
        self.0.extend(followers.into_iter().map(|node| (node, LastReport { at, follows: true })));
    }

    /// The nodes outside Raft whose agents are running, but which follow no member.
    pub fn missed(&mut self, at: Instant, state: &State, is_there: impl Fn(NodeId) -> bool) -> Vec<Missed> {
        // Sessions keep the timing with which they were opened, and members are queried as rarely as those timings allow.
        let declared = state.cluster.as_ref().map_or(Timing::LAN, |cluster| cluster.timing).ttl();
        let ttl = state.sessions.values().map(|session| session.timing.ttl()).fold(declared, Duration::max);

        let is_outside = |node: &NodeId| is_there(*node) && !state.is_in_raft(*node);
        self.0.retain(|node, _| is_outside(node));

        let mut missed = Vec::new();
        for node in state.nodes.keys().copied().filter(is_outside) {
            let report = *self.0.entry(node).or_insert(LastReport { at, follows: false });
            let silence = at.saturating_duration_since(report.at);
            if !report.follows || silence >= ttl / REPORTS_PER_TTL {
                missed.push(Missed { node, is_not_replicating: silence >= ttl + PATIENCE });
            }
        }
        missed
    }
}

#[cfg(test)]
mod tests {
    use muster_core::id::SessionId;

    use super::*;
    use crate::agents::tests::cluster;

    #[test]
    fn node_without_a_follow_stream_becomes_not_replicating() {
        let (mut state, _) = cluster(&[Some(0), Some(0)]);
        let (first, second) = (NodeId(1), NodeId(2));
        state.standbys.insert(first);
        let begin = Instant::now();
        let after = |ms| begin + Duration::from_millis(ms);
        let missed = |is_not_replicating| [Missed { node: second, is_not_replicating }];
        let mut followed = Followed::default();

        assert_eq!(
            followed.missed(begin, &state, |_| true),
            missed(false),
            "a new leader has heard of nobody"
        );
        followed.record_followers(after(100), [first, second]);
        assert_eq!(followed.missed(after(550), &state, |_| true), []);
        assert_eq!(
            followed.missed(after(600), &state, |_| true),
            missed(false),
            "it may look for another one"
        );
        assert_eq!(followed.missed(after(3050), &state, |_| true), missed(false));
        assert_eq!(followed.missed(after(3100), &state, |_| true), missed(true));
        followed.record_followers(after(3200), [second]);
        assert_eq!(followed.missed(after(3300), &state, |_| true), []);
        assert_eq!(followed.missed(after(9000), &state, |_| false), [], "its agent is gone");
        assert_eq!(followed.missed(after(9999), &state, |_| true), missed(false), "it has just come back");
    }

    #[test]
    fn follower_check_interval_follows_the_longest_lease() {
        let (mut state, _) = cluster(&[Some(0), Some(0)]);

        state.standbys.insert(NodeId(1));
        // It was opened before the timing was shortened.
        state.sessions.get_mut(&SessionId(101)).unwrap().timing.lease_ttl_ms = 10_000;
        let begin = Instant::now();
        let mut followed = Followed::default();
        followed.record_followers(begin, [NodeId(2)]);
        let mut missed = |ms| followed.missed(begin + Duration::from_millis(ms), &state, |_| true);
        assert_eq!(missed(4999), []);
        assert_eq!(missed(11_999), [Missed { node: NodeId(2), is_not_replicating: false }]);
        assert_eq!(missed(12_000), [Missed { node: NodeId(2), is_not_replicating: true }]);
    }
}

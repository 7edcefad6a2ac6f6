//! Records when each peer last acknowledged this node as its leader, using the send time of the acknowledged request.
//!
//! openraft tracks this too, but matches responses to requests by log ID, which several requests can share. This module
//! matches them by their order on the stream. A request that wrongly counted as acknowledged would let a deposed leader
//! serve a read (decision 4).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use muster_core::lease::membership::majority_of;
use muster_proto::v1;
use openraft::raft::{AppendError, AppendResult};
use tokio::time::Instant;

use super::types::TypeConfig;
use muster_base::clock;

/// When a request was sent, and in which term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Sent {
    pub(super) term: u64,
    pub(super) at: Instant,
}

impl Sent {
    pub(super) fn now(request: &v1::AppendRequest) -> Self {
        Self { term: request.vote.map_or(0, |vote| vote.term), at: clock::monotonic() }
    }
}

/// The latest acknowledgement of this node's leadership from each peer. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct ReadQuorum(Arc<Mutex<BTreeMap<u64, Sent>>>);

impl ReadQuorum {
    /// Records a peer's response. A peer whose log differs still acknowledges the leadership.
    pub(super) fn note(&self, peer: u64, sent: Sent, answer: &AppendResult<TypeConfig>) {
        if !matches!(answer, Err(AppendError::HigherVote(_))) {
            let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            all.entry(peer).and_modify(|known| *known = sent.max(*known)).or_insert(sent);
        }
    }

    /// Whether a majority of each voter set has responded to a request that this node sent at or after `since`, in the same term.
    pub(super) fn is_confirmed(&self, me: u64, voters: &[BTreeSet<u64>], since: Sent) -> bool {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let confirms = |id: &&u64| {
            **id == me || all.get(id).is_some_and(|sent| sent.term == since.term && sent.at >= since.at)
        };
        voters.iter().all(|set| set.iter().filter(confirms).count() >= majority_of(set.len()))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::raft::types::Vote;

    #[test]
    fn read_quorum_needs_fresh_same_term_acks_from_both_voter_sets() {
        let (read_quorum, begin) = (ReadQuorum::default(), clock::monotonic());
        let sent = |term, ms| Sent { term, at: begin + Duration::from_millis(ms) };
        read_quorum.note(2, sent(5, 9), &Ok(None));
        read_quorum.note(2, sent(5, 1), &Ok(None));
        read_quorum.note(3, sent(5, 20), &Err(AppendError::HigherVote(Vote::new(6, 3))));
        let voters = [[1, 2, 3].into(), [1, 3, 4].into()];
        let confirms = |since| read_quorum.is_confirmed(1, &voters[..1], since);
        assert_eq!([sent(5, 8), sent(5, 10), sent(4, 8)].map(confirms), [true, false, false]);
        assert!(!read_quorum.is_confirmed(1, &voters, sent(5, 8)));
    }
}

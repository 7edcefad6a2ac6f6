//! The rules for a voter whose disk has returned to an earlier time (LEASES.md R27). It may have forgotten votes that it gave and
//! entries that it helped to commit, so it must not complete a majority with voters that know neither.

use std::collections::{BTreeMap, BTreeSet};

/// The term and the index of a log entry. Raft compares logs in this order.
pub type LogPosition = (u64, u64);

/// The Raft state on a node's disk. Both fields only grow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Stored {
    /// The term of its vote.
    pub term: u64,
    /// The last entry of its log.
    pub log: LogPosition,
}

impl Stored {
    /// The larger value of each field.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        Self { term: self.term.max(other.term), log: self.log.max(other.log) }
    }

    /// Whether a node with this state has lost some of the state that it is `known` to have stored.
    #[must_use]
    pub fn is_rollback_of(self, known: Self) -> bool {
        self.merge(known) != self
    }
}

/// The progress of a voter from the detection of its rollback until it has all committed entries again.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Recovery {
    me: u64,
    /// The voters: one set, or two during a change.
    voters: Vec<BTreeSet<u64>>,
    /// The state of the other nodes, as they have shown it since the detection.
    heard: BTreeMap<u64, Stored>,
    /// The first call of the leader with the highest term.
    first_call: Option<LeaderCall>,
    /// The term of the latest leader whose entries it accepts.
    admitted: Option<u64>,
    /// The position up to which a leader has to replicate.
    target: Option<LogPosition>,
}

/// The term and the commit position in a leader's call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct LeaderCall {
    term: u64,
    committed: LogPosition,
}

impl Recovery {
    /// Begins the recovery of the node `me`.
    #[must_use]
    pub fn new(me: u64, voters: Vec<BTreeSet<u64>>) -> Self {
        Self { me, voters, heard: BTreeMap::new(), first_call: None, admitted: None, target: None }
    }

    /// Records the state that another node has shown in a request for a vote or in a response to one.
    pub fn hear(&mut self, node: u64, shown: Stored) {
        let known = self.heard.entry(node).or_default();
        *known = known.merge(shown);
    }

    /// The voters that have not shown their state.
    #[must_use]
    pub fn awaited(&self) -> BTreeSet<u64> {
        self.voters.iter().flatten().copied().filter(|node| self.is_awaited(*node)).collect()
    }

    fn is_awaited(&self, node: u64) -> bool {
        node != self.me && !self.heard.contains_key(&node)
    }

    /// Whether every majority that this node was part of includes a voter that has shown its state.
    fn has_heard_enough(&self) -> bool {
        self.voters.iter().filter(|voters| voters.contains(&self.me)).all(|voters| {
            let awaited = voters.iter().filter(|node| self.is_awaited(**node)).count();
            // This node and the awaited voters together must not be a majority.
            awaited == 0 || 2 * (awaited + 1) <= voters.len()
        })
    }

    /// Whether this node's vote may count for a candidate, which can be the node itself. `claim` has the term of the election.
    #[must_use]
    pub fn may_vote_for(&self, candidate: u64, claim: Stored) -> bool {
        let mut others = self.heard.iter().filter(|(node, _)| **node != candidate);
        self.has_heard_enough() && others.all(|(_, other)| other.term < claim.term && other.log <= claim.log)
    }

    /// Whether this node may accept entries from the leader of `term`. A leader that this node has helped to replace must not
    /// regain a majority. One that commits without this node has not been replaced.
    pub fn admit(&mut self, leader: u64, term: u64, committed: LogPosition) -> bool {
        // A new leader knows the commit position only after it has committed an entry of its own.
        let (committed_term, _) = committed;
        let is_established = committed_term == term;
        if is_established {
            self.hear(leader, Stored { term, log: committed });
        }

        let first_call = match self.first_call {
            Some(known) if known.term >= term => known,
            Some(_) | None => LeaderCall { term, committed },
        };
        self.first_call = Some(first_call);

        let commits_without_me = term == first_call.term && committed > first_call.committed;
        if !commits_without_me && !self.admits_snapshot(term) {
            return false;
        }

        self.admitted = Some(term);
        if is_established && self.target.is_none_or(|(target_term, _)| target_term < term) {
            self.target = Some(committed);
        }
        true
    }

    /// Whether this node may accept a snapshot from the leader of `term`. It has no commit position, unlike that leader's heartbeats.
    #[must_use]
    pub fn admits_snapshot(&self, term: u64) -> bool {
        self.admitted == Some(term)
            || (self.has_heard_enough() && self.heard.values().all(|other| other.term <= term))
    }

    /// Whether the recovery ends when the node has stored a leader's log up to `matched`.
    #[must_use]
    pub fn ends_at(&self, matched: LogPosition) -> bool {
        self.target.is_some_and(|target| matched >= target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_waits_until_silent_voters_and_the_node_are_no_majority() {
        for (count, needed) in [(1, 0), (2, 1), (3, 2), (4, 2), (5, 3), (7, 4)] {
            let mut recovery = Recovery::new(1, vec![(1..=count).collect()]);
            for heard in 0..count {
                assert_eq!(recovery.has_heard_enough(), heard >= needed, "{heard} of {count} voters");
                recovery.hear(heard + 2, Stored::default());
            }
        }
        assert!(Recovery::new(9, vec![(1..=3).collect()]).admit(1, 1, (1, 1)), "a standby has not voted");
    }

    #[test]
    fn a_snapshot_is_accepted_from_a_leader_that_commits_without_the_node() {
        let mut recovery = Recovery::new(1, vec![(1..=3).collect()]);
        assert!(!recovery.admits_snapshot(4) && !recovery.admit(2, 4, (4, 10)));
        assert!(recovery.admit(2, 4, (4, 11)) && recovery.admits_snapshot(4) && !recovery.admits_snapshot(3));
        assert!(recovery.admit(2, 4, (4, 99)) && recovery.ends_at((4, 11)), "the target does not move");
    }
}

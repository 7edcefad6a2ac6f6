//! The majority time: the latest instant that the wall clocks of a majority of the voters have passed.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_core::id::NodeId;
use muster_core::lease::membership::{Membership, majority_of};
use muster_core::time::Timestamp;

/// The bounds of the majority time that follow from the clocks of the voters that answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoterClocks {
    /// A majority of each set of voters has passed this instant. Ticks up to it are due.
    pub passed: Timestamp,
    /// The majority time is not later than this, whatever the clocks of the other voters show.
    pub at_most: Timestamp,
}

impl VoterClocks {
    /// Returns `None` unless `clocks` includes a majority of each set of voters.
    #[must_use]
    pub fn of(membership: &Membership, clocks: &BTreeMap<NodeId, Timestamp>) -> Option<Self> {
        if !membership.is_majority(|voter| clocks.contains_key(&voter)) {
            return None;
        }
        let majority_time = |silent: Timestamp| {
            let of_sets = membership.configs.iter().filter_map(|voters| {
                let mut times: Vec<_> =
                    voters.iter().map(|voter| *clocks.get(voter).unwrap_or(&silent)).collect();
                times.sort_unstable();
                times.into_iter().nth_back(majority_of(voters.len()) - 1)
            });
            of_sets.min()
        };
        Some(Self { passed: majority_time(Timestamp(0))?, at_most: majority_time(Timestamp(u64::MAX))? })
    }

    /// By how much the clocks of the voters that did not answer could advance the majority time.
    #[must_use]
    pub fn uncertainty(self) -> Duration {
        self.at_most.since(self.passed)
    }

    /// The bounds after `elapsed`, if no clock is stepped.
    #[must_use]
    pub fn plus(self, elapsed: Duration) -> Self {
        Self { passed: self.passed.plus(elapsed), at_most: self.at_most.plus(elapsed) }
    }
}

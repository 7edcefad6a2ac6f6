//! The operator's settings for the set of voters (LEASES.md R14). [`crate::control_plane`] carries them out.

use std::fmt;

use imbl::OrdMap;

use crate::command::Role;
use crate::id::NodeId;
use crate::state::State;
use crate::state::node::Node;

/// The number of voters until an operator sets another.
pub const DEFAULT_VOTERS: usize = 3;
/// The number of voters that `auto` chooses in a large cluster.
const AUTO_VOTERS: usize = 5;
/// The number of eligible nodes from which a cluster is large.
const AUTO_FROM_NODES: usize = 7;

/// The configured number of voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoterCount {
    /// Three, or five from seven eligible nodes on.
    Auto,
    /// 1, 3, 5 or 7.
    Fixed(u32),
}

impl VoterCount {
    /// Parses `auto`, `1`, `3`, `5` or `7`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let count = if text == "auto" { Self::Auto } else { Self::Fixed(text.parse().ok()?) };
        count.is_valid().then_some(count)
    }

    /// Whether it is `auto` or an odd number up to seven.
    #[must_use]
    pub fn is_valid(self) -> bool {
        matches!(self, Self::Auto | Self::Fixed(1 | 3 | 5 | 7))
    }
}

impl fmt::Display for VoterCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Auto => f.write_str("auto"),
            Self::Fixed(count) => write!(f, "{count}"),
        }
    }
}

/// An operator's decision about one node's vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pin {
    /// It votes whenever it is alive.
    Voter,
    /// It does not vote.
    NonVoter,
}

impl Pin {
    /// The stable name in output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Voter => "voter",
            Self::NonVoter => "non-voter",
        }
    }
}

/// The settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Voting {
    /// `None`: [`DEFAULT_VOTERS`], and votes are not moved merely to spread them over zones.
    pub count: Option<VoterCount>,
    /// The pinned nodes.
    pub pins: OrdMap<NodeId, Pin>,
}

/// A change of the settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VotingCommand {
    /// Sets the number of voters.
    SetCount(VoterCount),
    /// Pins a node, or removes its pin.
    Pin {
        /// The node.
        node: NodeId,
        /// `None`: Muster decides again.
        pin: Option<Pin>,
    },
}

impl State {
    /// Whether a node may hold a vote, regardless of its health.
    #[must_use]
    pub fn is_eligible_voter(&self, node: &Node) -> bool {
        node.role != Role::Worker && self.voting.pins.get(&node.id) != Some(&Pin::NonVoter)
    }

    /// The number of voters that the cluster should have. Lost nodes count as eligible, so a loss never lowers it.
    #[must_use]
    pub fn target_voters(&self) -> usize {
        match self.voting.count {
            None => DEFAULT_VOTERS,
            Some(VoterCount::Fixed(count)) => usize::try_from(count).unwrap_or(DEFAULT_VOTERS),
            Some(VoterCount::Auto) => {
                let eligible = self.nodes.values().filter(|node| self.is_eligible_voter(node)).count();
                let current = self.membership.configs.last().map_or(0, std::collections::BTreeSet::len);
                let needed = if current >= AUTO_VOTERS { AUTO_VOTERS } else { AUTO_FROM_NODES };
                if eligible >= needed { AUTO_VOTERS } else { DEFAULT_VOTERS }
            }
        }
    }
}

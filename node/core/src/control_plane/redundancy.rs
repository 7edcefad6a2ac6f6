//! The failures that the current voters survive.

use std::collections::BTreeSet;

use super::choice::zone_of;
use crate::id::NodeId;
use crate::state::State;

/// The zones of the voters, and the dependence of the quorum on them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Redundancy {
    /// The zones that have a voter.
    pub zones: BTreeSet<String>,
    /// Those whose loss would leave no majority of voters that are up.
    pub critical_zones: BTreeSet<String>,
    /// Whether every voter has a zone and the quorum survives the loss of any one of them.
    pub survives_any_zone: bool,
}

/// Judges the current voters; `is_up` says which of them count.
#[must_use]
pub fn redundancy(state: &State, is_up: impl Fn(NodeId) -> bool) -> Redundancy {
    let zone = |id: NodeId| state.nodes.get(&id).and_then(zone_of);
    let voters = state.membership.voters();
    let zones: BTreeSet<String> = voters.iter().filter_map(|id| zone(*id)).map(str::to_owned).collect();
    let is_critical =
        |lost: &&String| !state.membership.is_majority(|id| is_up(id) && zone(id) != Some(lost));
    let critical_zones: BTreeSet<String> = zones.iter().filter(is_critical).cloned().collect();
    let all_have_zones = !voters.is_empty() && voters.iter().all(|id| zone(*id).is_some());
    Redundancy { survives_any_zone: all_have_zones && critical_zones.is_empty(), zones, critical_zones }
}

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
    pub majority_zones: BTreeSet<String>,
    /// The zones in `majority_zones`, and those whose loss would leave a majority that depends on a slow link.
    pub critical_zones: BTreeSet<String>,
    /// Whether every voter has a zone and the quorum survives the loss of any one of them.
    pub survives_any_zone: bool,
}

/// Assesses the current voters; `is_up` selects those that count.
#[must_use]
pub fn redundancy(state: &State, is_up: impl Fn(NodeId) -> bool) -> Redundancy {
    let zone = |id: NodeId| state.nodes.get(&id).and_then(zone_of);
    let voters = state.membership.voters();
    let zones: BTreeSet<String> = voters.iter().filter_map(|id| zone(*id)).map(str::to_owned).collect();

    let mut majority_zones = BTreeSet::new();
    let mut critical_zones = BTreeSet::new();
    for lost_zone in &zones {
        let survives = |id: NodeId| is_up(id) && zone(id) != Some(lost_zone.as_str());
        if !state.membership.is_majority(survives) {
            majority_zones.insert(lost_zone.clone());
        }
        if !has_quorum_after_election(state, survives) {
            critical_zones.insert(lost_zone.clone());
        }
    }

    let all_have_zones = !voters.is_empty() && voters.iter().all(|id| zone(*id).is_some());
    let survives_any_zone = all_have_zones && critical_zones.is_empty();
    Redundancy { zones, majority_zones, critical_zones, survives_any_zone }
}

/// Whether either of two voters reports that the link between them is too slow or lossy for the cluster's timing.
#[must_use]
pub fn is_link_slow(state: &State, one: NodeId, other: NodeId) -> bool {
    let reports = |from, to| state.nodes.get(&from).is_some_and(|node| node.report.slow_voters.contains(&to));
    reports(one, other) || reports(other, one)
}

/// Whether the voters that are up can commit, whichever of them is elected. Votes have a longer timeout than heartbeats, so
/// a voter can win an election over links on which it then cannot lead.
#[must_use]
pub fn has_quorum_after_election(state: &State, is_up: impl Fn(NodeId) -> bool) -> bool {
    let can_lead = |leader| state.membership.is_majority(|id| is_up(id) && !is_link_slow(state, leader, id));
    let mut candidates = state.membership.voters().into_iter().filter(|id| is_up(*id));
    state.membership.is_majority(&is_up) && candidates.all(can_lead)
}

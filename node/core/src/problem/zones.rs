//! Simulates the loss of each zone for the promotable services whose copies are in several zones.

use std::collections::BTreeMap;

use super::replication::Assessment;
use crate::control_plane::zone_of;
use crate::id::{NodeId, ServiceName};
use crate::promotion::{Member, ReplicaSet};
use crate::scheduler::keeps_quorum;
use crate::spec::{Replication, WhenAlone};
use crate::state::State;

/// The number of copies that can be promoted in each zone. It is empty unless they are in several zones.
#[must_use]
pub fn copies_by_zone<'a>(state: &'a State, set: &ReplicaSet) -> BTreeMap<&'a str, u32> {
    let mut zones = BTreeMap::new();
    for zone in nodes_of_copies(set).filter_map(|node| zone(state, node)) {
        *zones.entry(zone).or_default() += 1;
    }
    if zones.len() < 2 {
        zones.clear();
    }
    zones
}

/// One message, with its remedy, for each zone after whose loss the service would accept no writes. Losses that cost the quorum
/// of the voters, and services that do not survive the loss of one host, are other problems.
#[must_use]
pub fn outages(state: &State, name: &ServiceName, assessment: &Assessment<'_>) -> Vec<String> {
    let set = assessment.set;
    let policy = assessment.context.policy;
    let zones = copies_by_zone(state, set);
    if zones.is_empty() || assessment.failover_obstacle().is_some() {
        return Vec::new();
    }
    let Some(primary) = assessment.open_primary().and_then(|id| set.members.get(&id)?.node) else {
        return Vec::new();
    };
    let total: u32 = nodes_of_copies(set).map(|_| 1_u32).sum();
    let describe = |(lost, copies): (&str, u32)| {
        let is_lost = |node: NodeId| zone(state, node) == Some(lost);
        let outage = assessment.outage_after_loss(is_lost)?;
        let nodes: Vec<NodeId> = state.nodes.keys().copied().filter(|node| is_lost(*node)).collect();
        if !keeps_quorum(state, &nodes) {
            return None;
        }
        let needed = policy.confirmed_by();
        let left = total - copies - 1;
        let cause = if is_lost(primary) && (1..copies).contains(&needed) {
            format!(
                "no standby would be promoted, because the zone has {copies} of the {total} copies and confirmed_by is {needed}; {}",
                remedy(policy, copies, left)
            )
        } else if left < needed && policy.when_alone == WhenAlone::Wait {
            format!("{outage}; {}", remedy(policy, copies, left))
        } else {
            format!("{outage}; start or repair its standbys, see 'musterctl service show {name}'")
        };
        Some(format!("service {name} would accept no writes after the loss of zone {lost}: {cause}"))
    };
    // The loss of a zone with one copy is the loss of one host.
    zones.into_iter().filter(|(_, copies)| *copies > 1).filter_map(describe).collect()
}

/// The settings with which a service survives a zone that has `copies`, wherever its primary is. `left` standbys would remain.
fn remedy(policy: Replication, copies: u32, left: u32) -> String {
    let confirmed_by = (policy.confirmed_by() < copies).then(|| format!("confirmed_by = {copies}"));
    let would_wait = policy.when_alone == WhenAlone::Wait && left < policy.confirmed_by().max(copies);
    let go_on = would_wait.then(|| "when_alone = \"go-on\"".to_owned());
    let keys: Vec<String> = confirmed_by.into_iter().chain(go_on).collect();
    format!("set {}, or spread the instances over more zones", keys.join(" and "))
}

fn nodes_of_copies(set: &ReplicaSet) -> impl Iterator<Item = NodeId> {
    let counts = |member: &&Member| !member.is_retiring && member.read_only.is_none();
    set.members.values().filter(counts).filter_map(|member| member.node)
}

fn zone(state: &State, node: NodeId) -> Option<&str> {
    zone_of(state.nodes.get(&node)?)
}

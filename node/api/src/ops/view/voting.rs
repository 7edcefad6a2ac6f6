//! Reports whether the voters match the operator's settings, and which losses they survive.

use std::collections::BTreeSet;

use muster_core::control_plane::{Facts, next_change, obstacle, redundancy};
use muster_core::id::NodeId;
use muster_core::problem::kind;
use muster_core::problem::zones::copies_by_zone;
use muster_core::state::voting::{DEFAULT_VOTERS, Pin};
use muster_proto::v1;

use super::problems::cluster_problem;
use super::{View, count};

/// The number of zones from which the voters can be spread so that any one zone may fail.
const ZONES_NEEDED: usize = 3;

impl View<'_> {
    pub(super) fn voting(&self) -> v1::VotingStatus {
        let state = self.state;
        let redundancy = redundancy(state, |voter| self.live_status.voters_alive.contains(&voter));
        let delay = self.live_status.facts.as_ref().and_then(|facts| self.delay(facts));
        v1::VotingStatus {
            setting: state.voting.count.map_or_else(|| DEFAULT_VOTERS.to_string(), |count| count.to_string()),
            target: count(state.target_voters()),
            settled: delay.is_none() && !state.membership.is_joint(),
            waiting: self
                .mismatch()
                .map(|mismatch| format!("{mismatch}: {}", delay.unwrap_or(self.shortage())))
                .unwrap_or_default(),
            voters: state.membership.voters().into_iter().map(|id| state.name_of(id)).collect(),
            zones: redundancy.zones.into_iter().collect(),
            critical_zones: redundancy.critical_zones.into_iter().collect(),
            survives_any_zone: redundancy.survives_any_zone,
        }
    }

    /// The reason why a step that is due has not been taken yet.
    fn delay(&self, facts: &Facts) -> Option<&'static str> {
        // The step that would be due if every standby were ready and nothing stood in the way.
        let mut ideal = self.state.clone();
        (ideal.pause, ideal.sessions) = Default::default();
        let mut caught_up = facts.caught_up.clone();
        for id in &self.state.standbys {
            if let Some(node) = ideal.nodes.get_mut(id).filter(|node| node.session.is_some()) {
                node.boot.get_or_insert_default();
                ideal.secret_keys.iter_mut().for_each(|key| key.holders.extend([*id]));
                caught_up.insert(*id);
            }
        }
        // A new leader has had no response to its log entries yet, but has probed the voters.
        let reachable = &(&facts.reachable | &self.live_status.voters_alive) | &caught_up;
        let ideal_facts =
            Facts { sessions_in_time: true, guards_adopted: true, caught_up, reachable, ..facts.clone() };
        next_change(&ideal, &ideal_facts)?;
        Some(match obstacle(self.state, facts) {
            Some(obstacle) => obstacle.describe(),
            None if next_change(self.state, facts).is_none() => "a standby is catching up",
            None => "the change is in progress",
        })
    }

    /// The difference between the voters and settings that an operator has made.
    fn mismatch(&self) -> Option<String> {
        let state = self.state;
        let voters = state.membership.voters().len();
        let target = state.target_voters();
        if state.voting.count.is_some() && voters != target {
            return Some(format!("the cluster has {voters} of {target} configured voters"));
        }
        let (id, pin) = state
            .voting
            .pins
            .iter()
            .find(|(id, pin)| state.membership.contains(**id) != (**pin == Pin::Voter))?;
        let votes = if *pin == Pin::Voter { "does not vote" } else { "still votes" };
        Some(format!("node {} is pinned as a {} but {votes}", state.name_of(*id), pin.as_str()))
    }

    fn shortage(&self) -> &'static str {
        if self.state.membership.voters().len() > self.state.target_voters() {
            "too few voters are reachable or hold the keys of the secrets"
        } else {
            "too few eligible nodes are alive; workers, drained and demoted nodes do not count"
        }
    }

    pub(super) fn voting_problems(&self) -> Vec<v1::Problem> {
        let voting = self.voting();
        let mismatch =
            (!voting.waiting.is_empty()).then(|| cluster_problem(kind::VOTERS, voting.waiting.clone()));
        mismatch.into_iter().chain(self.zone_without_quorum(&voting)).collect()
    }

    /// A zone that holds too many voters. This is advice, unless a promotable service depends on surviving the loss of a zone.
    fn zone_without_quorum(&self, voting: &v1::VotingStatus) -> Option<v1::Problem> {
        let state = self.state;
        let by_design = redundancy(state, |_| true).majority_zones;
        let zone = by_design.first()?;
        if voting.voters.len() <= 1 || !voting.settled {
            return None;
        }

        let zone_of = |id: NodeId| self.labels.get(&id)?.get("zone");
        if state.nodes.values().filter_map(|node| zone_of(node.id)).all(|other| other == zone) {
            return None;
        }

        let eligible = state.nodes.values().filter(|node| state.is_eligible_voter(node));
        let zones: BTreeSet<_> = eligible.filter_map(|node| zone_of(node.id)).collect();
        let remedy = match state.voting.count {
            _ if zones.len() < ZONES_NEEDED => "move a voter or a witness to a third zone".to_owned(),
            None => format!("'musterctl cluster set voters={}' spreads them", voting.target),
            Some(_) => "check the pinned nodes, or add a node in another zone".to_owned(),
        };
        let message =
            format!("zone {zone} holds so many voters that its loss would lose the quorum; {remedy}");

        let is_needed = state.replica_sets.iter().any(|(name, set)| {
            state.services.get(name).is_some_and(|it| it.wanted) && !copies_by_zone(state, set).is_empty()
        });
        let kind = if is_needed { kind::ZONE_LOSS } else { kind::VOTERS };
        Some(v1::Problem { advisory: !is_needed, ..cluster_problem(kind, message) })
    }
}

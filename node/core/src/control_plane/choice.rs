//! Chooses the nodes that should vote, and the next step towards them.

use std::collections::{BTreeMap, BTreeSet};

use super::{Facts, REPLACE_VOTER_AFTER, is_safe_step};
use crate::command::Role;
use crate::id::NodeId;
use crate::state::State;
use crate::state::node::Node;
use crate::state::voting::Pin;

pub(super) struct Choice<'a> {
    state: &'a State,
    facts: &'a Facts,
    voters: BTreeSet<NodeId>,
    /// The nodes that should vote, best first.
    wanted: Vec<NodeId>,
}

/// How well a node suits as a voter. The fields are compared in this order, and lower is better.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_unreachable_while_shrinking: bool,
    is_not_pinned: bool,
    same_zone_if_spreading: usize,
    has_no_vote: bool,
    is_not_ready: bool,
    is_no_standby: bool,
    /// The number of nodes in its zone that have already been chosen.
    same_zone: usize,
    has_other_role: bool,
    is_follower_while_shrinking: bool,
    id: NodeId,
}

impl<'a> Choice<'a> {
    pub(super) fn new(state: &'a State, facts: &'a Facts) -> Self {
        let mut choice = Self { state, facts, voters: state.membership.voters(), wanted: Vec::new() };

        let target = state.target_voters();
        let candidates = state.nodes.values().filter(|node| choice.is_candidate(node));
        let mut wanted = choice.best(candidates.collect(), target, &BTreeSet::new());

        // A lost or demoted voter keeps its vote until another node can take it. Those that are reachable are kept first.
        let vacancies = target.min(choice.voters.len()).saturating_sub(wanted.len());
        let mut kept: Vec<NodeId> = choice.voters.iter().copied().filter(|id| !wanted.contains(id)).collect();
        kept.sort_by_key(|id| !facts.reachable.contains(id));
        wanted.extend(kept.into_iter().take(vacancies));

        choice.wanted = wanted;
        choice
    }

    /// The voters after the next step: two more, two fewer, or one swapped. An even number tolerates no more failures than
    /// the odd number below it, so it is only ever left by one.
    pub(super) fn next_voters(&self) -> Option<BTreeSet<NodeId>> {
        let incoming: Vec<NodeId> = self.wanted.iter().copied().filter(|id| self.is_ready(*id)).collect();

        // Unreachable voters leave first, and the leader last.
        let mut outgoing: Vec<NodeId> =
            self.voters.iter().copied().filter(|id| !self.wanted.contains(id)).collect();
        outgoing.sort_by_key(|id| (self.facts.reachable.contains(id), self.facts.leader == Some(*id)));

        let step = 1 + self.voters.len() % 2;
        if self.wanted.len() >= self.voters.len() + step
            && let Some(added) = incoming.get(..step)
            && let Some(grown) = self.voters_if_safe(added, &[])
        {
            return Some(grown);
        }
        if self.wanted.len() + step <= self.voters.len()
            && let Some(removed) = outgoing.get(..step)
            && let Some(shrunk) = self.voters_if_safe(&[], removed)
        {
            return Some(shrunk);
        }
        self.voters_if_safe(&[*incoming.first()?], &[*outgoing.first()?])
    }

    /// The voters after this change; `None` if it is not a safe step.
    fn voters_if_safe(&self, added: &[NodeId], removed: &[NodeId]) -> Option<BTreeSet<NodeId>> {
        let staying = self.voters.iter().filter(|id| !removed.contains(id));
        let new = staying.chain(added).copied().collect();
        is_safe_step(self.state, self.facts, &new).then_some(new)
    }

    /// The voters without `node`: a ready standby takes its vote, or the vote is dropped.
    pub(super) fn voters_without(&self, node: NodeId) -> Option<BTreeSet<NodeId>> {
        let mut new: BTreeSet<NodeId> = self.voters.iter().copied().filter(|id| *id != node).collect();
        let ready = self.state.nodes.values().filter(|candidate| self.is_ready(candidate.id));
        let replacement = self.best(ready.collect(), 1, &new);
        new.extend(replacement);

        // Going down to a single voter takes an explicit `voters = 1`.
        let is_allowed = new.len() > 1 || self.state.target_voters() == 1;
        (is_allowed && is_safe_step(self.state, self.facts, &new)).then_some(new)
    }

    /// A node that should vote and does not replicate the log yet.
    pub(super) fn missing_standby(&self) -> Option<NodeId> {
        self.wanted.iter().copied().find(|id| !self.state.is_in_raft(*id))
    }

    /// A standby that is not needed, may not vote, or is permanently lost. It becomes a worker.
    pub(super) fn needless_standby(&self) -> Option<NodeId> {
        let is_wanted = |id: &NodeId| {
            self.wanted.contains(id) && self.node(*id).is_some_and(|node| self.is_candidate(node))
        };
        let are_voters_complete =
            self.voters.len() >= self.state.target_voters() && self.voters.iter().all(is_wanted);

        let is_useless = |id: NodeId| {
            self.node(id).is_none_or(|node| !self.may_vote(node) || self.is_lost_for_a_while(node))
        };
        let is_needless = |id: &NodeId| !self.wanted.contains(id) && (are_voters_complete || is_useless(*id));
        self.state.standbys.iter().copied().find(is_needless)
    }

    /// A voter is a candidate unless it is demoted or has been lost for a while. A drained voter keeps its vote.
    fn is_candidate(&self, node: &Node) -> bool {
        if self.voters.contains(&node.id) {
            let is_gone = !self.facts.reachable.contains(&node.id) && self.is_lost_for_a_while(node);
            !is_gone && self.pin(node.id) != Some(Pin::NonVoter)
        } else {
            self.may_vote(node) && node.session.is_some()
        }
    }

    /// Whether a standby may vote: it is alive and nearly up to date, its `VoterUp` is applied (R8), and it has the keys of
    /// the secrets.
    fn is_ready(&self, id: NodeId) -> bool {
        self.state.standbys.contains(&id)
            && self.facts.caught_up.contains(&id)
            && self.state.holds_secret_keys(id)
            && self.node(id).is_some_and(|node| node.boot.is_some() && self.is_candidate(node))
    }

    /// Picks up to `count` candidates, one after the other, so that each pick counts for its zone.
    fn best(&self, mut candidates: Vec<&Node>, count: usize, beside: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let mut voters_by_zone: BTreeMap<Option<&str>, usize> = BTreeMap::new();
        for node in beside.iter().filter_map(|id| self.node(*id)) {
            *voters_by_zone.entry(zone_of(node)).or_default() += 1;
        }

        let mut chosen = Vec::new();
        while chosen.len() < count {
            let same_zone = |node: &Node| voters_by_zone.get(&zone_of(node)).copied().unwrap_or(0);
            let best = candidates.iter().enumerate().min_by_key(|(_, node)| self.rank(node, same_zone(node)));
            let Some((index, _)) = best else { break };

            let node = candidates.swap_remove(index);
            *voters_by_zone.entry(zone_of(node)).or_default() += 1;
            chosen.push(node.id);
        }
        chosen
    }

    /// Current voters come before a better spread over zones, unless an operator has set the number of voters.
    fn rank(&self, node: &Node, same_zone: usize) -> Rank {
        let id = node.id;
        let votes = self.voters.contains(&node.id);
        let is_shrinking = self.voters.len() > self.state.target_voters();
        let spreads = self.state.voting.count.is_some();
        let same_zone = if spreads || zone_of(node).is_some() { same_zone } else { 0 };
        // A single voter is a single point of failure, which should be a host that runs services.
        let is_preferred_role = (node.role == Role::Witness) == (self.state.target_voters() > 1);

        Rank {
            is_unreachable_while_shrinking: is_shrinking && votes && !self.facts.reachable.contains(&id),
            is_not_pinned: self.pin(id) != Some(Pin::Voter),
            same_zone_if_spreading: if spreads { same_zone } else { 0 },
            has_no_vote: !votes,
            is_not_ready: !self.is_ready(id),
            is_no_standby: !self.state.standbys.contains(&id),
            same_zone,
            has_other_role: !is_preferred_role,
            is_follower_while_shrinking: is_shrinking && self.facts.leader != Some(id),
            id,
        }
    }

    fn may_vote(&self, node: &Node) -> bool {
        self.state.is_eligible_voter(node) && node.drain.is_none()
    }

    fn is_lost_for_a_while(&self, node: &Node) -> bool {
        node.lost.is_some_and(|lost| self.facts.now.since(lost.since) >= REPLACE_VOTER_AFTER)
    }

    fn pin(&self, id: NodeId) -> Option<Pin> {
        self.state.voting.pins.get(&id).copied()
    }

    fn node(&self, id: NodeId) -> Option<&'a Node> {
        self.state.nodes.get(&id)
    }
}

/// The node's `zone` label.
pub(crate) fn zone_of(node: &Node) -> Option<&str> {
    node.labels.get("zone").or_else(|| node.description.labels.get("zone")).map(String::as_str)
}

//! Finds the eligible nodes for one slot and picks the best. Filters are in [`super::filter`], scores in [`super::score`].

use std::collections::BTreeMap;
use std::rc::Rc;

use super::backoff;
use super::fit::Fit;
use super::occupancy::Site;
use super::pending::Pending;
use super::plan_context::PlanContext;
use super::probes::{failed_follower, failed_probe, followers, is_working};
use super::refused::Refused;
use super::score::{Factor, Part, Preferences};
use crate::id::{NodeId, ServiceName, SlotId};
use crate::plan::Target;
use crate::spec::{Mode, ServiceSpec};
use crate::state::image::Version;
use crate::state::node::Node;
use crate::state::slot::Slot;

/// The reason why a node is chosen for the slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// It is vacant.
    Place,
    /// It must leave this node, and its group follows.
    Leave(NodeId),
    /// It may leave this node for a better one, but must stay with its group.
    Improve(NodeId),
    /// It is restarted, on this node if possible.
    Stay(NodeId),
}

/// One slot, with the precomputed data that filters and scores use to compare nodes.
pub(super) struct PlacementQuery<'a> {
    pub(super) context: &'a PlanContext<'a>,
    pub(super) slot: &'a SlotId,
    pub(super) purpose: Purpose,
    /// The time-independent conditions for a node.
    pub(super) fit: Fit<'a>,
    /// The services in `after` that are not running.
    pub(super) missing: Vec<ServiceName>,
    /// The number of other instances of a replicated service on each node, by node index.
    pub(super) siblings: Vec<u32>,
    /// Their distribution over the values of the `spread` label.
    pub(super) spread: Option<Spread>,
    pub(super) preferences: Preferences,
    /// The version that the instance would run.
    pub(super) version: Version<'a>,
    /// A node that the slot waits for.
    pub(super) pending: Option<Pending>,
    /// The nodes on which a probe predicts a failure. They have the lowest scores.
    pub(super) failed_probes: BTreeMap<NodeId, Refused>,
    /// Whether a working instance would be stopped for the move. The nodes with failed probes are then refused.
    pub(super) is_planned: bool,
}

/// How many other instances have each value of a label.
pub(super) struct Spread {
    /// The number assigned to each node's label value, by node index.
    values: Rc<[usize]>,
    /// The instance counts, indexed by the value's number.
    counts: Vec<u32>,
}

/// The result of a query: the best node.
#[derive(Clone, Debug)]
pub(super) struct Choice {
    pub(super) target: Target,
    /// The reason for the choice.
    pub(super) why: String,
}

impl<'a> PlacementQuery<'a> {
    pub(super) fn new(context: &'a PlanContext<'a>, slot: &'a SlotId, purpose: Purpose) -> Option<Self> {
        let left = match purpose {
            Purpose::Leave(node) => Some(node),
            Purpose::Place | Purpose::Stay(_) | Purpose::Improve(_) => None,
        };
        let fit = Fit::new(&context.state, &context.occupancy, slot, left)?;
        let placement = &fit.spec().placement;
        let missing = placement.after.iter().filter(|name| !context.is_running(name)).cloned().collect();
        let is_replicated = matches!(fit.spec().mode, Mode::Replicated { .. } | Mode::Promotable(_));
        let siblings = match is_replicated {
            true if fit.spec().pinned => other_members(context, slot),
            true => context.siblings(slot),
            false => Vec::new(),
        };
        let label = placement.spread.as_ref().filter(|_| is_replicated);
        let spread = label.map(|label| Spread::of(context, label, &siblings));
        let preferences = Preferences::of(context, &placement.prefer);
        let version = context.state.fallback_for(fit.service, slot).unwrap_or(fit.service.current());
        let from = match purpose {
            Purpose::Leave(node) | Purpose::Improve(node) => Some(node),
            Purpose::Place | Purpose::Stay(_) => None,
        };
        let following = if from.is_some() { followers(context, &fit) } else { Vec::new() };
        let failed = |node: &NodeId| {
            let own = failed_probe(&context.state, fit.spec(), from, *node);
            Some((*node, own.or_else(|| failed_follower(&context.state, &following, *node))?))
        };
        let failed_probes: BTreeMap<NodeId, Refused> = if !context.state.ingress.settings.require.is_empty()
            && context.state.is_site_address(fit.spec())
        {
            // A node without an ingress reports no failure.
            context.state.nodes.keys().filter_map(failed).collect()
        } else {
            context.failing.iter().filter_map(failed).collect()
        };
        let current =
            fit.entry.and_then(Slot::current).filter(|_| from.is_some() && !failed_probes.is_empty());
        let is_planned = current.is_some_and(|placement| is_working(&context.state, fit.service, placement));
        let query = Self {
            context,
            slot,
            purpose,
            fit,
            missing,
            siblings,
            spread,
            preferences,
            version,
            pending: None,
            failed_probes,
            is_planned,
        };
        Some(Self { pending: query.find_pending(), ..query })
    }

    pub(super) fn spec(&self) -> &ServiceSpec {
        self.fit.spec()
    }

    /// The candidate nodes.
    pub(super) fn sites(&self) -> impl Iterator<Item = Site<'_>> {
        let own = (self.spec().mode == Mode::Everywhere)
            .then_some(NodeId(self.slot.index))
            .or(self.node_with_data());
        self.context.sites(own.map_or_else(|| self.context.everywhere(), |node| self.context.place_of(node)))
    }

    /// The node to which an instance is bound, unless an operator moves it.
    fn node_with_data(&self) -> Option<NodeId> {
        let is_moved =
            self.spec().pinned && self.fit.entry.is_some_and(|entry| entry.requested_node.is_some());
        self.context.state.node_with_data(self.slot).filter(|_| !is_moved)
    }

    /// The best node, if any is eligible.
    pub(super) fn choose(&self) -> Option<Choice> {
        self.choose_among(|_| true)
    }

    /// The best of the eligible nodes that `is_considered` accepts.
    pub(super) fn choose_among(&self, is_considered: impl Fn(NodeId) -> bool) -> Option<Choice> {
        // An instance that waits for another service is not eligible on any node.
        if !self.missing.is_empty() {
            return None;
        }
        let mut eligible = 0;
        let mut best = None;
        let filters = self.filters();
        for site in
            self.sites().filter(|site| is_considered(site.node.id) && self.is_taken_by(site, &filters))
        {
            eligible += 1;
            // Nodes are sorted by id, and the first one wins a tie.
            let most = best.map_or(i64::MIN, |(_, most)| most);
            best = self.score_above(&site, most).map(|score| (site, score)).or(best);
        }
        let Some((site, _)) = best else { return self.stay_anyway().or_else(|| self.choose_again()) };
        let node = site.node;
        let why = if self.fit.entry.is_some_and(|e| e.requested_node == Some(node.id)) {
            "an operator asked for it".to_owned()
        } else if self.purpose == Purpose::Stay(node.id) {
            "in place".to_owned()
        } else if self.context.state.node_with_data(self.slot) == Some(node.id) {
            "its data is on this node".to_owned()
        } else if eligible == 1 {
            "the only eligible node".to_owned()
        } else {
            format!("best of {eligible} eligible nodes{}", self.advantage(&site))
        };
        Some(Choice { target: target(node), why })
    }

    /// Restarts an instance in place if it violates a constraint but no other node can take it. This makes nothing worse.
    fn stay_anyway(&self) -> Option<Choice> {
        let Purpose::Stay(here) = self.purpose else { return None };
        let site = self.context.site(here)?;
        let is_preexisting = |why: Refused| {
            use Refused::{Apart, Partner, Port, Requirement, Room, Siblings, With};
            matches!(
                why,
                Requirement { .. }
                    | Apart(_)
                    | With(_)
                    | Partner { .. }
                    | Siblings { .. }
                    | Port { .. }
                    | Room { .. }
            )
        };
        let stays = self.refusals(&site).all(is_preexisting);
        stays.then(|| Choice {
            target: target(site.node),
            why: "in place: no other node can take it".to_owned(),
        })
    }

    /// If the instance failed on every eligible node, chooses the node with the oldest failure, after a backoff.
    fn choose_again(&self) -> Option<Choice> {
        let entry = self.fit.entry.filter(|_| self.purpose == Purpose::Place)?;
        if self.context.now < backoff::retry_at(entry, self.spec(), self.context.now)? {
            return None;
        }
        let failed_only = |site: &Site<'_>| self.refusals(site).all(|r| matches!(r, Refused::Failed { .. }));
        let last_failure =
            |site: &Site<'_>| entry.failures.iter().rev().find(|f| f.node == site.node.id).map(|f| f.at);
        let node = self.sites().filter(failed_only).min_by_key(last_failure)?.node;
        let why = "retrying after a backoff: it failed on every eligible node".to_owned();
        Some(Choice { target: target(node), why })
    }

    /// Describes the largest positive component of a node's score.
    fn advantage(&self, site: &Site<'_>) -> String {
        let parts = self.parts(site);
        let is_positive = |p: &&(Part, i64)| p.1 > 0;
        let best = parts.iter().filter(is_positive).max_by_key(|p| p.1);
        best.map(|(part, _)| format!(": {part}")).unwrap_or_default()
    }

    /// Every node with all its refusals and its score.
    pub(super) fn candidates(&self) -> Vec<Candidate> {
        let candidate = |site: Site<'_>| {
            let parts = self.parts(&site);
            let mut refusals: Vec<Refused> = self.refusals(&site).collect();
            if refusals.len() > 1 {
                // Waiting for another node is reported only if there is no other refusal.
                refusals.retain(|refusal| !matches!(refusal, Refused::Awaits(_)));
            }
            Candidate {
                node: site.node.id,
                refusals,
                score: parts.iter().map(|(_, points)| points).sum(),
                factors: parts.iter().map(|(part, points)| part.factor(*points)).collect(),
                parts: parts.into_iter().map(|(part, points)| (part.to_string(), points)).collect(),
            }
        };
        self.sites().map(candidate).collect()
    }
}

/// The scheduler's evaluation of one node for one slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub node: NodeId,
    /// All reasons for rejecting the node; empty if it is eligible.
    pub refusals: Vec<Refused>,
    /// Its score; the highest of the eligible nodes wins, then the lowest id.
    pub score: i64,
    /// The components of the score.
    pub parts: Vec<(String, i64)>,
    /// The same components, with reasons that can be read without their points.
    pub factors: Vec<Factor>,
}

/// How many other instances of a pinned service belong to each node. Those that do not run count too, because they return.
fn other_members(context: &PlanContext<'_>, slot: &SlotId) -> Vec<u32> {
    let mut counts = vec![0; context.everywhere().len()];
    let others = context.state.members(&slot.service).filter(|(index, _)| *index != slot.index);
    for at in others.flat_map(|(_, node)| context.place_of(node.id)) {
        counts[at] += 1;
    }
    counts
}

fn target(node: &Node) -> Target {
    Target { node: node.id, session: node.session }
}

impl Spread {
    fn of(context: &PlanContext<'_>, label: &str, siblings: &[u32]) -> Self {
        let values = context.alike(label);
        // There are no more values than nodes.
        let mut counts = vec![0; values.len()];
        for (value, here) in values.iter().zip(siblings) {
            if let Some(count) = counts.get_mut(*value) {
                *count += here;
            }
        }
        Self { values, counts }
    }

    /// The number of instances on nodes with the same label value as this one.
    pub(super) fn beside(&self, at: usize) -> u32 {
        self.values.get(at).and_then(|value| self.counts.get(*value)).copied().unwrap_or_default()
    }
}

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
use super::score::{Factor, Preferences};
use crate::data::Home;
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
        let preferences = Preferences::of(context, &placement.prefer);
        let version = context.state.fallback_for(fit.service, slot).unwrap_or(fit.service.current());

        let mut siblings = Vec::new();
        let mut spread = None;
        if matches!(fit.spec().mode, Mode::Replicated { .. } | Mode::Promotable(_)) {
            siblings = if fit.spec().pinned { other_members(context, slot) } else { context.siblings(slot) };
            spread = placement.spread.as_ref().map(|label| Spread::of(context, label, &siblings));
        }

        let from = match purpose {
            Purpose::Leave(node) | Purpose::Improve(node) => Some(node),
            Purpose::Place | Purpose::Stay(_) => None,
        };
        let failed_probes = failed_probes(context, &fit, from);
        let is_working = |current| is_working(&context.state, fit.service, current);
        let is_planned = from.is_some()
            && !failed_probes.is_empty()
            && fit.entry.and_then(Slot::current).is_some_and(is_working);

        let mut query = Self {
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
        // The search for a pending node runs the other filters, so it needs the query.
        query.pending = query.find_pending();
        Some(query)
    }

    pub(super) fn spec(&self) -> &ServiceSpec {
        self.fit.spec()
    }

    /// The candidate nodes.
    pub(super) fn sites(&self) -> impl Iterator<Item = Site<'_>> {
        let own_node = if self.spec().mode == Mode::Everywhere {
            Some(NodeId(self.slot.index))
        } else {
            self.node_with_data()
        };
        let places = match own_node {
            Some(node) => self.context.place_of(node),
            None => self.context.everywhere(),
        };
        self.context.sites(places)
    }

    /// The node to which an instance is bound, unless an operator moves it.
    fn node_with_data(&self) -> Option<NodeId> {
        let is_moved =
            self.spec().pinned && self.fit.entry.is_some_and(|entry| entry.requested_node.is_some());
        if is_moved {
            return None;
        }
        self.context.state.node_with_data(self.slot)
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

        let filters = self.filters();
        let mut eligible = 0;
        let mut best = None;
        let mut best_score = i64::MIN;
        for site in self.sites() {
            if !is_considered(site.node.id) || !self.is_taken_by(&site, &filters) {
                continue;
            }
            eligible += 1;
            // Nodes are sorted by id, and the first one wins a tie.
            if let Some(score) = self.score_above(&site, best_score) {
                best = Some(site);
                best_score = score;
            }
        }

        match best {
            Some(site) => Some(Choice { target: target(site.node), why: self.why_chosen(&site, eligible) }),
            None => self.stay_anyway().or_else(|| self.choose_again()),
        }
    }

    /// The reason for choosing the best of `eligible` nodes.
    fn why_chosen(&self, site: &Site<'_>, eligible: usize) -> String {
        let node = site.node.id;
        if self.fit.entry.is_some_and(|entry| entry.requested_node == Some(node)) {
            "an operator asked for it".to_owned()
        } else if self.purpose == Purpose::Stay(node) {
            "in place".to_owned()
        } else if self.context.state.node_with_data(self.slot) == Some(node)
            || self.fit.home == Some(Home::Node(node))
        {
            "its data is on this node".to_owned()
        } else if eligible == 1 {
            "the only eligible node".to_owned()
        } else {
            format!("best of {eligible} eligible nodes{}", self.advantage(site))
        }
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
        if !self.refusals(&site).all(is_preexisting) {
            return None;
        }

        let why = "in place: no other node can take it".to_owned();
        Some(Choice { target: target(site.node), why })
    }

    /// If the instance failed on every eligible node, chooses the node with the oldest failure, after a backoff.
    fn choose_again(&self) -> Option<Choice> {
        if self.purpose != Purpose::Place {
            return None;
        }
        let entry = self.fit.entry?;
        let retry_at = backoff::retry_at(entry, self.spec(), self.context.now)?;
        if self.context.now < retry_at {
            return None;
        }

        let has_only_failed =
            |site: &Site<'_>| self.refusals(site).all(|why| matches!(why, Refused::Failed { .. }));
        let last_failure = |site: &Site<'_>| {
            entry.failures.iter().rfind(|failure| failure.node == site.node.id).map(|failure| failure.at)
        };
        let site = self.sites().filter(has_only_failed).min_by_key(last_failure)?;

        let why = "retrying after a backoff: it failed on every eligible node".to_owned();
        Some(Choice { target: target(site.node), why })
    }

    /// Describes the largest positive component of a node's score.
    fn advantage(&self, site: &Site<'_>) -> String {
        let parts = self.parts(site);
        let largest = parts.iter().filter(|(_, points)| *points > 0).max_by_key(|(_, points)| *points);
        largest.map(|(part, _)| format!(": {part}")).unwrap_or_default()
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

/// The nodes on which a probe predicts a failure of the instance, or of a service that would follow its move from `from`.
fn failed_probes(
    context: &PlanContext<'_>,
    fit: &Fit<'_>,
    from: Option<NodeId>,
) -> BTreeMap<NodeId, Refused> {
    let state = &context.state;
    let following = if from.is_some() { followers(context, fit) } else { Vec::new() };
    let failure_on = |&node: &NodeId| {
        let refused = failed_probe(state, fit.spec(), from, node)
            .or_else(|| failed_follower(state, &following, node))?;
        Some((node, refused))
    };

    if !state.ingress.settings.require.is_empty() && state.is_site_address(fit.spec()) {
        // A node without an ingress reports no failure, so all nodes are examined.
        state.nodes.keys().filter_map(failure_on).collect()
    } else {
        context.failing.iter().filter_map(failure_on).collect()
    }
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

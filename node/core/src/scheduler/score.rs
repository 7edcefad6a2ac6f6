//! Placement scores: integers whose sum ranks the eligible nodes. Their magnitudes set the priority, from highest to lowest: an
//! operator's request, staying on the current node, no failed probe, one instance per node, spread over a label, preferences,
//! load.

use std::fmt;
use std::rc::Rc;

use super::occupancy::{Site, home};
use super::placement_query::{PlacementQuery, Purpose};
use super::plan_context::PlanContext;
use super::refused::Refused;
use crate::spec::Preference;
use crate::spec::selector::Requirement;

const REQUESTED: i64 = 1_000_000_000_000;
const STAYS: i64 = 10_000_000_000;
const FAILED_PROBE: i64 = 5_000_000_000;
const SIBLING: i64 = 100_000_000;
const SPREAD: i64 = 1_000_000;
/// A preference's weight is −100 to 100.
const PREFER: i64 = 1_000;
/// The cost of each instance on the node. A thousandth of its capacity in use costs 1.
pub(super) const INSTANCE: i64 = 100;

/// A component of a score.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part<'a> {
    Requested,
    Stays,
    FailedProbe(&'a Refused),
    Sibling,
    Spread(&'a str),
    Prefer(&'a Requirement),
    Instances(i64),
    Use,
}

/// A component of a score, as clients show it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Factor {
    pub points: i64,
    /// Such as `3 instances on the node` or `avoids disk == hdd`.
    pub reason: String,
}

impl Part<'_> {
    pub(super) fn factor(self, points: i64) -> Factor {
        let reason = match self {
            Self::Requested => "requested by an operator".to_owned(),
            Self::Stays => "already runs there".to_owned(),
            Self::FailedProbe(refused) => format!("a node that {refused}"),
            Self::Sibling => "other instances of the service on the node".to_owned(),
            Self::Spread(label) => format!("other instances in the same {label}"),
            Self::Prefer(selector) if points < 0 => format!("avoids {selector}"),
            Self::Prefer(selector) => format!("prefers {selector}"),
            Self::Instances(1) => "1 instance on the node".to_owned(),
            Self::Instances(count) => format!("{count} instances on the node"),
            Self::Use => "reserved capacity".to_owned(),
        };
        Factor { points, reason }
    }
}

/// The text that follows the points.
impl fmt::Display for Part<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_cost = !matches!(self, Self::Requested | Self::Stays | Self::Prefer(_));
        write!(f, "{}{}", if is_cost { "for " } else { "" }, self.factor(0).reason)
    }
}

/// The weight of each preference, and which nodes match it, by node index.
pub(super) struct Preferences(Vec<(i64, Rc<[bool]>)>);

impl Preferences {
    pub(super) fn of(context: &PlanContext<'_>, prefer: &[Preference]) -> Self {
        let resolve = |preference: &Preference| (i64::from(preference.weight), context.matching(preference));
        Self(prefer.iter().map(resolve).collect())
    }

    /// The total weight of the preferences that the node at this index matches.
    pub(super) fn weight(&self, at: usize) -> i64 {
        self.0.iter().filter(|(_, matching)| matching.get(at) == Some(&true)).map(|(weight, _)| weight).sum()
    }
}

impl PlacementQuery<'_> {
    /// A node's total score.
    pub(super) fn score(&self, site: &Site<'_>) -> i64 {
        self.score_without_use(site) + self.in_use(site)
    }

    /// The score, if it exceeds `least`.
    pub(super) fn score_above(&self, site: &Site<'_>, least: i64) -> Option<i64> {
        // Utilisation only lowers the score, so it is computed only for the best nodes.
        let upper_bound = self.score_without_use(site);
        if upper_bound <= least {
            return None;
        }

        let score = upper_bound + self.in_use(site);
        (score > least).then_some(score)
    }

    fn score_without_use(&self, site: &Site<'_>) -> i64 {
        let own: i64 = self.own(site).into_iter().sum();
        own + PREFER * self.preferences.weight(site.at) + self.instances(site)
    }

    /// The non-zero components of a node's score.
    pub(super) fn parts(&self, site: &Site<'_>) -> Vec<(Part<'_>, i64)> {
        let placement = &self.spec().placement;
        let mut parts = Vec::new();
        let mut add = |part, points: i64| {
            if points != 0 {
                parts.push((part, points));
            }
        };

        let [requested, stays, failed_probe, siblings, spread] = self.own(site);
        add(Part::Requested, requested);
        add(Part::Stays, stays);
        if let Some(refused) = self.failed_probes.get(&site.node.id) {
            add(Part::FailedProbe(refused), failed_probe);
        }
        add(Part::Sibling, siblings);
        add(Part::Spread(placement.spread.as_deref().unwrap_or_default()), spread);

        for preference in placement.prefer.iter().filter(|preference| site.suits(preference)) {
            add(Part::Prefer(&preference.label), PREFER * i64::from(preference.weight));
        }

        let instances = self.instances(site);
        add(Part::Instances(-instances / INSTANCE), instances);
        add(Part::Use, self.in_use(site));
        parts
    }

    /// The slot-specific components: an operator's request, staying, a failed probe, other instances on the node, and the spread.
    fn own(&self, site: &Site<'_>) -> [i64; 5] {
        let is_requested = self.fit.entry.is_some_and(|entry| entry.requested_node == Some(site.node.id));
        let stays = self.purpose == Purpose::Stay(site.node.id);
        let siblings = self.siblings.get(site.at).copied().unwrap_or_default();
        let beside = self.spread.as_ref().map_or(0, |spread| spread.beside(site.at));
        [
            if is_requested { REQUESTED } else { 0 },
            if stays { STAYS } else { 0 },
            if self.failed_probes.contains_key(&site.node.id) { -FAILED_PROBE } else { 0 },
            -SIBLING * i64::from(siblings),
            -SPREAD * i64::from(beside),
        ]
    }

    /// 1 if this instance would be new on the node, otherwise 0.
    fn new_there(&self, site: &Site<'_>) -> u64 {
        let current_home = self.fit.entry.and_then(|entry| entry.current()).and_then(home);
        u64::from(current_home != Some(site.node.id))
    }

    /// The cost of the node's instances, including this one.
    fn instances(&self, site: &Site<'_>) -> i64 {
        let instances = site.host.settled.instances + self.new_there(site);
        -INSTANCE * i64::try_from(instances).unwrap_or(i64::MAX).min(5_000)
    }

    /// The cost of the node's utilisation, including this instance.
    fn in_use(&self, site: &Site<'_>) -> i64 {
        let needs = self.spec().resources;
        let capacity = site.node.capacity();
        let load = site.host.settled;
        let new = self.new_there(site);

        // A capacity of 0 means unknown, and costs nothing.
        let thousandths = |used: u64, needs: u32, capacity: u32| {
            let total = used + new * u64::from(needs);
            total.saturating_mul(1000).checked_div(u64::from(capacity)).unwrap_or_default()
        };
        let cpu = thousandths(load.cpu_millis, needs.cpu_millis, capacity.cpu_millis);
        let memory = thousandths(load.memory_mib, needs.memory_mib, capacity.memory_mib);

        -i64::try_from(cpu.max(memory).min(100_000)).unwrap_or(100_000)
    }
}

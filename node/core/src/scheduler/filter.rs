//! The filters: each says why a node cannot take an instance, or nothing.

use super::backoff::refused_until;
use super::occupancy::{Counting, Site};
use super::pending;
use super::question::{Purpose, Question};
use super::refused::Refused;
use crate::id::NodeId;
use crate::spec::{HostPath, Mode, Resources};
use crate::state::image::Version;
use crate::state::service::Service;
use crate::state::slot::{Phase, Slot};

pub(super) type Filter = fn(&Question<'_>, &Site<'_>) -> Vec<Refused>;
type Matters = fn(&Question<'_>) -> bool;

/// What a node may have against every instance; those that are open have nothing ([`Site::is_open`]).
const GENERAL: [Filter; 4] = [session, agent, |question, site| question.fit.role(site), operator];

/// What it may have against this one, and whether that is worth asking. In the order in which it is told; failures come
/// last: they alone pass by themselves.
const OWN: [(Matters, Filter); 14] = [
    (has_place, in_place),
    (
        |question| !question.spec().placement.require.is_empty(),
        |question, site| question.fit.requirements(site),
    ),
    (|question| question.spec().mode.is_exclusive(), |question, site| question.fit.enforcement(site)),
    (|question| !question.fit.enemies.is_empty(), |question, site| question.fit.apart(site)),
    (|question| !question.spec().placement.with.is_empty(), |question, site| question.fit.with(site)),
    (|question| !question.fit.partners.is_empty(), |question, site| question.fit.partners(site)),
    (|question| !question.missing.is_empty(), after),
    (
        |question| question.spec().placement.max_per_node.is_some(),
        |question, site| question.fit.siblings(site, Counting::Near),
    ),
    (|question| !question.spec().ports.is_empty(), |question, site| question.fit.ports(site, Counting::Near)),
    (|question| question.spec().resources != Resources::default(), |question, site| question.fit.room(site)),
    (|question| question.desk.keeps_any(), kept),
    (|question| question.version.spec.depends_on_host(), paths),
    (|question| question.pending.is_some(), pending::filter),
    (|question| question.fit.entry.is_some_and(|entry| !entry.failures.is_empty()), failures),
];

impl Question<'_> {
    /// Everything that speaks against a node, found one by one.
    pub(super) fn refusals<'s>(&'s self, site: &Site<'s>) -> impl Iterator<Item = Refused> + 's {
        let site = *site;
        let own = OWN.iter().map(|(_, filter)| filter);
        GENERAL.iter().chain(own).flat_map(move |filter| filter(self, &site))
    }

    /// Those filters that may have something against this instance.
    pub(super) fn filters(&self) -> Vec<Filter> {
        OWN.iter().filter(|(matters, _)| matters(self)).map(|(_, filter)| *filter).collect()
    }

    /// Whether nothing speaks against a node: the same as without refusals, for when there are many nodes.
    pub(super) fn is_taken_by(&self, site: &Site<'_>, filters: &[Filter]) -> bool {
        let agrees = |filter: &Filter| filter(self, site).is_empty();
        // What is required is asked first, since its refusals are long.
        (site.is_open || GENERAL.iter().all(agrees)) && self.fit.suits(site) && filters.iter().all(agrees)
    }
}

/// Whether the slot has to do with one node more than with others.
fn has_place(question: &Question<'_>) -> bool {
    question.purpose != Purpose::Place
        || question.spec().mode == Mode::Everywhere
        || question.fit.entry.is_some_and(|entry| !entry.placements.is_empty())
}

fn session(question: &Question<'_>, site: &Site<'_>) -> Vec<Refused> {
    if site.session.is_some() {
        return Vec::new();
    }
    let lost = site.node.lost.map(|lost| (lost.cause, question.desk.now.since(lost.since)));
    vec![Refused::NoSession { lost }]
}

/// What is started anew where it is waits for the agent in any case.
fn agent(question: &Question<'_>, site: &Site<'_>) -> Vec<Refused> {
    let session = site.session.filter(|_| question.purpose != Purpose::Stay(site.node.id));
    let refused = |since, is_deaf| {
        let gone = question.desk.now.since(since);
        if is_deaf { Refused::Deaf { time: gone } } else { Refused::NoAgent { gone } }
    };
    session.and_then(|s| Some(refused(s.agent_gone?, s.agent_deaf))).into_iter().collect()
}

fn operator(question: &Question<'_>, site: &Site<'_>) -> Vec<Refused> {
    let mut refused = question.fit.operator(site);
    // A restart in place brings nothing new to the node.
    refused.retain(|why| *why != Refused::Cordoned || question.purpose != Purpose::Stay(site.node.id));
    refused
}

fn in_place(question: &Question<'_>, site: &Site<'_>) -> Vec<Refused> {
    let node = site.node;
    if question.spec().mode == Mode::Everywhere && question.slot.index != node.id.0 {
        let owner = question.desk.state.node_name(NodeId(question.slot.index));
        return owner.map(Refused::OtherNode).into_iter().collect();
    }
    if [Purpose::Leave(node.id), Purpose::Improve(node.id)].contains(&question.purpose) {
        return vec![Refused::ToBeLeft];
    }
    let is_here = question.fit.entry.is_some_and(|e| e.placements.iter().any(|p| p.node == node.id));
    if is_here && question.purpose != Purpose::Stay(node.id) { vec![Refused::Occupied] } else { Vec::new() }
}

fn after(question: &Question<'_>, _: &Site<'_>) -> Vec<Refused> {
    question.missing.iter().cloned().map(Refused::After).collect()
}

fn kept(question: &Question<'_>, site: &Site<'_>) -> Vec<Refused> {
    let node = site.node;
    let current = question.fit.entry.and_then(Slot::current);
    let runs_here = current.is_some_and(|p| p.node == node.id && matches!(p.phase, Phase::Active));
    // A restart in place takes nothing that it had not before.
    if runs_here && question.purpose == Purpose::Stay(node.id) {
        return Vec::new();
    }
    let kept = question.desk.kept_from(node.id, question.spec());
    kept.cloned().map(Refused::Kept).into_iter().collect()
}

fn paths(question: &Question<'_>, site: &Site<'_>) -> Vec<Refused> {
    let (service, version) = (question.fit.service, question.version);
    let missing: Vec<_> = missing_paths(site, service, version).cloned().map(Refused::Missing).collect();
    if !missing.is_empty() || site.session.is_none_or(|session| session.has_looked_for(service)) {
        return missing;
    }
    // An image has to be pulled first. A path is most likely there, so only a new service waits for the report.
    let waits = version.spec.containers().next().is_some() || question.awaits_reports();
    if waits { vec![Refused::NotChecked] } else { Vec::new() }
}

/// What a service needs of a node and its agent has not found there. It may come at any moment, and what runs may do without:
/// so no instance leaves for it that has come up.
pub(super) fn missing_paths<'a>(
    site: &Site<'a>,
    service: &'a Service,
    version: Version<'a>,
) -> impl Iterator<Item = &'a HostPath> + use<'a> {
    site.session.into_iter().flat_map(move |session| session.lacks_for(service, version))
}

fn failures(question: &Question<'_>, site: &Site<'_>) -> Vec<Refused> {
    let Some(failure) =
        question.fit.entry.and_then(|e| e.failures.iter().rev().find(|f| f.node == site.node.id))
    else {
        return Vec::new();
    };
    if question.desk.now >= refused_until(failure, question.spec()) {
        return Vec::new();
    }
    let ago = question.desk.now.since(failure.at);
    vec![Refused::Failed { ago, message: failure.message.clone() }]
}

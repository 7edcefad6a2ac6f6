//! Placement filters: each returns the reason why a node cannot run an instance, if there is one.

use super::backoff::refused_until;
use super::occupancy::{Counting, Site};
use super::pending;
use super::placement_query::{PlacementQuery, Purpose};
use super::refused::Refused;
use crate::id::NodeId;
use crate::spec::{Driver, Fence, HostPath, Mode, Resources};
use crate::state::image::Version;
use crate::state::service::Service;
use crate::state::session::Contact;
use crate::state::slot::{Phase, Slot};

pub(super) type Filter = fn(&PlacementQuery<'_>, &Site<'_>) -> Vec<Refused>;
type Applies = fn(&PlacementQuery<'_>) -> bool;

/// Filters that reject a node for every instance. Open nodes pass all of them ([`Site::is_open`]).
const GENERAL: [Filter; 4] = [session, agent, |query, site| query.fit.role(site), operator];

/// Filters that depend on the instance, each with a test of whether it applies. They are in reporting order; failures come last,
/// because only they expire by themselves.
const OWN: [(Applies, Filter); 21] = [
    (
        |query| query.context.state.is_held() || query.context.state.fencing.holds.contains_key(query.slot),
        held,
    ),
    (has_place, in_place),
    (
        |query| query.fit.home.is_some() || !query.context.state.data.deletions.is_empty(),
        |query, site| query.fit.local_data(site),
    ),
    (|query| query.version.spec.uses_volumes(), volumes),
    (|query| query.spec().mode == Mode::Job, data),
    (|query| !query.spec().placement.require.is_empty(), |query, site| query.fit.requirements(site)),
    (|query| query.spec().mode.needs_lease(), |query, site| query.fit.enforcement(site)),
    (|query| query.spec().fence.is_some(), fenceable),
    (|query| !query.fit.enemies.is_empty(), |query, site| query.fit.apart(site)),
    (|query| !query.spec().placement.with.is_empty(), |query, site| query.fit.with(site)),
    (|query| !query.fit.partners.is_empty(), |query, site| query.fit.partners(site)),
    (|query| !query.fit.partners.is_empty(), volumes_of_partners),
    (|query| !query.missing.is_empty(), after),
    (
        |query| query.spec().placement.max_per_node.is_some(),
        |query, site| query.fit.siblings(site, Counting::Near),
    ),
    (|query| !query.spec().ports.is_empty(), |query, site| query.fit.ports(site, Counting::Near)),
    (|query| query.spec().resources != Resources::default(), |query, site| query.fit.room(site)),
    (|query| query.context.keeps_any(), kept),
    (|query| query.version.spec.depends_on_host(), paths),
    (|query| query.is_planned && !query.failed_probes.is_empty(), probes),
    (|query| query.pending.is_some(), pending::filter),
    (|query| query.fit.entry.is_some_and(|entry| !entry.failures.is_empty()), failures),
];

impl PlacementQuery<'_> {
    /// Lazily yields all reasons for rejecting a node.
    pub(super) fn refusals<'s>(&'s self, site: &Site<'s>) -> impl Iterator<Item = Refused> + 's {
        let site = *site;
        let own = OWN.iter().map(|(_, filter)| filter);
        GENERAL.iter().chain(own).flat_map(move |filter| filter(self, &site))
    }

    /// The filters that apply to this instance.
    pub(super) fn filters(&self) -> Vec<Filter> {
        OWN.iter().filter(|(applies, _)| applies(self)).map(|(_, filter)| *filter).collect()
    }

    /// Whether a node is eligible. Equivalent to having no refusals, but faster for many nodes.
    pub(super) fn is_taken_by(&self, site: &Site<'_>, filters: &[Filter]) -> bool {
        let agrees = |filter: &Filter| filter(self, site).is_empty();
        // Requirements are checked first, because their refusals are long.
        (site.is_open || GENERAL.iter().all(agrees)) && self.fit.suits(site) && filters.iter().all(agrees)
    }
}

/// Whether the slot is already associated with a particular node.
fn has_place(query: &PlacementQuery<'_>) -> bool {
    query.purpose != Purpose::Place
        || query.spec().pinned
        || matches!(query.spec().mode, Mode::Everywhere | Mode::Promotable(_))
        || query.fit.entry.is_some_and(|entry| !entry.placements.is_empty())
}

fn session(query: &PlacementQuery<'_>, site: &Site<'_>) -> Vec<Refused> {
    if site.session.is_some() {
        return Vec::new();
    }
    let lost = site.node.lost.map(|lost| (lost.cause, query.context.now.since(lost.since)));
    vec![Refused::NoSession { lost }]
}

/// An instance that is restarted in place has to wait for the agent in any case.
fn agent(query: &PlacementQuery<'_>, site: &Site<'_>) -> Vec<Refused> {
    let Some(session) = site.session else { return Vec::new() };
    if query.purpose == Purpose::Stay(site.node.id) {
        return Vec::new();
    }
    if session.contact != Contact::Heard {
        return vec![Refused::Overdue];
    }

    let Some(since) = session.agent_gone else { return Vec::new() };
    let gone = query.context.now.since(since);
    if session.agent_not_replicating {
        vec![Refused::NotReplicating { time: gone }]
    } else {
        vec![Refused::NoAgent { gone }]
    }
}

fn operator(query: &PlacementQuery<'_>, site: &Site<'_>) -> Vec<Refused> {
    let mut refused = query.fit.operator(site);
    // A restart in place adds no instance to the node.
    if query.purpose == Purpose::Stay(site.node.id) {
        refused.retain(|why| *why != Refused::Cordoned);
    }
    refused
}

fn in_place(query: &PlacementQuery<'_>, site: &Site<'_>) -> Vec<Refused> {
    let node = site.node.id;

    // The index of an `everywhere` slot is the id of its node.
    if query.spec().mode == Mode::Everywhere && query.slot.index != node.0 {
        let owner = query.context.state.node_name(NodeId(query.slot.index));
        return owner.map(Refused::OtherNode).into_iter().collect();
    }
    if let Some(refused) = replica_member(query, site) {
        return vec![refused];
    }
    if query.spec().pinned
        && let Some(refused) = pinned(query, node)
    {
        return vec![refused];
    }

    if query.purpose == Purpose::Leave(node) || query.purpose == Purpose::Improve(node) {
        return vec![Refused::ToBeLeft];
    }
    let is_here =
        query.fit.entry.is_some_and(|entry| entry.placements.iter().any(|placement| placement.node == node));
    if is_here && query.purpose != Purpose::Stay(node) { vec![Refused::Occupied] } else { Vec::new() }
}

/// A member of a promotable service returns to its own node. A new one needs a node without another member.
fn replica_member(query: &PlacementQuery<'_>, site: &Site<'_>) -> Option<Refused> {
    let state = &query.context.state;
    let node = site.node;
    let set = state.replica_sets.get(&query.slot.service)?;

    match set.members.get(&query.slot.index).and_then(|member| member.node) {
        Some(own) if own != node.id => {
            return Some(state.node_name(own).map_or(Refused::ToBeLeft, Refused::OtherNode));
        }
        None if query.spec().read_only_standbys.contains_key(&node.name) => return Some(Refused::ReadOnly),
        None if set.member_on(node.id).is_some() => return Some(Refused::Siblings { most: 1 }),
        Some(_) | None => {}
    }

    // The task of a removed member still uses the data directory.
    let is_new = query.fit.entry.is_none_or(|entry| entry.placements.is_empty());
    if is_new && site.host.instances_of(&query.slot.service, Counting::Near) > 0 {
        return Some(Refused::Siblings { most: 1 });
    }
    None
}

fn pinned(query: &PlacementQuery<'_>, node: NodeId) -> Option<Refused> {
    let state = &query.context.state;
    if state.is_pinned_or_moving_to(query.slot, node) {
        return state.other_member_on(query.slot, node).map(Refused::OtherMember);
    }
    let own = state.node_with_data(query.slot).and_then(|own| state.node_name(own));
    Some(own.map_or(Refused::NoData, Refused::OtherNode))
}

fn held(query: &PlacementQuery<'_>, _: &Site<'_>) -> Vec<Refused> {
    let state = &query.context.state;
    let mut refused = Vec::new();
    if let Some(hold) = state.fencing.holds.get(query.slot) {
        refused.push(Refused::FenceHold(state.name_of(hold.node)));
    }
    if state.is_held() {
        refused.push(Refused::RestoreHold);
    }
    refused
}

/// An instance may stay where a device became untested, but it cannot be started anywhere without its watchdog.
fn fenceable(query: &PlacementQuery<'_>, site: &Site<'_>) -> Vec<Refused> {
    let Some(fence) = query.spec().fence else { return Vec::new() };
    if query.purpose == Purpose::Stay(site.node.id) && fence != Fence::Watchdog {
        return Vec::new();
    }

    let is_missing = site.session.is_some() && !query.context.state.can_fence(site.node.id, fence);
    if is_missing { vec![Refused::NoFence(fence)] } else { Vec::new() }
}

fn data(query: &PlacementQuery<'_>, site: &Site<'_>) -> Vec<Refused> {
    query.context.state.data_objection(query.spec(), site.node).map(Refused::Data).into_iter().collect()
}

fn volumes(query: &PlacementQuery<'_>, site: &Site<'_>) -> Vec<Refused> {
    let objection = query.context.state.volume_objection(query.version.spec, site.node);
    objection.map(Refused::Volume).into_iter().collect()
}

/// The first service of a group to be placed determines the node, so it goes only where the others have their volumes.
fn volumes_of_partners(query: &PlacementQuery<'_>, site: &Site<'_>) -> Vec<Refused> {
    let state = &query.context.state;
    let mut refused = Vec::new();

    for partner in query.fit.partners.iter().filter_map(|name| state.services.get(name)) {
        if partner.wanted
            && !partner.spec.volumes.is_empty()
            && let Some(mut objection) = state.volume_objection(&partner.spec, site.node)
        {
            objection.why =
                format!("cannot take {}, which belongs with it: it {}", partner.spec.name, objection.why);
            refused.push(Refused::Volume(objection));
        }
    }
    refused
}

fn after(query: &PlacementQuery<'_>, _: &Site<'_>) -> Vec<Refused> {
    query.missing.iter().cloned().map(Refused::After).collect()
}

fn kept(query: &PlacementQuery<'_>, site: &Site<'_>) -> Vec<Refused> {
    let node = site.node;
    let current = query.fit.entry.and_then(Slot::current);
    let runs_here =
        current.is_some_and(|placement| placement.node == node.id && placement.phase == Phase::Active);
    // A restart in place needs no additional resources.
    if runs_here && query.purpose == Purpose::Stay(node.id) {
        return Vec::new();
    }

    let kept = query.context.kept_from(node.id, query.spec());
    kept.cloned().map(Refused::Kept).into_iter().collect()
}

fn paths(query: &PlacementQuery<'_>, site: &Site<'_>) -> Vec<Refused> {
    let service = query.fit.service;
    let version = query.version;
    let missing: Vec<_> = missing_paths(site, service, version).cloned().map(Refused::Missing).collect();
    if !missing.is_empty() || site.session.is_none_or(|session| session.has_probed_for(service)) {
        return missing;
    }

    // An image has to be pulled first. A path most likely exists, so only a new service waits for the report.
    let waits = version.spec.containers().next().is_some() || query.awaits_reports();
    if waits { vec![Refused::NotChecked] } else { Vec::new() }
}

/// The paths that a service requires and the node's agent has not found. A path may appear at any moment, and a running instance
/// may not need it, so an instance that has come up is never moved for this reason.
pub(super) fn missing_paths<'a>(
    site: &Site<'a>,
    service: &'a Service,
    version: Version<'a>,
) -> impl Iterator<Item = &'a HostPath> + use<'a> {
    // A read-only standby never holds the primary's virtual IP, so it may be in another network.
    let is_read_only = service.spec.read_only_standbys.contains_key(&site.node.name);
    let has_own_vip =
        || version.spec.tasks.iter().any(|task| !task.only_primary && matches!(task.driver, Driver::Vip(_)));
    let ignores_vips = is_read_only && !has_own_vip();

    let missing = site.session.into_iter().flat_map(move |session| session.lacks_for(service, version));
    missing.filter(move |path| !(ignores_vips && matches!(path, HostPath::Vip(_))))
}

fn probes(query: &PlacementQuery<'_>, site: &Site<'_>) -> Vec<Refused> {
    if !query.is_planned {
        return Vec::new();
    }
    query.failed_probes.get(&site.node.id).cloned().into_iter().collect()
}

fn failures(query: &PlacementQuery<'_>, site: &Site<'_>) -> Vec<Refused> {
    let Some(entry) = query.fit.entry else { return Vec::new() };
    let Some(latest) = entry.failures.iter().rfind(|failure| failure.node == site.node.id) else {
        return Vec::new();
    };
    if query.context.now >= refused_until(latest, query.spec()) {
        return Vec::new();
    }

    let ago = query.context.now.since(latest.at);
    vec![Refused::Failed { ago, message: latest.message.clone() }]
}

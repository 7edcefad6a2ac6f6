//! Finds the records of a name. The cost of a lookup depends only on the size of the service that it names.
//!
//! Names of services and nodes may contain dots, so a name is matched from the right.

use std::collections::BTreeSet;
use std::net::IpAddr;

use domain::base::iana::{Class, Rtype};
use muster_core::id::{Generation, NodeName, ServiceName, SlotId};
use muster_core::spec::{Driver, Mode, ServedBy};
use muster_core::state::State;
use muster_core::state::endpoint::Endpoint;
use muster_core::state::service::Service;

use crate::request::Question;
use crate::zone::Name;
use crate::{Freshness, View};

/// The content of a response.
pub(crate) enum Answer {
    /// A or AAAA records; at least one.
    Addresses(Addresses),
    /// SRV records; at least one.
    Targets(Vec<Target>),
    Soa,
    /// The NS record, with the addresses of this node.
    NameServer(Vec<IpAddr>),
    /// The minimal answer to the type ANY (RFC 8482).
    Any,
    /// The name exists, but has no records of this type.
    Empty,
    UnknownName,
    Failure(Failure),
}

/// The addresses of a name. Without `near`, all are local.
#[derive(Default)]
pub(crate) struct Addresses {
    pub(crate) local: Vec<IpAddr>,
    pub(crate) remote: Vec<IpAddr>,
}

impl FromIterator<IpAddr> for Addresses {
    fn from_iter<I: IntoIterator<Item = IpAddr>>(addresses: I) -> Self {
        Self { local: addresses.into_iter().collect(), remote: Vec::new() }
    }
}

/// An SRV record and the addresses of its target.
pub(crate) struct Target {
    pub(crate) name: Name,
    pub(crate) port: u16,
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) is_remote: bool,
}

/// Why a query has no authoritative answer.
#[derive(Clone, Copy)]
pub(crate) enum Failure {
    Malformed,
    Opcode,
    EdnsVersion,
    OtherZone,
    Transfer,
    Starting,
    Stale,
    TooLarge,
}

impl Answer {
    pub(crate) fn shuffle(&mut self, seed: u64) {
        let mut rng = fastrand::Rng::with_seed(seed);
        match self {
            Self::Addresses(addresses) => {
                rng.shuffle(&mut addresses.local);
                rng.shuffle(&mut addresses.remote);
            }
            Self::Targets(targets) => {
                rng.shuffle(targets);
                targets.sort_by_key(|target| target.is_remote);
            }
            _ => {}
        }
    }
}

/// The records of a name that exists.
enum Records {
    Apex,
    Addresses(Addresses),
    Targets(Vec<Target>),
    /// The name exists only because names below it do.
    None,
}

/// A name that exists.
struct Entry {
    records: Records,
    /// Whether it leads to an exclusive instance or a primary, whose former address must not be given out.
    needs_current_state: bool,
}

impl Entry {
    fn lenient(records: Records) -> Self {
        Self { records, needs_current_state: false }
    }

    fn parent_if(exists: bool) -> Option<Self> {
        exists.then_some(Self::lenient(Records::None))
    }
}

pub(crate) fn answer(view: &View, question: &Question) -> Answer {
    if question.qclass() != Class::IN {
        return Answer::Failure(Failure::OtherZone);
    }
    let Some(name) = view.zone.relative(question.qname()) else { return Answer::Failure(Failure::OtherZone) };
    let rtype = question.qtype();
    if rtype == Rtype::AXFR || rtype == Rtype::IXFR {
        return Answer::Failure(Failure::Transfer);
    }
    if view.freshness == Freshness::Starting {
        return Answer::Failure(Failure::Starting);
    }

    let is_current = view.freshness == Freshness::Current;
    match find(view, &name) {
        Some(entry) if is_current || !entry.needs_current_state => select(view, entry.records, rtype),
        None if is_current => Answer::UnknownName,
        // A resolver believes NXDOMAIN, but tries another server after SERVFAIL.
        Some(_) | None => Answer::Failure(Failure::Stale),
    }
}

fn select(view: &View, records: Records, rtype: Rtype) -> Answer {
    match (records, rtype) {
        (Records::Apex, Rtype::SOA) => Answer::Soa,
        (Records::Apex, Rtype::NS) => {
            let node = view.index.node(&view.state, &view.zone.node);
            Answer::NameServer(node.map(|node| node.service_addresses()).unwrap_or_default())
        }
        (Records::Addresses(mut all), Rtype::A | Rtype::AAAA) => {
            // Instances on the same node share its addresses.
            let mut listed = BTreeSet::new();
            for group in [&mut all.local, &mut all.remote] {
                group.retain(|address| address.is_ipv4() == (rtype == Rtype::A) && listed.insert(*address));
            }
            if listed.is_empty() { Answer::Empty } else { Answer::Addresses(all) }
        }
        (Records::Targets(targets), Rtype::SRV) if !targets.is_empty() => Answer::Targets(targets),
        (Records::Apex | Records::Addresses(_) | Records::Targets(_), Rtype::ANY) => Answer::Any,
        _ => Answer::Empty,
    }
}

/// `name` is relative to the apex.
fn find(view: &View, name: &str) -> Option<Entry> {
    match name.rsplit_once('.') {
        None if name.is_empty() => Some(Entry::lenient(Records::Apex)),
        None => Entry::parent_if(["service", "instance", "node"].contains(&name)),
        Some((rest, "service")) => find_service(view, rest),
        Some((rest, "instance")) => find_instance(&view.state, rest).or_else(|| {
            Entry::parent_if(service(&view.state, rest).is_some() || view.index.is_service_parent(rest))
        }),
        Some((rest, "node")) => {
            let node = NodeName::new(rest).ok().and_then(|name| view.index.node(&view.state, &name));
            let entry = node.map(|node| {
                Entry::lenient(Records::Addresses(node.service_addresses().into_iter().collect()))
            });
            entry.or_else(|| Entry::parent_if(view.index.is_node_parent(rest)))
        }
        Some(_) => None,
    }
}

fn service<'a>(state: &'a State, name: &str) -> Option<&'a Service> {
    state.services.get(&ServiceName::new(name).ok()?).map(AsRef::as_ref)
}

fn find_service(view: &View, name: &str) -> Option<Entry> {
    let state = &*view.state;
    if let Some(service) = service(state, name) {
        return Some(addresses(view, service, ServedBy::Primary));
    }
    let promotable = |name| service(state, name).filter(|service| service.spec.mode.is_promotable());
    let entry = name.split_once('.').and_then(|(first, rest)| match first {
        "primary" => Some(addresses(view, promotable(rest)?, ServedBy::Primary)),
        "replica" => Some(addresses(view, promotable(rest)?, ServedBy::Replica)),
        "_tcp" => Entry::parent_if(has_named_ports(state, service(state, rest)?)),
        _ => targets(view, service(state, rest.strip_prefix("_tcp.")?)?, first.strip_prefix('_')?),
    });
    entry.or_else(|| Entry::parent_if(view.index.is_service_parent(name)))
}

fn has_named_ports(state: &State, service: &Service) -> bool {
    !service.spec.named_ports.is_empty()
        || state.endpoints(&service.spec.name).any(|endpoint| !endpoint.ports.is_empty())
}

/// Whether at most one instance may serve this role.
fn is_exclusive(mode: Mode, role: ServedBy) -> bool {
    mode.needs_lease() && role == ServedBy::Primary
}

/// Whether the label `near` of a port makes this node prefer other instances to this one.
fn is_remote(view: &View, endpoint: &Endpoint<'_>, near: Option<&str>) -> bool {
    near.is_some_and(|label| {
        view.index.node(&view.state, &view.zone.node).is_some_and(|me| me.is_remote(endpoint.node, label))
    })
}

fn addresses(view: &View, service: &Service, role: ServedBy) -> Entry {
    // The name selects no port, so the first one of this role that has `near` decides.
    let ports = &service.spec.named_ports;
    let near = ports.iter().filter(|port| port.served_by == role).find_map(|port| port.near.as_deref());
    let mut addresses = Addresses::default();
    for endpoint in view.state.serving_endpoints(&service.spec.name).into_iter().filter(|it| it.serves(role))
    {
        let group =
            if is_remote(view, &endpoint, near) { &mut addresses.remote } else { &mut addresses.local };
        let virtual_ips = virtual_ips(&view.state, service, &endpoint);
        group.extend(if virtual_ips.is_empty() { endpoint.addresses } else { virtual_ips });
    }
    Entry {
        records: Records::Addresses(addresses),
        needs_current_state: is_exclusive(service.spec.mode, role),
    }
}

/// The virtual IPs of the version that an instance runs.
fn virtual_ips(state: &State, service: &Service, endpoint: &Endpoint<'_>) -> Vec<IpAddr> {
    let placements = state.slots.get(endpoint.slot).into_iter().flat_map(|slot| &slot.placements);
    placements
        .filter(|placement| placement.generation == endpoint.generation)
        .flat_map(|placement| &service.declaration_of(placement).tasks)
        .filter(|task| !task.only_primary || endpoint.serves(ServedBy::Primary))
        .filter_map(|task| if let Driver::Vip(vip) = &task.driver { Some(vip.address) } else { None })
        .collect()
}

fn targets(view: &View, service: &Service, port: &str) -> Option<Entry> {
    let ready = view.state.serving_endpoints(&service.spec.name);
    // During an update, instances of the previous version may have a port that the current version lacks.
    let mut known = service.spec.named_ports.iter().chain(ready.iter().flat_map(|endpoint| endpoint.ports));
    let mode = service.spec.mode;
    let known = known.find(|known| known.name == port)?;
    let needs_current_state = is_exclusive(mode, known.served_by);
    let near = known.near.as_deref();
    let mut serving = ready.iter().filter(|endpoint| endpoint.port(port).is_some());
    let has_exclusive = serving.any(|endpoint| is_exclusive(mode, endpoint.role.unwrap_or_default()));
    let targets = ready.into_iter().filter_map(|endpoint| {
        let port = endpoint.port(port)?;
        let is_remote = is_remote(view, &endpoint, near);
        Some(Target { name: view.zone.target(&endpoint)?, port, addresses: endpoint.addresses, is_remote })
    });
    Some(Entry {
        records: Records::Targets(targets.collect()),
        needs_current_state: needs_current_state || has_exclusive,
    })
}

/// `name` is `INDEX.SERVICE` for a slot, or `INDEX-GENERATION.SERVICE` for one of its placements.
fn find_instance(state: &State, name: &str) -> Option<Entry> {
    let (label, name) = name.split_once('.')?;
    let (index, generation) = match label.split_once('-') {
        Some((index, generation)) => (number(index)?, Some(Generation(number(generation)?))),
        None => (number(label)?, None),
    };
    let service = service(state, name)?;
    let id = SlotId { service: service.spec.name.clone(), index };

    let mut slot = state.slots.get(&id).cloned().unwrap_or_default();
    slot.placements.retain(|placement| generation.is_none_or(|wanted| placement.generation == wanted));
    if slot.placements.is_empty() && (generation.is_some() || !state.wants(&id)) {
        return None;
    }

    // The members of a pinned service must find each other before they become ready.
    if service.spec.pinned
        && generation.is_none()
        && let Some(node) = state.node_with_data(&id)
    {
        return Some(Entry::lenient(Records::Addresses(
            state.nodes.get(&node)?.service_addresses().into_iter().collect(),
        )));
    }

    // Clients look up every target of a service, so a lookup must not visit the other slots. The clone shares all tables.
    let single = State { slots: std::iter::once((id.clone(), slot)).collect(), ..state.clone() };
    let serves =
        |it: &Endpoint<'_>| it.is_ready() || !state.endpoints(&id.service).any(|other| other.is_ready());
    let serving = single.serving_endpoints(&id.service).into_iter().filter(serves);
    let addresses = serving.flat_map(|endpoint| endpoint.addresses).collect();
    let needs_current_state = service.spec.mode.is_exclusive() || state.is_primary(&id);
    Some(Entry { records: Records::Addresses(addresses), needs_current_state })
}

/// Accepts only the canonical form, without leading zeros.
fn number(text: &str) -> Option<u64> {
    text.parse().ok().filter(|number: &u64| number.to_string() == text)
}

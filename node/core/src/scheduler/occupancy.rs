//! An index of the instances on each node and of their anti-affinities. It is queried for every node at every step, so it is
//! built once and then updated incrementally, both by the scheduler's `PlanContext` and by `apply`.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use crate::id::{NodeId, ServiceName, SlotId};
use crate::spec::{Labels, Preference, Resources};
use crate::state::State;
use crate::state::node::Node;
use crate::state::service::Service;
use crate::state::session::Session;
use crate::state::slot::{Phase, Placement, Slot};

/// The load of a set of nodes. Other nodes are not indexed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Occupancy {
    /// Sorted.
    nodes: Vec<NodeId>,
    /// The load of each node, in the same order.
    hosts: Vec<Host>,
    relations: Arc<Relations>,
}

/// The affinities and anti-affinities from the service specs.
#[derive(Debug, Default)]
struct Relations {
    /// `apart`, in both directions, sorted.
    apart: Vec<(ServiceName, ServiceName)>,
    /// The services whose instances are counted per node for these constraints, sorted.
    counted: Vec<ServiceName>,
}

/// A node's labels and load.
#[derive(Clone, Debug, Default)]
pub(super) struct Host {
    /// `None` if the labels are those that the agent reports.
    labels: Option<Labels>,
    /// All instances on the node or moving to it. This limits further placements.
    pub(super) carried: Load,
    /// The load after all moves have completed. This measures how busy the node is.
    pub(super) settled: Load,
    services: BTreeMap<ServiceName, Presence>,
    /// The services that use each port.
    ports: BTreeMap<u16, BTreeMap<ServiceName, Presence>>,
}

/// A node with the associated data that filters and scores need.
#[derive(Clone, Copy)]
pub(crate) struct Site<'a> {
    pub(super) node: &'a Node,
    /// Its open session.
    pub(super) session: Option<&'a Session>,
    /// Its load.
    pub(super) host: &'a Host,
    /// Its index in the occupancy.
    pub(super) at: usize,
    /// Whether it is known to accept new instances, considering only the node's own state.
    pub(super) is_open: bool,
}

impl<'a> Site<'a> {
    /// All its labels.
    pub(super) fn labels(&self) -> &'a Labels {
        self.host.labels.as_ref().unwrap_or(&self.node.description.labels)
    }

    /// Whether the node matches a preference.
    pub(super) fn suits(&self, preference: &Preference) -> bool {
        preference.label.holds(self.node.name.as_str(), self.labels())
    }
}

/// The number of a service's instances on a node.
#[derive(Clone, Copy, Debug, Default)]
struct Presence {
    /// Instances on the node, including those that are leaving, and those moving to it.
    near: u32,
    /// Instances that stay on the node or are moving to it.
    at_home: u32,
}

/// Selects the instances of a service that are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Counting {
    /// All instances on the node or moving to it. This limits new placements.
    Near,
    /// The instances that will stay on the node. This decides whether an instance may stay.
    AtHome,
}

impl Presence {
    fn count(self, counting: Counting) -> u32 {
        match counting {
            Counting::Near => self.near,
            Counting::AtHome => self.at_home,
        }
    }

    fn change(&mut self, at_home: bool, add: bool) {
        let change = |count: &mut u32, by: u32| {
            *count = if add { count.saturating_add(by) } else { count.saturating_sub(by) };
        };
        change(&mut self.near, 1);
        change(&mut self.at_home, u32::from(at_home));
    }
}

/// A sum of instances and their resources.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    pub(super) instances: u64,
    pub(super) cpu_millis: u64,
    pub(super) memory_mib: u64,
}

impl Load {
    fn change(&mut self, needs: Resources, add: bool) {
        let change = |total: &mut u64, by: u64| {
            *total = if add { total.saturating_add(by) } else { total.saturating_sub(by) };
        };
        change(&mut self.instances, 1);
        change(&mut self.cpu_millis, u64::from(needs.cpu_millis));
        change(&mut self.memory_mib, u64::from(needs.memory_mib));
    }
}

impl Host {
    /// Whether an instance of a service is on the node, may still be there, or is moving to it.
    pub(super) fn is_near(&self, service: &ServiceName) -> bool {
        self.services.get(service).is_some_and(|p| p.near > 0)
    }

    /// Whether an instance of a service stays on the node or is moving to it.
    pub(super) fn is_home_of(&self, service: &ServiceName) -> bool {
        self.services.get(service).is_some_and(|p| p.at_home > 0)
    }

    /// The number of a service's instances on the node.
    pub(super) fn instances_of(&self, service: &ServiceName, counting: Counting) -> u32 {
        self.services.get(service).map_or(0, |p| p.count(counting))
    }

    /// The service of another instance that uses this port. `own`: the instance being checked is among those counted for
    /// `service`.
    pub(super) fn port_user(
        &self,
        port: u16,
        service: &ServiceName,
        own: bool,
        counting: Counting,
    ) -> Option<&ServiceName> {
        for (name, presence) in self.ports.get(&port)? {
            let own_count = u32::from(own && name == service);
            if presence.count(counting) > own_count {
                return Some(name);
            }
        }
        None
    }
}

impl Relations {
    /// The relations of the services that `is_relevant` selects.
    fn of(state: &State, is_relevant: impl Fn(&ServiceName) -> bool) -> Self {
        let mut relations = Self::default();

        for (name, service) in &state.services {
            let placement = &service.spec.placement;
            let is_counted = placement.max_per_node.is_some() || !placement.with.is_empty();
            if is_counted && is_relevant(name) {
                if placement.max_per_node.is_some() {
                    relations.counted.push(name.clone());
                }
                relations.counted.extend(placement.with.iter().cloned());
            }

            for other in &placement.apart {
                for (one, other) in [(name, other), (other, name)] {
                    if is_relevant(one) {
                        relations.apart.push((one.clone(), other.clone()));
                        relations.counted.push(other.clone());
                    }
                }
            }
        }

        relations.apart.sort();
        relations.apart.dedup();
        relations.counted.sort();
        relations.counted.dedup();
        relations
    }
}

impl Occupancy {
    /// One node, as if it ran nothing.
    pub(super) fn empty(node: &Node) -> Self {
        let host = Host { labels: Some(node.all_labels()), ..Host::default() };
        Self { nodes: vec![node.id], hosts: vec![host], relations: Arc::default() }
    }

    /// Indexes the load of these nodes, which must be sorted by id, and the anti-affinities of the services that `is_relevant`
    /// selects.
    pub(crate) fn of<'a>(
        state: &State,
        nodes: impl IntoIterator<Item = &'a Node>,
        is_relevant: impl Fn(&ServiceName) -> bool,
    ) -> Self {
        let host = |node: &Node| {
            let labels = (!node.labels.is_empty()).then(|| node.all_labels());
            (node.id, Host { labels, ..Host::default() })
        };
        let (nodes, hosts): (Vec<_>, Vec<_>) = nodes.into_iter().map(host).unzip();
        if nodes.is_empty() {
            return Self::default();
        }

        let relations = Arc::new(Relations::of(state, is_relevant));
        let mut occupancy = Self { nodes, hosts, relations: Arc::clone(&relations) };

        // With only some of the nodes, the service is looked up only for the slots that are on them.
        if occupancy.nodes.len() < state.nodes.len() {
            for (id, slot) in &state.slots {
                if carriers(slot).any(|node| occupancy.position(node).is_some()) {
                    occupancy.charge(state.services.get(&id.service), id, slot, true);
                }
            }
            return occupancy;
        }

        // The counted services and the slots are both sorted by name, so no lookups are needed.
        let mut counted = relations.counted.iter().peekable();
        for (service, id, slot) in state.slots_with_services() {
            while counted.next_if(|name| **name < id.service).is_some() {}
            let is_counted = counted.peek().is_some_and(|name| **name == id.service);
            occupancy.change(service, id, slot, is_counted, true);
        }
        occupancy
    }

    /// A copy restricted to one node.
    pub(super) fn only(&self, node: NodeId) -> Self {
        let relations = Arc::clone(&self.relations);
        match self.position(node).and_then(|at| self.hosts.get(at)) {
            Some(host) => Self { nodes: vec![node], hosts: vec![host.clone()], relations },
            None => Self { nodes: Vec::new(), hosts: Vec::new(), relations },
        }
    }

    /// The number of indexed nodes.
    pub(super) fn len(&self) -> usize {
        self.nodes.len()
    }

    /// The index of a node.
    pub(super) fn position(&self, node: NodeId) -> Option<usize> {
        self.nodes.binary_search(&node).ok()
    }

    /// A node with its indexed data.
    pub(crate) fn site<'a>(&'a self, state: &'a State, node: &'a Node) -> Option<Site<'a>> {
        let at = self.position(node.id)?;
        let host = self.hosts.get(at)?;
        Some(Site { node, session: state.session_of(node.id), host, at, is_open: false })
    }

    /// The hosts at these indices.
    pub(super) fn hosts(&self, at: Range<usize>) -> &[Host] {
        self.hosts.get(at).unwrap_or_default()
    }

    /// The services that must not be on one node with this one.
    pub(super) fn apart(&self, service: &ServiceName) -> impl Iterator<Item = &ServiceName> {
        let apart = &self.relations.apart;
        let before = apart.partition_point(|(one, _)| one < service);
        let pairs = apart.iter().skip(before).take_while(move |(one, _)| one == service);
        pairs.map(|(_, other)| other)
    }

    /// Adds or subtracts the load that a slot has in this state.
    pub(crate) fn charge_in(&mut self, state: &State, id: &SlotId, add: bool) {
        if let Some(slot) = state.slots.get(id) {
            self.charge(state.services.get(&id.service), id, slot, add);
        }
    }

    /// Adds or subtracts the load of a slot of this service.
    fn charge(&mut self, service: Option<&Arc<Service>>, id: &SlotId, slot: &Slot, add: bool) {
        let is_counted = self.relations.counted.binary_search(&id.service).is_ok();
        self.change(service, id, slot, is_counted, add);
    }

    fn change(
        &mut self,
        service: Option<&Arc<Service>>,
        id: &SlotId,
        slot: &Slot,
        is_counted: bool,
        add: bool,
    ) {
        let spec = service.map(|service| &service.spec);
        let needs = spec.map(|spec| spec.resources).unwrap_or_default();
        let settled = slot.current().and_then(home);

        for node in carriers(slot) {
            let Some(host) = self.position(node).and_then(|at| self.hosts.get_mut(at)) else { continue };
            host.carried.change(needs, add);
            if settled == Some(node) {
                host.settled.change(needs, add);
            }

            let at_home = slot.placements.iter().any(|placement| home(placement) == Some(node));
            if is_counted {
                host.services.entry(id.service.clone()).or_default().change(at_home, add);
            }
            for port in spec.into_iter().flat_map(|spec| &spec.ports) {
                let users = host.ports.entry(*port).or_default();
                users.entry(id.service.clone()).or_default().change(at_home, add);
            }
        }
    }
}

/// Where this placement runs or is going to run.
pub(super) fn home(placement: &Placement) -> Option<NodeId> {
    match placement.phase {
        Phase::Active => Some(placement.node),
        Phase::Revoking { target, .. } => target.map(|t| t.node),
        Phase::Orphaned { .. } => None,
    }
}

/// The distinct nodes that have or will have a placement of this slot.
pub(crate) fn carriers(slot: &Slot) -> impl Iterator<Item = NodeId> {
    let all =
        || slot.placements.iter().flat_map(|placement| [Some(placement.node), home(placement)]).flatten();
    // A slot has few placements, so duplicates are found by a search, which needs no allocation.
    let is_first = move |(at, node): &(usize, NodeId)| all().take(*at).all(|before| before != *node);
    all().enumerate().filter(is_first).map(|(_, node)| node)
}

/// Whether a placement of this slot is on a node or moving to it.
pub(super) fn is_carried_by(slot: &Slot, node: NodeId) -> bool {
    slot.placements.iter().any(|p| p.node == node || home(p) == Some(node))
}

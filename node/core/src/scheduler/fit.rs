//! The time-independent conditions that a node must meet to run an instance. The scheduler checks them for every node. `apply`
//! checks them again for the node that an assignment names, because the state may have changed since planning.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::group;
use super::occupancy::{Counting, Host, Load, Occupancy, Site, home, is_carried_by};
use super::refused::{Refused, Resource};
use crate::command::Role;
use crate::data::Home;
use crate::id::{NodeId, ServiceName, SlotId};
use crate::spec::ServiceSpec;
use crate::spec::selector::Requirement;
use crate::state::State;
use crate::state::labels::satisfies;
use crate::state::node::Node;
use crate::state::service::Service;
use crate::state::slot::Slot;

/// One slot, with the data needed to check nodes for it.
pub(crate) struct Fit<'a> {
    state: &'a State,
    pub(super) service: &'a Service,
    pub(super) entry: Option<&'a Slot>,
    /// The services with which it has anti-affinity.
    pub(super) enemies: Vec<&'a ServiceName>,
    /// The other services of its group.
    pub(super) partners: BTreeSet<ServiceName>,
    /// The services, among this one and its partners, whose requirements count only operator-set labels on workers.
    guarded: BTreeSet<ServiceName>,
    /// The nodes of its group. `None`: this service determines the node.
    led_to: Option<BTreeSet<NodeId>>,
    /// The place of its local data, if that binds it.
    pub(super) home: Option<Home>,
}

type Filter = fn(&Fit<'_>, &Site<'_>) -> Vec<Refused>;

/// The filters that `apply` also checks. It validates sessions and enforcement separately (LEASES.md R10), and only the scheduler
/// checks conditions that depend on time or on agents' observations. Replicas of different versions must agree on each result, so
/// a change to one of these filters, or to its inputs, needs a new feature level.
const LASTING: [Filter; 9] = [
    |fit, site| fit.local_data(site),
    |fit, site| fit.role(site),
    |fit, site| fit.operator(site),
    |fit, site| fit.requirements(site),
    |fit, site| fit.apart(site),
    |fit, site| fit.with(site),
    |fit, site| fit.siblings(site, Counting::Near),
    |fit, site| fit.ports(site, Counting::Near),
    |fit, site| fit.room(site),
];

impl<'a> Fit<'a> {
    /// Returns `None` if the service does not exist. `left` is the node from which the instance moves; members of its group that
    /// are still there will follow.
    pub(crate) fn new(
        state: &'a State,
        occupancy: &'a Occupancy,
        slot: &'a SlotId,
        left: Option<NodeId>,
    ) -> Option<Self> {
        let fit = Self::of(state, occupancy, state.services.get(&slot.service)?, state.slots.get(slot), left);
        Some(Self { home: state.home_of(slot), ..fit })
    }

    /// Like [`Self::new`], for callers that have already looked up the service and the slot's entry.
    pub(super) fn of(
        state: &'a State,
        occupancy: &'a Occupancy,
        service: &'a Arc<Service>,
        entry: Option<&'a Slot>,
        left: Option<NodeId>,
    ) -> Self {
        let name = &service.spec.name;
        let is_alone = service.spec.placement.with.is_empty();
        let partners = if is_alone { BTreeSet::new() } else { group::partners(state, name) };
        let led_to = group::leading_homes(state, &partners, left);
        let enemies = occupancy.apart(name).collect();

        let mut guarded = BTreeSet::new();
        if !state.secrets.is_empty() {
            let declared_partners = partners.iter().filter_map(|name| state.services.get(name));
            for member in declared_partners.chain([service]) {
                // A new placement may run the previous version.
                let is_guarded = state.guards_secrets(&member.spec)
                    || member.fallback().is_some_and(|previous| state.guards_secrets(previous.spec));
                if is_guarded {
                    guarded.insert(member.spec.name.clone());
                }
            }
        }

        Self { state, service, entry, enemies, partners, guarded, led_to, home: None }
    }

    /// The first reason for rejecting a node.
    pub(crate) fn objection(&self, site: &Site<'_>) -> Option<Refused> {
        LASTING.iter().find_map(|filter| filter(self, site).into_iter().next())
    }

    /// The first placement constraint that the instance's current node violates, so that it should move. Instances that
    /// are leaving the node are ignored.
    pub(super) fn violated_constraint(&self, site: &Site<'_>) -> Option<Refused> {
        // This runs for every instance in every plan, so constraints that the spec does not use are skipped.
        let spec = self.spec();
        let check = |filter: Filter| filter(self, site).into_iter().next();
        let check_if = |applies: bool, filter: Filter| if applies { check(filter) } else { None };

        check_if(!self.suits(site), |fit, site| fit.requirements(site))
            .or_else(|| check(|fit, site| fit.enforcement(site)))
            .or_else(|| {
                check_if(!self.enemies.is_empty(), |fit, site| fit.keeps_apart(site, Host::is_home_of))
            })
            .or_else(|| check_if(!spec.placement.with.is_empty(), |fit, site| fit.with(site)))
            .or_else(|| check(|fit, site| fit.siblings(site, Counting::AtHome)))
            .or_else(|| check_if(!spec.ports.is_empty(), |fit, site| fit.ports(site, Counting::AtHome)))
            .or_else(|| check(|fit, site| fit.crowding(site)))
            .or_else(|| check_if(!spec.volumes.is_empty(), |fit, site| fit.stale_copy(site)))
    }

    /// A primary whose disk has failed works through its peer, and moves there.
    fn stale_copy(&self, site: &Site<'_>) -> Vec<Refused> {
        if self.state.has_current_copy(self.service, site.node.id) {
            return Vec::new();
        }
        let objection = self.state.volume_objection(self.spec(), site.node);
        objection.map(Refused::Volume).into_iter().collect()
    }

    /// DATA.md D1, D4: only an operator's move separates an instance from its local data, and none starts where that is being deleted.
    pub(super) fn local_data(&self, site: &Site<'_>) -> Vec<Refused> {
        let node = site.node.id;
        if self.state.data.is_deleting(&self.spec().name, node) {
            return vec![Refused::Deleting];
        }
        let is_requested = self.entry.is_some_and(|entry| entry.requested_node == Some(node));
        match self.home {
            Some(home) if home != Home::Node(node) && !is_requested => {
                let name = home.node().and_then(|own| self.state.node_name(own));
                vec![name.map_or(Refused::NoData, Refused::OtherNode)]
            }
            Some(_) | None => Vec::new(),
        }
    }

    fn is_guarded(&self, service: &ServiceName) -> bool {
        self.guarded.contains(service)
    }

    pub(super) fn spec(&self) -> &ServiceSpec {
        &self.service.spec
    }

    pub(super) fn role(&self, site: &Site<'_>) -> Vec<Refused> {
        if site.node.role == Role::Witness { vec![Refused::Witness] } else { Vec::new() }
    }

    pub(super) fn operator(&self, site: &Site<'_>) -> Vec<Refused> {
        let node = site.node;
        let mut refused = Vec::new();
        if node.maintenance {
            refused.push(Refused::Maintenance);
        }
        if node.drain.is_some() && !self.state.is_exempt_from_drain(&self.spec().name, node.id) {
            refused.push(Refused::Draining);
        }
        if node.cordoned && !self.has_data_on(node.id) {
            refused.push(Refused::Cordoned);
        }
        refused
    }

    /// A database that returns to its data is not a new placement on a cordoned node, and can run nowhere else. Neither is a
    /// backup or a restore of that data.
    fn has_data_on(&self, node: NodeId) -> bool {
        let name = &self.spec().name;
        let is_member_node =
            self.state.replica_sets.get(name).is_some_and(|set| set.member_on(node).is_some())
                || self.state.members(name).any(|(_, own)| own.id == node)
                || self.state.is_home(name, node)
                || self.state.local_volume_host(name) == Some(node);
        let is_converted_here = self.state.volumes.sets.get(name).is_some_and(|set| set.is_converting())
            && self.state.import_node(name) == Some(node);
        if is_member_node || is_converted_here {
            return true;
        }

        let Some((served, _)) = self.state.data_backups.jobs.get(name) else { return false };
        let (_, nodes_with_copy) = self.state.data_hosts(served);
        nodes_with_copy.contains(&node)
    }

    /// Whether a node meets the spec's requirements.
    pub(super) fn suits(&self, site: &Site<'_>) -> bool {
        self.spec().placement.require.iter().all(|required| self.is_met(site, required))
    }

    /// The node of a read-only standby is named in the spec, so the requirements do not apply to it.
    fn is_met(&self, site: &Site<'_>, required: &Requirement) -> bool {
        self.spec().read_only_standbys.contains_key(&site.node.name)
            || satisfies(site.node, site.labels(), self.is_guarded(&self.spec().name), required)
    }

    pub(super) fn requirements(&self, site: &Site<'_>) -> Vec<Refused> {
        let name = site.node.name.as_str();
        let mut refused = Vec::new();

        for requirement in &self.spec().placement.require {
            if self.is_met(site, requirement) {
                continue;
            }

            let required = requirement.to_string();
            // If it holds with all labels, it depends on one that the node has assigned to itself.
            if requirement.holds(name, site.labels()) {
                refused.push(Refused::OwnWord { required });
            } else {
                let value = requirement.value(name, site.labels()).map(str::to_owned);
                refused.push(Refused::Requirement { required, value });
            }
        }
        refused
    }

    pub(super) fn enforcement(&self, site: &Site<'_>) -> Vec<Refused> {
        let spec = self.spec();
        let is_enforced = site.session.is_none_or(|session| spec.is_enforced_by(session.enforcement));
        if is_enforced { Vec::new() } else { vec![Refused::Enforcement] }
    }

    pub(super) fn apart(&self, site: &Site<'_>) -> Vec<Refused> {
        self.keeps_apart(site, Host::is_near)
    }

    fn keeps_apart(&self, site: &Site<'_>, is_there: fn(&Host, &ServiceName) -> bool) -> Vec<Refused> {
        let here = self.enemies.iter().filter(|name| is_there(site.host, name));
        here.map(|name| Refused::Apart((*name).clone())).collect()
    }

    pub(super) fn with(&self, site: &Site<'_>) -> Vec<Refused> {
        let named = &self.spec().placement.with;
        let is_here = |name: &ServiceName| {
            if !self.partners.contains(name) {
                return site.host.is_home_of(name);
            }
            self.led_to.as_ref().is_none_or(|homes| homes.contains(&site.node.id))
        };
        named.iter().filter(|name| !is_here(name)).cloned().map(Refused::With).collect()
    }

    /// Rejects nodes whose labels rule out another service of the group, which could never follow.
    pub(super) fn partners(&self, site: &Site<'_>) -> Vec<Refused> {
        let mut refused = Vec::new();

        for partner in self.partners.iter().filter_map(|name| self.state.services.get(name)) {
            if !partner.wanted {
                continue;
            }
            let name = &partner.spec.name;
            let is_broken = |required: &&Requirement| {
                !satisfies(site.node, site.labels(), self.is_guarded(name), required)
            };
            if let Some(broken) = partner.spec.placement.require.iter().find(is_broken) {
                refused.push(Refused::Partner { service: name.clone(), required: broken.to_string() });
            } else if let [(_, Home::Node(own))] = self.state.homes_of(name)[..]
                && own != site.node.id
            {
                let required = format!("node == {}", self.state.name_of(own));
                refused.push(Refused::Partner { service: name.clone(), required });
            }
        }
        refused
    }

    /// Whether this instance is itself included in the node's counts.
    fn is_counted(&self, node: NodeId, counting: Counting) -> bool {
        let Some(slot) = self.entry else { return false };
        match counting {
            Counting::Near => is_carried_by(slot, node),
            Counting::AtHome => slot.placements.iter().any(|placement| home(placement) == Some(node)),
        }
    }

    /// Checks `max_per_node`.
    pub(super) fn siblings(&self, site: &Site<'_>, counting: Counting) -> Vec<Refused> {
        let spec = self.spec();
        let Some(most) = spec.placement.max_per_node else { return Vec::new() };
        let own = u32::from(self.is_counted(site.node.id, counting));
        let others = site.host.instances_of(&spec.name, counting).saturating_sub(own);
        if others < most { Vec::new() } else { vec![Refused::Siblings { most }] }
    }

    /// The ports that another instance uses on the node.
    pub(super) fn ports(&self, site: &Site<'_>, counting: Counting) -> Vec<Refused> {
        let spec = self.spec();
        let own = self.is_counted(site.node.id, counting);
        let taken = |port: &u16| {
            let by = site.host.port_user(*port, &spec.name, own, counting)?.clone();
            Some(Refused::Port { port: *port, by })
        };
        spec.ports.iter().filter_map(taken).collect()
    }

    pub(super) fn room(&self, site: &Site<'_>) -> Vec<Refused> {
        let is_counted = self.is_counted(site.node.id, Counting::Near);
        self.lacks(site.node, site.host.carried, is_counted)
    }

    /// Checks whether the instance's node lacks the capacity for the instances that will stay on it.
    fn crowding(&self, site: &Site<'_>) -> Vec<Refused> {
        let is_counted = self.entry.and_then(Slot::current).and_then(home) == Some(site.node.id);
        self.lacks(site.node, site.host.settled, is_counted)
    }

    /// The resources that are insufficient, given the load `used`. The instance's own share is excluded.
    fn lacks(&self, node: &Node, used: Load, is_counted: bool) -> Vec<Refused> {
        let mut refused = Vec::new();
        let mut check = |resource, needs: u32, capacity: u32, used: u64| {
            let needs = u64::from(needs);
            let own = if is_counted { needs } else { 0 };
            let free = u64::from(capacity).saturating_sub(used.saturating_sub(own));
            // A capacity of 0 means unknown, and imposes no limit.
            if capacity > 0 && needs > free {
                refused.push(Refused::Room { resource, needs, free });
            }
        };

        let needs = self.spec().resources;
        let capacity = node.capacity();
        check(Resource::Cpu, needs.cpu_millis, capacity.cpu_millis, used.cpu_millis);
        check(Resource::Memory, needs.memory_mib, capacity.memory_mib, used.memory_mib);
        refused
    }
}

//! A naive evaluation of placement constraints, read directly from the state. It never calls the scheduler, so a difference
//! between the two results is a bug in one of them.

use std::collections::BTreeSet;

use muster_core::command::Role;
use muster_core::id::{NodeId, ServiceName, SlotId};
use muster_core::spec::{Mode, ServiceSpec};
use muster_core::state::State;
use muster_core::state::slot::{Phase, Placement};

#[derive(Clone, Copy)]
pub struct Sight<'a>(pub &'a State);

/// Where the instance runs or will run.
pub fn home(placement: &Placement) -> Option<NodeId> {
    match placement.phase {
        Phase::Active => Some(placement.node),
        Phase::Revoking { target, .. } => target.map(|t| t.node),
        Phase::Orphaned { .. } => None,
    }
}

impl<'a> Sight<'a> {
    pub fn spec(self, service: &ServiceName) -> Option<&'a ServiceSpec> {
        self.0.services.get(service).map(|s| &*s.spec)
    }

    pub fn placements(self) -> impl Iterator<Item = (&'a SlotId, &'a Placement)> {
        self.0.slots.iter().flat_map(|(id, slot)| slot.placements.iter().map(move |p| (id, p)))
    }

    /// The active, wanted placements on nodes that are not in maintenance.
    pub fn settled(self) -> impl Iterator<Item = (&'a SlotId, &'a Placement)> {
        let touchable = move |node: &NodeId| self.0.nodes.get(node).is_some_and(|n| !n.maintenance);
        self.placements().filter(move |(slot, p)| {
            let last = self.0.slots[*slot].placements.last() == Some(p);
            let active = p.phase == Phase::Active && p.session.is_some();
            last && active && touchable(&p.node) && self.0.wants(slot)
        })
    }

    /// Whether a service runs on that node or is going to.
    pub fn lives(self, service: &ServiceName, node: NodeId) -> bool {
        self.placements().any(|(slot, p)| slot.service == *service && home(p) == Some(node))
    }

    /// Whether a service runs anywhere but on these nodes, or is going to.
    pub fn lives_outside(self, service: &ServiceName, left: &[NodeId]) -> bool {
        let outside = |p: &Placement| home(p).is_some_and(|node| !left.contains(&node));
        self.placements().any(|(slot, p)| slot.service == *service && outside(p))
    }

    /// Whether an instance of a service is on that node, even if it is leaving, or is moving to it.
    pub fn is_near(self, service: &ServiceName, node: NodeId) -> bool {
        self.placements().any(|(s, p)| s.service == *service && (p.node == node || home(p) == Some(node)))
    }

    /// Whether either of the two services has anti-affinity to the other.
    pub fn are_apart(self, one: &ServiceName, other: &ServiceName) -> bool {
        let avoids = |a: &ServiceName, b| self.spec(a).is_some_and(|s| s.placement.apart.contains(b));
        avoids(one, other) || avoids(other, one)
    }

    pub fn enemies(self, service: &'a ServiceName) -> impl Iterator<Item = &'a ServiceName> {
        self.0.services.keys().filter(move |other| self.are_apart(service, other))
    }

    fn reached(self, from: &ServiceName) -> BTreeSet<&'a ServiceName> {
        let mut seen: BTreeSet<&ServiceName> = BTreeSet::new();
        let mut open: Vec<&ServiceName> = self.spec(from).iter().flat_map(|s| &s.placement.with).collect();
        while let Some(name) = open.pop() {
            if seen.insert(name) {
                open.extend(self.spec(name).iter().flat_map(|s| &s.placement.with));
            }
        }
        seen
    }

    /// The services with mutual affinity to this one, directly or transitively.
    pub fn mates(self, service: &ServiceName) -> Vec<&'a ServiceName> {
        let is_mate = |other: &&ServiceName| *other != service && self.reached(other).contains(service);
        self.reached(service).into_iter().filter(is_mate).collect()
    }

    /// The reserved amount of each resource on a node, excluding one slot, and the node's capacity.
    pub fn room(self, node: NodeId, without: Option<&SlotId>) -> [(u64, u64); 2] {
        let mut used = [0, 0];
        let here = |p: &Placement| p.node == node || home(p) == Some(node);
        for (slot, entry) in &self.0.slots {
            if without != Some(slot) && entry.placements.iter().any(here) {
                let needs = self.spec(&slot.service).map(|s| s.resources).unwrap_or_default();
                used[0] += u64::from(needs.cpu_millis);
                used[1] += u64::from(needs.memory_mib);
            }
        }
        let has = self.0.nodes[&node].capacity();
        [(used[0], u64::from(has.cpu_millis)), (used[1], u64::from(has.memory_mib))]
    }

    pub fn allows(self, service: &ServiceName, node: NodeId) -> bool {
        let record = &self.0.nodes[&node];
        let labels = record.all_labels();
        let required = self.spec(service).map_or(&[][..], |s| &s.placement.require);
        required.iter().all(|r| r.holds(record.name.as_str(), &labels))
    }

    /// Whether all services in `with` are on the node. Members of the group may be unplaced, or only on the nodes being left,
    /// because they follow.
    pub fn has_company(self, service: &ServiceName, node: NodeId, left: &[NodeId]) -> bool {
        let mates = self.mates(service);
        let named = self.spec(service).map_or(&[][..], |s| &s.placement.with);
        named.iter().all(|other| mates.contains(&other) || self.lives(other, node))
            && mates.iter().all(|other| self.lives(other, node) || !self.lives_outside(other, left))
    }

    /// The reasons for rejecting a node for an instance that leaves the nodes `left` with its group. Time is ignored: failures
    /// and backoffs count as expired.
    pub fn obstacles(self, slot: &SlotId, node: NodeId, left: &[NodeId]) -> Vec<&'static str> {
        let (record, service) = (&self.0.nodes[&node], &slot.service);
        let Some(spec) = self.spec(service) else { return vec!["service"] };
        let session = self.0.session_of(node);
        let here = self.0.slots.get(slot).is_some_and(|s| s.placements.iter().any(|p| p.node == node));
        let needs = [spec.resources.cpu_millis, spec.resources.memory_mib].map(u64::from);
        let room = self.room(node, Some(slot));
        let fits =
            room.iter().zip(needs).all(|((used, has), need)| *has == 0 || need == 0 || used + need <= *has);
        let wanted = |name: &ServiceName| self.0.services.get(name).is_some_and(|s| s.wanted);
        let mates = self.mates(service);
        let follow = mates.iter().all(|mate| !wanted(mate) || self.allows(mate, node));
        let checks = [
            (session.is_none_or(|s| s.agent_gone.is_some()), "session"),
            (record.role == Role::Witness, "witness"),
            (record.maintenance || record.cordoned || record.drain.is_some(), "operator"),
            (spec.mode == Mode::Everywhere && slot.index != node.0, "another node's"),
            (here, "there already"),
            (!self.allows(service, node) || !follow, "require"),
            (self.enemies(service).any(|other| self.is_near(other, node)), "apart"),
            (!self.has_company(service, node, left), "with"),
            (!fits, "room"),
            (self.port_taken(slot, node), "ports"),
            (self.is_full_of(slot, node), "max_per_node"),
            (!self.runs_all(&spec.placement.after), "after"),
        ];
        checks.into_iter().filter_map(|(against, reason)| against.then_some(reason)).collect()
    }

    /// Whether another instance on the node, or moving to it, uses one of the same ports.
    pub fn port_taken(self, slot: &SlotId, node: NodeId) -> bool {
        let ports = |id: &SlotId| self.spec(&id.service).map(|s| &s.ports);
        self.others_near(slot, node)
            .any(|other| ports(slot).zip(ports(other)).is_some_and(|(own, others)| !own.is_disjoint(others)))
    }

    /// Whether the node has the maximum number of the service's instances, excluding this one.
    pub fn is_full_of(self, slot: &SlotId, node: NodeId) -> bool {
        let most = self.spec(&slot.service).and_then(|s| s.placement.max_per_node);
        let siblings = self.others_near(slot, node).filter(|other| other.service == slot.service).count();
        most.is_some_and(|most| siblings >= most as usize)
    }

    fn others_near(self, slot: &SlotId, node: NodeId) -> impl Iterator<Item = &'a SlotId> {
        let is_here = move |p: &Placement| p.node == node || home(p) == Some(node);
        let others = self.0.slots.iter().filter(move |(_, entry)| entry.placements.iter().any(is_here));
        let slot = slot.clone();
        others.map(|(id, _)| id).filter(move |id| **id != slot)
    }

    /// Whether it would fit on the node without the lower-priority instances. Instances that other services depend on stay.
    pub fn would_fit_without_lesser(self, slot: &SlotId, node: NodeId) -> bool {
        let in_the_way = |why: &&str| ["room", "ports", "apart"].contains(why);
        let obstacles = self.obstacles(slot, node, &[]);
        let priority = |id: &SlotId| self.spec(&id.service).map_or(0, |s| s.priority);
        let mut state = self.0.clone();
        let is_named = |name: &ServiceName| {
            let mut wanted = self.0.services.values().filter(|s| s.wanted);
            wanted.any(|s| s.spec.placement.with.contains(name) || s.spec.placement.after.contains(name))
        };
        let makes_room = |id: &SlotId| priority(id) < priority(slot) && !is_named(&id.service);
        for (id, entry) in self.0.slots.iter().filter(|(id, _)| makes_room(id)) {
            let mut entry = entry.clone();
            entry.placements.retain(|p| p.node != node && home(p) != Some(node));
            state.slots.insert(id.clone(), entry);
        }
        obstacles.iter().all(in_the_way) && Sight(&state).obstacles(slot, node, &[]).is_empty()
    }

    /// Whether each of these services has a running instance.
    pub fn runs_all(self, services: &[ServiceName]) -> bool {
        let runs = |name: &ServiceName| self.placements().any(|(s, p)| s.service == *name && p.is_running());
        services.iter().all(runs)
    }

    /// The nodes that could take an instance now.
    pub fn open_nodes(self, slot: &SlotId, left: &[NodeId]) -> Vec<NodeId> {
        self.0.nodes.keys().copied().filter(|node| self.obstacles(slot, *node, left).is_empty()).collect()
    }
}

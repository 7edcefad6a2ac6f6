//! Finds the addresses that serve routes (INGRESS.md I14). No key declares them, because only DNS relates a route to an address.

use crate::command::Role;
use crate::id::NodeId;
use crate::probe::{Outcome, Probe, kind};
use crate::spec::{Mode, ServiceSpec};
use crate::state::node::Node;
use crate::state::rules::Rules;
use crate::state::{State, labels};

/// A node tests the ports of this many nodes before it and after it, which bounds the connections in a large cluster.
const NEIGHBOURS: usize = 2;

fn has_address(spec: &ServiceSpec) -> bool {
    spec.mode == Mode::Exclusive && spec.tasks.iter().any(|task| task.driver.is_address())
}

fn has_routes(spec: &ServiceSpec) -> bool {
    spec.routes().next().is_some()
}

impl State {
    /// The cause for which the ingress of a node has recently failed its probe.
    #[must_use]
    pub fn ingress_failure(&self, node: NodeId) -> Option<&str> {
        self.probe(node, &Probe::of_host(kind::INGRESS))?.failure()
    }

    /// The nodes whose ingress ports a node tests: the nearest ones by ID that may hold the same address of a site.
    #[must_use]
    pub fn ingress_neighbours(&self, me: NodeId) -> Vec<&Node> {
        let may_hold = |node: &Node, spec: &ServiceSpec| {
            self.is_ingress_node(node)
                && labels::suits(node, &node.all_labels(), self.guards_secrets(spec), spec)
        };
        let Some(own) = self.nodes.get(&me) else { return Vec::new() };
        let wanted = self.services.values().filter(|it| it.wanted).map(|it| &*it.spec);
        let sites: Vec<&ServiceSpec> =
            wanted.filter(|spec| self.may_be_site_address(spec) && may_hold(own, spec)).collect();
        let is_member = |node: &&Node| self.is_live(node.id) && sites.iter().any(|spec| may_hold(node, spec));
        let ring: Vec<&Node> = self.nodes.values().filter(is_member).collect();
        let Some(at) = ring.iter().position(|node| node.id == me) else { return Vec::new() };
        let is_near = |index: usize| {
            let distance = index.abs_diff(at);
            distance > 0 && distance.min(ring.len() - distance) <= NEIGHBOURS
        };
        ring.iter().enumerate().filter(|(index, _)| is_near(*index)).map(|(_, node)| *node).collect()
    }

    /// Whether a node's probe of an ingress port should pass, because the peer's ingress works and the peer reaches that node.
    #[must_use]
    pub fn expects_to_reach(&self, me: NodeId, probe: &Probe) -> bool {
        let evidence = [Probe::of_host(kind::INGRESS), probe.clone().to(me)];
        probe
            .peer
            .is_some_and(|peer| evidence.iter().all(|it| self.probe(peer, it) == Some(&Outcome::Passed)))
    }

    /// The cause for which a neighbour cannot connect to a port of a node's ingress, unless another one can.
    #[must_use]
    pub fn closed_ingress_port(&self, node: NodeId) -> Option<&str> {
        if !self.reports_probes(node) {
            return None;
        }

        let own = &self.nodes.get(&node)?.report.probes;
        let of_host = || own.keys().take_while(|probe| probe.service.is_none());
        kind::INGRESS_PORTS.into_iter().find_map(|port| {
            let peers = of_host().filter(|probe| probe.kind == port).filter_map(|probe| probe.peer);
            let inbound: Vec<&Outcome> =
                peers.filter_map(|peer| self.probe(peer, &Probe::of_host(port).to(node))).collect();
            if inbound.contains(&&Outcome::Passed) {
                return None;
            }
            inbound.first()?.failure()
        })
    }

    /// Why the address of a site would not work on a node: its ingress has failed, or it has none.
    #[must_use]
    pub fn site_address_fault(&self, node: NodeId) -> Option<&str> {
        let is_excluded = self.has_rules(Rules::V0_4)
            && self.nodes.get(&node).is_some_and(|it| it.role != Role::Witness && !self.is_ingress_node(it));
        if is_excluded {
            Some("the node does not satisfy ingress.require")
        } else {
            self.ingress_failure(node)
        }
    }

    /// Whether the evidence justifies moving a service or refusing its move: it [may hold](Self::may_be_site_address) the address
    /// of a site, and it has routes, repeats `ingress.require`, or is the only such service without routes.
    #[must_use]
    pub fn is_site_address(&self, spec: &ServiceSpec) -> bool {
        let required = &self.ingress.settings.require;
        let is_restricted =
            || !required.is_empty() && required.iter().all(|it| spec.placement.require.contains(it));
        let has_rival = || {
            let mut others = self.services.values().filter(|it| it.wanted && it.spec.name != spec.name);
            others.any(|it| !has_routes(&it.spec) && self.may_be_site_address(&it.spec))
        };
        self.may_be_site_address(spec) && (has_routes(spec) || is_restricted() || !has_rival())
    }

    /// Whether an exclusive service has a virtual IP or a claim that could serve a route on an ingress node. The address of a
    /// database or a file server does not count.
    #[must_use]
    pub fn may_be_site_address(&self, spec: &ServiceSpec) -> bool {
        let specs = || self.services.values().map(|service| &*service.spec);
        let is_shared = || {
            spec.tasks.iter().all(|task| task.driver.is_address())
                && spec.placement.with.is_empty()
                && specs().any(|other| has_routes(other) && !has_address(other))
                && !specs().any(|other| other.placement.with.contains(&spec.name))
        };
        let mut ingress_nodes = self.nodes.values().filter(|node| self.is_ingress_node(node));
        has_address(spec)
            && (has_routes(spec) || is_shared())
            && ingress_nodes
                .any(|node| labels::suits(node, &node.all_labels(), self.guards_secrets(spec), spec))
    }
}

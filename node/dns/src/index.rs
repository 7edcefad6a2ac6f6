//! An index for the lookups that would otherwise scan all nodes or services.

use std::collections::{HashMap, HashSet};

use muster_core::id::{NodeId, NodeName, Revision};
use muster_core::state::State;
use muster_core::state::node::Node;

/// Nodes by name, and the names that exist only as the parent of another name.
///
/// If a service is named `api.shop`, the name `shop.service.muster` must not be `NXDOMAIN`: resolvers would conclude that nothing
/// exists below it (RFC 8020).
#[derive(Clone, Debug, Default)]
pub struct NameIndex {
    topology: Revision,
    nodes: HashMap<NodeName, NodeId>,
    node_parents: HashSet<String>,
    service_parents: HashSet<String>,
}

impl NameIndex {
    /// Indexes a state.
    #[must_use]
    pub fn new(state: &State) -> Self {
        Self {
            topology: state.topology,
            nodes: state.nodes.values().map(|node| (node.name.clone(), node.id)).collect(),
            node_parents: state.nodes.values().flat_map(|node| parents(node.name.as_str())).collect(),
            service_parents: state.services.keys().flat_map(|name| parents(name.as_str())).collect(),
        }
    }

    /// Whether it also describes this state, which is a later one of the same cluster.
    #[must_use]
    pub fn is_valid_for(&self, state: &State) -> bool {
        self.topology == state.topology
    }

    pub(crate) fn node<'a>(&self, state: &'a State, name: &NodeName) -> Option<&'a Node> {
        state.nodes.get(self.nodes.get(name)?)
    }

    pub(crate) fn is_node_parent(&self, name: &str) -> bool {
        self.node_parents.contains(name)
    }

    pub(crate) fn is_service_parent(&self, name: &str) -> bool {
        self.service_parents.contains(name)
    }
}

fn parents(name: &str) -> impl Iterator<Item = String> {
    name.match_indices('.').map(|(at, _)| name[at + 1..].to_owned())
}

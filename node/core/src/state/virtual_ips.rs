//! The hosts that hold a virtual IP, and those that may hold it next.

use std::net::IpAddr;

use super::{State, labels};
use crate::id::{NodeId, ServiceName};

/// The most hosts that learn the connections of a virtual IP.
const MAX_SUCCESSORS: usize = 16;

impl State {
    /// The virtual IPs of a service that are placed on a node. Those of a promotable service are on its primary's node.
    pub fn vips_held_by<'a>(
        &'a self,
        node: NodeId,
        name: &'a ServiceName,
    ) -> impl Iterator<Item = IpAddr> + 'a {
        let is_standby = self.replica_sets.get(name).is_some_and(|set| {
            set.primary().is_none_or(|primary| Some(primary.member) != set.member_on(node))
        });
        let service = if is_standby { None } else { self.services.get(name) };
        let placements = self.slots_of(name).flat_map(|(_, slot)| &slot.placements);
        let specs = placements
            .filter(move |it| it.node == node)
            .filter_map(move |it| Some(service?.declaration_of(it)));
        specs.flat_map(|spec| spec.vips().map(|vip| vip.address))
    }

    /// The other nodes to which the virtual IPs of a service may fail over.
    #[must_use]
    pub fn vip_successors(&self, holder: NodeId, name: &ServiceName) -> Vec<NodeId> {
        let Some(spec) = self.services.get(name).map(|service| &service.spec) else { return Vec::new() };
        let set = self.replica_sets.get(name);
        let is_guarded = self.guards_secrets(spec);
        let nodes = self.nodes.values().filter(|node| {
            node.id != holder
                && self.is_live(node.id)
                && set.is_none_or(|set| set.member_on(node.id).is_some())
                && labels::suits(node, &node.all_labels(), is_guarded, spec)
        });
        nodes.map(|node| node.id).take(MAX_SUCCESSORS).collect()
    }
}

//! Compares two statuses.

use std::collections::BTreeMap;

use muster_proto::v1 as pb;
use muster_view::status::Status;
use muster_view::watch::StatusChange;

/// The difference between two statuses, without the measurements that differ in every read.
#[derive(Default)]
pub(super) struct Difference {
    /// Positions in the new status.
    nodes: Vec<usize>,
    services: Vec<usize>,
    removed_nodes: Vec<String>,
    removed_services: Vec<String>,
    cluster_changed: bool,
}

impl Difference {
    pub fn between(old: &pb::ClusterStatus, new: &pb::ClusterStatus) -> Self {
        let comparable = |node: &pb::NodeStatus| pb::NodeStatus {
            lease_headroom_ms: None,
            lease_least_ms: None,
            usage: None,
            ..node.clone()
        };
        let same_node = |a: &pb::NodeStatus, b: &pb::NodeStatus| comparable(a) == comparable(b);
        let (nodes, removed_nodes) = compare(&old.nodes, &new.nodes, |node| &node.name, same_node);
        let (services, removed_services) =
            compare(&old.services, &new.services, |service| &service.name, PartialEq::eq);
        let comparable = |status| {
            let mut cluster = pb::ClusterStatus { leader_contact_ms: None, ..cluster_only(status) };
            cluster.sites.iter_mut().for_each(|site| site.traffic = None);
            cluster
        };
        let cluster_changed = comparable(old) != comparable(new);
        Self { nodes, services, removed_nodes, removed_services, cluster_changed }
    }

    pub fn is_empty(&self) -> bool {
        !self.cluster_changed
            && self.nodes.is_empty()
            && self.services.is_empty()
            && self.removed_nodes.is_empty()
            && self.removed_services.is_empty()
    }

    /// Builds the message for readers, from the new one of the compared statuses.
    pub fn message(&self, new: &pb::ClusterStatus) -> StatusChange {
        // The list of problems depends on all nodes and services, not only on the changed ones.
        let cluster = Status::from(new.clone()).cluster;
        let Status { nodes, services, .. } = Status::from(pb::ClusterStatus {
            nodes: self.nodes.iter().filter_map(|index| new.nodes.get(*index)).cloned().collect(),
            services: self.services.iter().filter_map(|index| new.services.get(*index)).cloned().collect(),
            ..cluster_only(new)
        });
        let removed_nodes = self.removed_nodes.clone();
        let removed_services = self.removed_services.clone();
        StatusChange { cluster, nodes, services, removed_nodes, removed_services }
    }
}

/// Returns the positions of the new and changed items, and the names of the removed ones.
fn compare<T>(
    old: &[T],
    new: &[T],
    name: impl Fn(&T) -> &String,
    is_same: impl Fn(&T, &T) -> bool,
) -> (Vec<usize>, Vec<String>) {
    let mut left: BTreeMap<&String, &T> = old.iter().map(|item| (name(item), item)).collect();
    let mut changed = Vec::new();
    for (index, item) in new.iter().enumerate() {
        if !left.remove(name(item)).is_some_and(|before| is_same(before, item)) {
            changed.push(index);
        }
    }
    (changed, left.into_keys().cloned().collect())
}

/// Copies a status without its nodes and services.
fn cluster_only(status: &pb::ClusterStatus) -> pb::ClusterStatus {
    pb::ClusterStatus {
        id: status.id.clone(),
        name: status.name.clone(),
        leader: status.leader.clone(),
        nodes: Vec::new(),
        services: Vec::new(),
        answered_by: status.answered_by.clone(),
        local_lease: status.local_lease.clone(),
        warnings: status.warnings.clone(),
        problems: status.problems.clone(),
        voting: status.voting.clone(),
        pause: status.pause.clone(),
        volume_sets: status.volume_sets.clone(),
        volume_pools: status.volume_pools.clone(),
        ingress: status.ingress.clone(),
        sites: status.sites.clone(),
        next: String::new(),
        ..*status
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::btree_map;
    use proptest::prelude::*;

    use super::*;

    fn status(nodes: &BTreeMap<String, u32>, services: &BTreeMap<String, u32>) -> pb::ClusterStatus {
        let node = |(name, count): (&String, &u32)| pb::NodeStatus {
            name: name.clone(),
            instances: *count,
            ..Default::default()
        };
        let service = |(name, count): (&String, &u32)| pb::ServiceStatus {
            name: name.clone(),
            wanted: *count,
            ..Default::default()
        };
        let (nodes, services) = (nodes.iter().map(node).collect(), services.iter().map(service).collect());
        pb::ClusterStatus { nodes, services, ..Default::default() }
    }

    #[test]
    fn measurements_are_no_change_but_the_leader_is() {
        let old = status(&BTreeMap::from([("n1".to_owned(), 1)]), &BTreeMap::new());
        let mut new = pb::ClusterStatus { leader_contact_ms: Some(7), ..old.clone() };
        new.nodes[0].lease_headroom_ms = Some(900);
        assert!(Difference::between(&old, &new).is_empty());
        new.leader = "n1".to_owned();
        assert!(!Difference::between(&old, &new).is_empty());
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn applying_a_change_gives_the_new_status(
            mut nodes in btree_map("[a-e]", 0..3u32, 0..5),
            mut services in btree_map("[a-e]", 0..3u32, 0..5),
            new_nodes in btree_map("[a-e]", 0..3u32, 0..5),
            new_services in btree_map("[a-e]", 0..3u32, 0..5),
        ) {
            let new = status(&new_nodes, &new_services);
            let difference = Difference::between(&status(&nodes, &services), &new);
            prop_assert_eq!(difference.is_empty(), nodes == new_nodes && services == new_services);
            let change = difference.message(&new);
            nodes.retain(|name, _| !change.removed_nodes.contains(name));
            services.retain(|name, _| !change.removed_services.contains(name));
            for node in change.nodes {
                prop_assert_ne!(nodes.insert(node.name, node.instances), Some(node.instances));
            }
            for service in change.services {
                prop_assert_ne!(services.insert(service.name, service.wanted), Some(service.wanted));
            }
            prop_assert_eq!((nodes, services), (new_nodes, new_services));
        }
    }
}

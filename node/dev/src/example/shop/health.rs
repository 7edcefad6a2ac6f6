//! Reads the shop's condition from the cluster's status.

use std::collections::BTreeSet;

use muster_proto::v1::{ClusterStatus, NodeStatus, ServiceStatus};
use muster_view::state::{
    AgentState, HasState, InstanceState, NodeRole, NodeState, ReplicaRole, ReplicationState, ServiceState,
};

/// The service with the virtual IP.
pub(super) const EDGE: &str = "edge";
/// The PostgreSQL service.
pub(super) const DATABASE: &str = "db";
/// The services from front to back, with the number of zones over which each must be spread to survive the loss of one.
const SERVICES: [(&str, usize); 7] =
    [(EDGE, 1), ("web", 2), ("app", 2), ("worker", 2), (DATABASE, 3), ("carts", 3), ("queue", 3)];
/// The number of zones, each of which needs a voter.
const VOTERS: usize = 3;

/// Succeeds if everything runs and any one zone may fail. The error is the first obstacle.
pub(super) fn check(status: &ClusterStatus) -> Result<(), String> {
    if let Some(node) = status
        .nodes
        .iter()
        .find(|node| node.state() != NodeState::Alive || AgentState::from(&*node.agent) != AgentState::Up)
    {
        return Err(format!("{} is {}, and its agent is {}", node.name, node.state, node.agent));
    }
    let voters = status
        .nodes
        .iter()
        .filter(|node| NodeRole::from(&*node.role) == NodeRole::Voter)
        .map(|node| node.name.clone());
    if zones_of(status, &voters.collect::<Vec<_>>()) < VOTERS {
        return Err("a zone has no voter".to_owned());
    }
    if status.margin < 1 {
        return Err("a voter has not caught up with the leader".to_owned());
    }
    for (name, zones) in SERVICES.into_iter().rev() {
        let service = service(status, name).ok_or_else(|| format!("{name} does not exist"))?;
        if service.state() != ServiceState::Running || service.healthy < service.wanted {
            return Err(format!("{name} has {} of {} healthy instances", service.healthy, service.wanted));
        }
        if let Some(replication) = &service.replication {
            let is_in_sync = replication
                .instances
                .iter()
                .all(|one| ReplicaRole::from(&*one.role) == ReplicaRole::Primary || one.in_sync);
            if replication.state() != ReplicationState::Serving || !replication.can_fail_over || !is_in_sync {
                return Err(format!("the standbys of {name} are not in sync"));
            }
        }
        if zones_of(status, &nodes_of(status, name)) < zones {
            return Err(format!("{name} runs in fewer than {zones} zones"));
        }
    }
    Ok(())
}

/// Succeeds once the cluster has declared these hosts lost.
pub(super) fn are_lost(status: &ClusterStatus, hosts: &[String]) -> Result<(), String> {
    let remaining =
        status.nodes.iter().find(|node| hosts.contains(&node.name) && node.state() != NodeState::Lost);
    remaining.map_or(Ok(()), |node| Err(format!("{} is {}", node.name, node.state)))
}

/// The nodes of a service's running instances.
pub(super) fn nodes_of(status: &ClusterStatus, name: &str) -> Vec<String> {
    let instances = service(status, name).into_iter().flat_map(|service| &service.instances);
    instances
        .filter(|instance| instance.state() == InstanceState::Running)
        .map(|instance| instance.node.clone())
        .collect()
}

/// The node of a promotable service's primary.
pub(super) fn primary_of(status: &ClusterStatus, name: &str) -> Option<String> {
    Some(service(status, name)?.replication.as_ref()?.primary.clone())
}

/// The nodes of a zone.
pub(super) fn nodes_in(status: &ClusterStatus, zone: &str) -> Vec<String> {
    status.nodes.iter().filter(|node| zone_of(node) == zone).map(|node| node.name.clone()).collect()
}

/// Lists the services that run on these hosts.
pub(super) fn instances_on(status: &ClusterStatus, hosts: &[String]) -> String {
    let describe = |name: &str| match primary_of(status, name) {
        Some(primary) if hosts.contains(&primary) => format!("{name} (primary)"),
        Some(_) | None => name.to_owned(),
    };
    let is_there = |name: &&str| nodes_of(status, name).iter().any(|node| hosts.contains(node));
    let services = SERVICES.into_iter().map(|(name, _)| name).filter(is_there).map(describe);
    let leader = hosts.contains(&status.leader).then(|| "the Raft leader".to_owned());
    services.chain(leader).collect::<Vec<_>>().join(", ")
}

/// One line for each node.
pub(super) fn layout(status: &ClusterStatus) -> String {
    let line = |node: &NodeStatus| {
        let instances = instances_on(status, std::slice::from_ref(&node.name));
        format!("  {}  zone {}  {instances}", node.name, zone_of(node))
    };
    status.nodes.iter().map(line).collect::<Vec<_>>().join("\n")
}

fn service<'a>(status: &'a ClusterStatus, name: &str) -> Option<&'a ServiceStatus> {
    status.services.iter().find(|service| service.name == name)
}

fn zone_of(node: &NodeStatus) -> &str {
    node.labels.get("zone").map_or("", String::as_str)
}

fn zones_of(status: &ClusterStatus, hosts: &[String]) -> usize {
    status.nodes.iter().filter(|node| hosts.contains(&node.name)).map(zone_of).collect::<BTreeSet<_>>().len()
}

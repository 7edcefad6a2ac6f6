//! Metrics about the quorum, nodes, services and problems, from this node's view of the cluster.

use muster_proto::v1::ClusterStatus;
use muster_view::state::{HasState, NodeState};
use muster_view::status::Status;

use super::family::Page;
use super::{count, float};

const MEBIBYTE: f64 = 1_048_576.0;

pub(super) fn record(page: &Page, status: &ClusterStatus) {
    page.gauge("muster_revision", "The revision of this node's copy of the state.")
        .set(float(status.revision));
    page.gauge("muster_quorum_voters", "Number of voters.").set(status.voters);
    page.gauge("muster_quorum_voters_alive", "Number of voters that are up.").set(status.voters_alive);
    page.gauge("muster_quorum_margin", "Number of further voters that can fail without losing the quorum.")
        .set(status.margin);
    problems(page, status);
    health(page, status);
    nodes(page, status);
    services(page, status);
}

fn problems(page: &Page, status: &ClusterStatus) {
    page.gauge("muster_problems", "The sum of muster_problem.").set(count(status.problems.len()));
    let by_kind = page.gauge("muster_problem", "Problems by node, kind and service.");
    for problem in &status.problems {
        by_kind.increment_for(&[
            ("node", problem.node.as_str()),
            ("kind", problem.kind.as_str()),
            ("service", problem.service.as_str()),
        ]);
    }
}

fn health(page: &Page, status: &ClusterStatus) {
    let gauge = page.gauge("muster_health", "The problems that 'musterctl status' lists.");
    for finding in Status::from(status.clone()).cluster.health {
        gauge.increment_for(&[
            ("severity", finding.severity.as_str()),
            ("kind", finding.kind.as_str()),
            ("node", finding.node.as_deref().unwrap_or_default()),
            ("service", finding.service.as_deref().unwrap_or_default()),
        ]);
    }
}

fn nodes(page: &Page, status: &ClusterStatus) {
    let by_state = page.gauge("muster_nodes", "Nodes by state.");
    for state in [NodeState::Joining, NodeState::Alive, NodeState::Suspect, NodeState::Lost] {
        let matching = status.nodes.iter().filter(|node| node.state() == state);
        by_state.set_for(&[("state", state.as_str())], count(matching.count()));
    }
    let instances = page.gauge("muster_node_instances", "Instances placed on a node.");
    let memory = page.gauge("muster_node_memory_used_bytes", "Memory reserved on a node.");
    for node in &status.nodes {
        let labels = [("node", node.name.as_str())];
        instances.set_for(&labels, node.instances);
        memory.set_for(&labels, f64::from(node.used.as_ref().map_or(0, |used| used.memory_mib)) * MEBIBYTE);
    }
}

fn services(page: &Page, status: &ClusterStatus) {
    let wanted = page.gauge("muster_service_wanted", "Desired number of instances of a service.");
    let running = page.gauge("muster_service_running", "Running instances of a service.");
    let healthy = page.gauge("muster_service_healthy", "Running and healthy instances of a service.");
    // A job needs no instance, and has metrics of its own.
    for service in status.services.iter().filter(|service| service.job.is_none()) {
        let labels = [("service", service.name.as_str())];
        wanted.set_for(&labels, service.wanted);
        running.set_for(&labels, service.running);
        healthy.set_for(&labels, service.healthy);
    }
}

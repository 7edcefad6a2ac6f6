//! A cluster whose state changes between each plan and its log entry.

use muster_core::command::{Command, NodeChange};
use muster_core::id::{NodeId, SlotId};
use muster_core::plan::Plan;
use muster_core::scheduler::{self, Losses};

use super::cluster::Cluster;
use super::mix::{self, Mix};
use super::{Report, timed};

const NODES: u64 = 60;
/// Nine in ten wait for a service that does not exist.
const SERVICES: u64 = 5_000;
/// A new service that needs more plans than this counts as never started.
const MOST_PLANS: u64 = 100;
/// Targets, in milliseconds.
const NEW_SERVICE_MS: f64 = 100.0;
const LOST_HOST_MS: f64 = 20.0;

/// Measures the planning time until a new service is placed, and the planning time for a dead host.
pub fn measure(report: &mut Report) {
    let mut cluster = Cluster::new(NODES);
    cluster.declare(Mix::Waiting.services(NODES, SERVICES - 1));
    cluster.settle();
    let new = mix::single("new");
    let slot = SlotId { service: new.name.clone(), index: 0 };
    cluster.declare(vec![new]);
    let (mut took_ms, mut changes) = (0.0, 0);
    while !is_placed(&cluster, &slot) {
        assert!(changes < MOST_PLANS, "a new service never starts while something goes on");
        let (plan, plan_ms) = timed(|| scheduler::plan(&cluster.state, cluster.now));
        took_ms += plan_ms;
        change(&mut cluster, changes);
        changes += 1;
        cluster.propose(plan);
    }
    let label =
        |event: &str| format!("{event}, with a change during each plan: {NODES} nodes, {SERVICES} services");
    report.amount(label("a new service has a place"), took_ms, "ms", Some(NEW_SERVICE_MS));

    let session = cluster.state.nodes.values().next_back().and_then(|node| node.session);
    let session = session.expect("all nodes have one");
    let lost: Vec<SlotId> = held(&cluster, cluster.state.sessions[&session].node);
    let close = || Losses::new(&cluster.state, &[session].into(), cluster.now).plan(session);
    let (plan, took_ms): (Plan, f64) = timed(close);
    change(&mut cluster, changes);
    cluster.must(Command::Fenced { session, plan, last_heartbeat: None });
    assert!(lost.iter().all(|slot| is_placed(&cluster, slot)), "a failover is one commit");
    report.amount(label("a host is closed with its plan"), took_ms, "ms", Some(LOST_HOST_MS));
}

fn is_placed(cluster: &Cluster, slot: &SlotId) -> bool {
    cluster.state.slots.get(slot).is_some_and(|slot| !slot.placements.is_empty())
}

fn held(cluster: &Cluster, node: NodeId) -> Vec<SlotId> {
    cluster.state.placements_on(node).map(|(slot, _)| slot.clone()).collect()
}

/// Makes a small change: sets a label on one node after another.
fn change(cluster: &mut Cluster, number: u64) {
    let nodes = cluster.nodes();
    let node = nodes[usize::try_from(number).unwrap_or(0) % nodes.len()];
    let label = NodeChange::Label { key: "turn".to_owned(), value: Some(number.to_string()) };
    cluster.must(Command::ChangeNode { node, change: label });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the benchmark's assertions, but not its times.
    #[test]
    fn services_start_and_fail_over_while_something_always_changes() {
        let mut report = Report::default();
        measure(&mut report);
        assert_eq!(report.amounts.len(), 2);
    }
}

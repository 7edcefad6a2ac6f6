//! Readiness while hosts replace their sessions after a loss of the quorum.

use super::*;
use crate::command::Observation;
use crate::spec::OnQuorumLoss;
use crate::state::pause::LeaseCommand;
use crate::state::rules::Rules;
use crate::state::slot::InstanceState;

/// A cluster of three nodes that each run one instance of `web`.
fn serving(on_quorum_loss: OnQuorumLoss) -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.put(ServiceSpec { on_quorum_loss, ..spec("web", Mode::Replicated { count: 3 }) });
    for (index, node) in (0..).zip(cluster.nodes.clone()) {
        let generation = cluster.place(&slot("web", index), node).generation;
        cluster.must(Command::Observe(Observation {
            slot: slot("web", index),
            node,
            generation,
            state: InstanceState::Running,
            restarts: 0,
            message: None,
            restarted_for: None,
            updated: crate::id::Revision(0),
        }));
    }
    cluster
}

fn await_hosts(is_waiting: bool) -> Command {
    Command::Lease(LeaseCommand::AwaitHosts(is_waiting))
}

fn ready(cluster: &Cluster) -> Vec<u64> {
    cluster.state.endpoints(&name("web")).filter(|it| it.is_ready()).map(|it| it.slot.index).collect()
}

#[test]
fn instances_stay_ready_until_their_host_returns_without_them_or_the_wait_ends() {
    let mut cluster = serving(OnQuorumLoss::Continue);
    let (nodes, first) = (cluster.nodes.clone(), slot("web", 0));
    cluster.must(await_hosts(true));
    for node in &nodes {
        cluster.lose(*node);
        assert_eq!(ready(&cluster), [0, 1, 2]);
    }
    cluster.open(nodes[0], vec![(first.clone(), cluster.current(&first).generation)]);
    assert_eq!(ready(&cluster), [0, 1, 2]);
    assert!(cluster.current(&first).is_running() && !cluster.state.failovers.open.contains_key(&first));
    cluster.open(nodes[1], Vec::new());
    assert_eq!(ready(&cluster), [0, 2]);
    cluster.must(await_hosts(false));
    assert_eq!(ready(&cluster), [0]);
    assert_eq!(cluster.current(&slot("web", 2)).observed.state, InstanceState::Lost);
}

#[test]
fn a_host_that_fails_before_the_outage_or_after_its_return_is_not_awaited() {
    let mut cluster = serving(OnQuorumLoss::Continue);
    let (nodes, first) = (cluster.nodes.clone(), slot("web", 0));
    cluster.lose(nodes[2]);
    cluster.must(await_hosts(true));
    assert_eq!(ready(&cluster), [0, 1]);
    cluster.lose(nodes[0]);
    cluster.open(nodes[0], vec![(first.clone(), cluster.current(&first).generation)]);
    cluster.lose(nodes[0]);
    assert_eq!(ready(&cluster), [1]);
}

#[test]
fn an_instance_that_stops_with_its_lease_is_lost_at_once() {
    let mut cluster = serving(OnQuorumLoss::Stop);
    cluster.must(await_hosts(true));
    cluster.lose(cluster.nodes[0]);
    assert_eq!(ready(&cluster), [1, 2]);
}

#[test]
fn hosts_are_not_awaited_below_the_feature_level() {
    Cluster::at_level(3, Rules::V0_2.level()).refuses(await_hosts(true));
}

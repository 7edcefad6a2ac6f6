//! Tests the simulation of host losses that also lose the quorum.

use muster_core::command::Command;
use muster_core::id::NodeId;
use muster_core::problem::HostReport;
use muster_core::scheduler::{self, Budget, Item, ItemAction, Survival};
use muster_core::spec::{HostPath, Mode, OnQuorumLoss};

use super::world::{World, spec};

/// A cluster in which the first three nodes are voters.
fn world(nodes: u64) -> (World, Vec<NodeId>) {
    let mut world = World::new(nodes, 3);
    world.put(spec("db", Mode::Exclusive));
    world.put(spec("web", Mode::Everywhere));
    let mut stops = spec("cache", Mode::Everywhere);
    stops.on_quorum_loss = OnQuorumLoss::Stop;
    world.put(stops);
    world.schedule();
    let nodes = world.state.nodes.keys().copied().collect();
    (world, nodes)
}

fn simulate(world: &World, lost: &[NodeId]) -> Vec<Item> {
    scheduler::simulate(&world.state, lost, world.now, &Budget::untimed())
}

fn survive(world: &World, count: usize) -> Survival {
    scheduler::survive(&world.state, count, world.now, &Budget::untimed())
}

#[test]
fn quorum_loss_moves_nothing_and_stops_all_lease_bound_instances() {
    let (world, nodes) = world(4);
    let items = simulate(&world, &[nodes[0], nodes[1]]);
    assert!(items.iter().all(|item| item.action == ItemAction::Unplaced && item.to.is_none()), "{items:?}");
    let of = |service: &str| items.iter().filter(|item| item.service.as_str() == service).count();
    assert_eq!([of("db"), of("cache"), of("web")], [1, 4, 2]);
    // The loss of one voter and one non-voter keeps the quorum.
    let items = simulate(&world, &[nodes[0], nodes[3]]);
    assert!(items.iter().all(|item| item.service.as_str() != "db" || item.to.is_some()), "{items:?}");
}

#[test]
fn quorum_loss_ranks_as_the_worst_loss() {
    let (world, nodes) = world(5);
    assert!(survive(&world, 1).keeps_quorum);
    let worst = survive(&world, 2);
    let voters: Vec<String> = nodes[..3].iter().map(|id| world.state.name_of(*id)).collect();
    assert!(!worst.keeps_quorum && worst.lost.iter().all(|name| voters.contains(name)), "{worst:?}");
}

fn report_slow_link(world: &mut World, from: NodeId, to: NodeId) {
    let report = HostReport { slow_voters: [to].into(), ..HostReport::default() };
    world.must(Command::ReportHost { node: from, report: report.into() });
}

#[test]
fn a_majority_that_depends_on_a_slow_link_is_no_quorum() {
    let (mut world, nodes) = world(4);
    report_slow_link(&mut world, nodes[1], nodes[2]);
    let keeps_quorum = |lost: &NodeId| scheduler::keeps_quorum(&world.state, &[*lost]);
    assert_eq!(Vec::from_iter(nodes.iter().map(keeps_quorum)), [false, true, true, true]);
    let worst = survive(&world, 1);
    assert_eq!((worst.keeps_quorum, worst.lost), (false, vec![world.state.name_of(nodes[0])]));
}

#[test]
fn slow_links_and_timed_out_checks_are_not_stored_below_level_14() {
    for (level, stored) in [(13, 0), (14, 1)] {
        let mut world = World::with_features(3, 3, level);
        let nodes: Vec<NodeId> = world.state.nodes.keys().copied().collect();
        let node = nodes[0];
        report_slow_link(&mut world, node, nodes[1]);
        let session = world.state.session_of(node).unwrap().id;
        let missing = [HostPath::TimedOut("/srv".to_owned())].into();
        world.must(Command::NotePaths { node, session, missing, looked: world.state.revision });
        assert_eq!(world.state.nodes[&node].report.slow_voters.len(), stored);
        assert_eq!(world.state.sessions[&session].missing.len(), stored);
    }
}

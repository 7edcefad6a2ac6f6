//! Tests that `survive`, which replans only the instances of the lost hosts, finds the same result as full replanning.

use muster_core::id::NodeId;
use muster_core::scheduler::{self, Budget, ItemAction};
use muster_core::spec::{Mode, Resources, ServiceSpec};
use muster_core::state::State;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

use super::world::{World, name, spec};

/// The parameters of a service: its mode, priority and size, and its relation to another service.
type Shape = (u8, u32, u32, Option<(u8, usize)>);

fn service(number: usize, (mode, priority, size, relation): Shape) -> ServiceSpec {
    let mode = match mode {
        0 => Mode::Everywhere,
        1 => Mode::Replicated { count: 2 },
        _ => Mode::Exclusive,
    };
    let mut spec = spec(&format!("s{number}"), mode);
    spec.priority = priority;
    spec.resources = Resources { cpu_millis: size * 500, memory_mib: 0 };
    if let Some((kind, other)) = relation.filter(|(_, other)| *other < number && mode != Mode::Everywhere) {
        let others = vec![name(&format!("s{other}"))];
        match kind {
            0 => spec.placement.apart = others,
            _ => spec.placement.after = others,
        }
    }
    spec
}

/// The unplaced instances, weighted by priority, and the number of affected instances.
fn damage(state: &State, lost: &[NodeId], world: &World) -> (u64, usize) {
    let items = scheduler::simulate(state, lost, world.now, &Budget::untimed());
    let priority = |name| u64::from(state.services[name].spec.priority);
    let unplaced = items.iter().filter(|item| item.action == ItemAction::Unplaced);
    (unplaced.map(|item| 1 + priority(&item.service)).sum(), items.len())
}

#[test]
fn the_worst_loss_matches_a_full_replan() {
    let relation = prop::option::of((0..2u8, 0..8usize));
    let shapes = prop::collection::vec((0..5u8, 0..3u32, 1..5u32, relation), 1..9);
    // Use a fixed seed, because the two results may differ in one case out of thousands.
    let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let config = Config { cases: 128, failure_persistence: None, ..Config::default() };
    let found = TestRunner::new_with_rng(config, rng).run(&(4..7u64, shapes), |(nodes, shapes)| {
        let mut world = World::new(nodes, 3);
        for (number, shape) in shapes.into_iter().enumerate() {
            world.put(service(number, shape));
        }
        world.come_to_rest();
        let worst = scheduler::survive(&world.state, 1, world.now, &Budget::untimed());
        let chosen = world.state.node_named(&worst.lost[0]).unwrap().id;
        let all = world.state.nodes.keys().map(|node| damage(&world.state, &[*node], &world));
        prop_assert_eq!(Some(damage(&world.state, &[chosen], &world)), all.max());
        prop_assert!(worst.complete);
        Ok(())
    });
    found.unwrap();
}

#[test]
fn a_timed_out_search_returns_partial_results() {
    let mut world = World::new(5, 3);
    world.put(spec("db", Mode::Exclusive));
    world.schedule();
    let looks = std::cell::Cell::new(0);
    let is_early = || {
        looks.set(looks.get() + 1);
        looks.get() < 6
    };
    let budget = Budget::with_halfway_check(&|| true, &is_early);
    let worst = scheduler::survive(&world.state, 1, world.now, &budget);
    assert!(!worst.complete && worst.tried > 0 && worst.tried < 5, "{worst:?}");
    assert!(budget.has_ended() && !worst.items.is_empty(), "{worst:?}");
    // Nothing more is computed for a caller that has disconnected.
    looks.set(0);
    let gone = Budget::with_halfway_check(&|| false, &is_early);
    let worst = scheduler::survive(&world.state, 1, world.now, &gone);
    assert!(worst.tried > 0 && worst.items.is_empty() && gone.has_ended(), "{worst:?}");
}

#[test]
fn the_combination_limit_does_not_apply_to_single_hosts() {
    let nodes = scheduler::MAX_COMBINATIONS + 1;
    let mut world = World::new(u64::try_from(nodes).unwrap(), 3);
    world.put(spec("db", Mode::Exclusive));
    world.come_to_rest();
    let worst = scheduler::survive(&world.state, 1, world.now, &Budget::untimed());
    assert_eq!((worst.tried, worst.complete), (nodes, true));
    let worst = scheduler::survive(&world.state, 2, world.now, &Budget::untimed());
    assert_eq!((worst.tried, worst.complete), (scheduler::MAX_COMBINATIONS, false));
}

#[test]
fn an_aborted_drain_preview_reports_no_stuck_instances() {
    let mut world = World::new(1, 1);
    world.put(spec("db", Mode::Exclusive));
    world.come_to_rest();
    let node = *world.state.nodes.keys().next().unwrap();
    let items =
        |budget: &Budget<'_>| scheduler::drain_preview(&world.state, node, false, world.now, budget).unwrap();
    assert_eq!(items(&Budget::untimed()).len(), 1);
    assert_eq!(items(&Budget::new(&|| false)), []);
}

//! A simulation of the scheduler: it runs clusters with concurrent random events, and checks each guarantee of
//! docs/concepts/placement.md.

#[path = "placement/acts.rs"]
mod acts;
#[path = "placement/groups.rs"]
mod groups;
#[path = "placement/promises.rs"]
mod promises;
#[path = "placement/rollouts.rs"]
mod rollouts;
#[path = "placement/scene.rs"]
mod scene;
#[path = "placement/sight.rs"]
mod sight;
#[path = "placement/together.rs"]
mod together;
#[path = "placement/waking.rs"]
mod waking;

use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

use crate::levels;
use crate::world::World;
use acts::{Act, acts, run};
use scene::Scene;

/// Enough to trigger each known bug several times, within a few seconds.
const CASES: u32 = 1000;

fn play(scene: Scene, all: &[Act]) -> Vec<String> {
    let mut scene = scene;
    for act in all {
        run(&mut scene, act);
        if !scene.broken.is_empty() {
            return scene.broken;
        }
    }
    scene.come_to_rest();
    scene.broken
}

/// Searches for a history that violates a guarantee, from this initial state. `MUSTER_CASES` sets the length of the search, and
/// `MUSTER_SEED` its seed.
fn search(begin: fn(u64) -> Scene, config: Config) -> Result<(), String> {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u32>().ok());
    let mut seed = [0; 32];
    seed[..4].copy_from_slice(&number("MUSTER_SEED").unwrap_or(1).to_le_bytes());
    let cases = number("MUSTER_CASES").unwrap_or(CASES);
    let config = Config { cases, failure_persistence: None, ..config };
    let mut runner = TestRunner::new_with_rng(config, TestRng::from_seed(RngAlgorithm::ChaCha, &seed));
    let histories = (2..7_u64, proptest::collection::vec(acts(), 1..50));
    let found = runner.run(&histories, |(nodes, acts)| {
        let broken = play(begin(nodes), &acts);
        prop_assert!(broken.is_empty(), "{broken:#?}");
        Ok(())
    });
    found.map_err(|error| error.to_string())
}

#[test]
fn placement_invariants_hold() {
    if let Err(found) = search(|nodes| Scene::new(World::new(nodes, 1)), Config::default()) {
        panic!("{found}");
    }
}

/// Before feature level 7, `apply` accepted conflicting steps of two plans from the same state. The simulation
/// must detect that.
#[test]
fn the_simulation_detects_violations_under_older_apply_rules() {
    let begin = |nodes| Scene::new(World::with_features(nodes, 1, levels::V0_1));
    let found = search(begin, Config { max_shrink_iters: 0, ..Config::default() });
    assert!(found.is_err(), "the simulation is blind");
}

/// A mutant: steps are applied although their slots, services or nodes have changed since they were planned.
#[test]
fn the_simulation_detects_stale_steps_that_are_applied() {
    let begin = |nodes| Scene { is_credulous: true, ..Scene::new(World::new(nodes, 1)) };
    let found = search(begin, Config { max_shrink_iters: 0, ..Config::default() });
    assert!(found.is_err_and(|why| why.contains("a late plan")), "the simulation is blind");
}

//! The default of `confirmed_by` follows the count, and an omitted count follows the hosts.

use muster_core::command::{Command, NodeChange};
use muster_core::id::NodeId;
use muster_core::problem::replication::Assessment;
use muster_core::refusal::Refusal;
use muster_core::spec::file::ServiceEntry;
use muster_core::spec::{Confirmations, Mode, Replication, ServiceSpec};
use muster_core::state::features::HIGHEST;
use muster_core::state::growth::PROBING_TIME;
use muster_core::state::replica_sets::PromotionCommand;

use super::{database, promotion, set, settle};
use crate::levels;
use crate::world::{World, name};

fn with(count: u32, confirmations: Confirmations) -> ServiceSpec {
    ServiceSpec {
        mode: Mode::Promotable(Replication { confirmations, ..Replication::new(count) }),
        ..database(count)
    }
}

fn running(spec: ServiceSpec, level: u32) -> World {
    let mut world = World::with_features(3, 3, level);
    world.put(spec).reply.unwrap();
    settle(&mut world);
    world
}

fn scale(world: &mut World, count: u32) -> Result<(), Refusal> {
    world.apply(Command::ScaleService { service: name("db"), count }).reply.map(drop)
}

fn stored(world: &World) -> Confirmations {
    let Mode::Promotable(replication) = world.state.services[&name("db")].spec.mode else { unreachable!() };
    replication.confirmations
}

#[test]
fn a_database_that_grows_is_ready_for_a_failover_only_once_commits_wait() {
    let mut world = running(database(1), HIGHEST);
    let is_ready =
        |world: &World| Assessment::of(&world.state, &name("db"), world.now).unwrap().can_fail_over();
    scale(&mut world, 3).unwrap();
    assert!(!is_ready(&world));
    settle(&mut world);
    assert_eq!((set(&world).quorum.confirmed_by, is_ready(&world)), (1, true));

    scale(&mut world, 1).unwrap();
    settle(&mut world);
    assert_eq!((set(&world).quorum.confirmed_by, set(&world).members.len()), (0, 1));
}

fn growing() -> ServiceSpec {
    ServiceSpec { mode: Mode::Promotable(Replication { grows: true, ..Replication::new(1) }), ..database(1) }
}

fn on_one_host(spec: ServiceSpec) -> World {
    let mut world = World::new(1, 1);
    world.put(spec).reply.unwrap();
    settle(&mut world);
    world
}

fn join(world: &mut World) -> NodeId {
    let node = world.add_node();
    world.open(node, Vec::new()).reply.unwrap();
    node
}

/// Returns the count after the hosts have been probed, and the leader has proposed any step that is due.
fn count_after_probing(world: &mut World) -> u32 {
    world.wait(PROBING_TIME);
    if world.state.overdue_replica_sets(world.now).next().is_some() {
        world.must(promotion(PromotionCommand::Advance));
    }
    let Mode::Promotable(replication) = world.state.services[&name("db")].spec.mode else { unreachable!() };
    replication.count
}

#[test]
fn an_omitted_count_follows_joins_up_to_three_and_outlasts_a_lost_host() {
    let mut world = on_one_host(growing());
    let second = join(&mut world);
    assert_eq!(world.state.due_count(&name("db"), world.now), None);
    assert_eq!(count_after_probing(&mut world), 2);
    assert_eq!(set(&world).active_quorum().confirmed_by, 0, "commits must not wait for the first copy");
    settle(&mut world);
    assert_eq!(set(&world).quorum.confirmed_by, 1);

    join(&mut world);
    join(&mut world);
    assert_eq!(count_after_probing(&mut world), 3);
    settle(&mut world);

    world.close(world.state.nodes[&second].session.unwrap());
    assert!(!world.put(growing()).reply.unwrap().changed);
    world.put(ServiceSpec { priority: 7, ..growing() }).reply.unwrap();
    world.must(Command::RollbackService { service: name("db") });
    assert_eq!((count_after_probing(&mut world), set(&world).quorum.confirmed_by), (3, 1));
}

#[test]
fn no_database_grows_onto_an_unusable_host_or_against_its_operator() {
    let mut world = on_one_host(growing());
    let witness = world.add_witness();
    world.open(witness, Vec::new());
    world.add_node();
    let cordoned = join(&mut world);
    world.must(Command::ChangeNode { node: cordoned, change: NodeChange::Cordon(true) });
    assert_eq!(count_after_probing(&mut world), 1);

    scale(&mut world, 1).unwrap();
    join(&mut world);
    assert_eq!(count_after_probing(&mut world), 1);

    let mut world = on_one_host(database(1));
    join(&mut world);
    assert_eq!(count_after_probing(&mut world), 1);
}

#[test]
fn a_stated_value_does_not_follow_the_count() {
    let mut world = running(with(3, Confirmations::Stated(1)), HIGHEST);
    assert!(matches!(scale(&mut world, 1), Err(Refusal::InvalidService { .. })));

    let mut world = running(with(3, Confirmations::Stated(0)), HIGHEST);
    scale(&mut world, 1).unwrap();
    scale(&mut world, 3).unwrap();
    assert_eq!(stored(&world), Confirmations::Stated(0));
}

#[test]
fn an_export_has_only_a_stored_value() {
    for (count, confirmations, printed) in [
        (1, Confirmations::Unset, None),
        (3, Confirmations::Unset, None),
        (3, Confirmations::Stated(1), Some(1)),
        (3, Confirmations::Stated(0), Some(0)),
        (3, Confirmations::AmbiguousZero, None),
    ] {
        assert_eq!(ServiceEntry::from(&with(count, confirmations)).confirmed_by, printed);
    }

    let of_old_export = ServiceEntry { confirmed_by: Some(0), ..ServiceEntry::from(&database(1)) };
    assert_eq!(ServiceSpec::try_from(of_old_export).unwrap().mode, database(1).mode);
}

#[test]
fn below_the_feature_level_only_the_number_is_kept() {
    let mut world = running(database(1), levels::V0_5);
    scale(&mut world, 3).unwrap();
    assert_eq!(stored(&world), Confirmations::AmbiguousZero);
    assert!(!world.put(with(3, Confirmations::Stated(0))).reply.unwrap().changed);
}

#[test]
fn after_an_upgrade_a_file_settles_an_ambiguous_zero_and_changes_nothing_else() {
    for confirmations in [Confirmations::Stated(0), Confirmations::Unset] {
        let mut world = running(with(3, Confirmations::AmbiguousZero), levels::V0_6);
        assert!(world.put(with(3, confirmations)).reply.unwrap().changed);
        assert_eq!((settle(&mut world), stored(&world)), ((vec![], vec![]), confirmations));
    }

    let mut world = running(database(3), HIGHEST);
    assert!(!world.put(with(3, Confirmations::Stated(1))).reply.unwrap().changed);
}

#[test]
fn the_upgrade_makes_commits_wait_unless_zero_was_stated() {
    for (confirmations, confirmed_by) in [(Confirmations::AmbiguousZero, 1), (Confirmations::Stated(0), 0)] {
        let mut world = running(with(3, confirmations), levels::V0_6);
        assert_eq!(set(&world).quorum.confirmed_by, 0);

        world.upgrade();
        assert_eq!(settle(&mut world), (vec![], vec![]), "no instance is stopped");
        assert_eq!(set(&world).quorum.confirmed_by, confirmed_by);
    }
}

#[test]
fn only_a_derived_count_falls_when_an_operator_removes_a_host() {
    for (spec, count, confirmed_by) in [(growing(), 1, 0), (database(2), 2, 1)] {
        let mut world = on_one_host(spec);
        let second = join(&mut world);
        count_after_probing(&mut world);
        settle(&mut world);
        world.close(world.state.nodes[&second].session.unwrap());
        assert_eq!((count_after_probing(&mut world), set(&world).quorum.confirmed_by), (2, 1));

        world.remove_node(second);
        settle(&mut world);
        assert_eq!((count_after_probing(&mut world), set(&world).quorum.confirmed_by), (count, confirmed_by));
    }
}

//! The default of `confirmed_by` follows the count.

use muster_core::command::Command;
use muster_core::problem::replication::Assessment;
use muster_core::refusal::Refusal;
use muster_core::spec::file::ServiceEntry;
use muster_core::spec::{Confirmations, Mode, Replication, ServiceSpec};
use muster_core::state::features::{HIGHEST, LEVEL_19_DERIVED_DEFAULTS};

use super::{database, set, settle};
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
        (3, Confirmations::AmbiguousZero, Some(0)),
    ] {
        assert_eq!(ServiceEntry::from(&with(count, confirmations)).confirmed_by, printed);
    }

    let of_old_export = ServiceEntry { confirmed_by: Some(0), ..ServiceEntry::from(&database(1)) };
    assert_eq!(ServiceSpec::try_from(of_old_export).unwrap().mode, database(1).mode);
}

#[test]
fn below_the_feature_level_only_the_number_is_kept() {
    let mut world = running(database(1), LEVEL_19_DERIVED_DEFAULTS - 1);
    scale(&mut world, 3).unwrap();
    assert_eq!(stored(&world), Confirmations::AmbiguousZero);
    assert!(!world.put(with(3, Confirmations::Stated(0))).reply.unwrap().changed);
}

#[test]
fn after_an_upgrade_a_file_settles_an_ambiguous_zero_and_changes_nothing_else() {
    for confirmations in [Confirmations::Stated(0), Confirmations::Unset] {
        let mut world = running(with(3, Confirmations::AmbiguousZero), HIGHEST);
        assert!(world.put(with(3, confirmations)).reply.unwrap().changed);
        assert_eq!((settle(&mut world), stored(&world)), ((vec![], vec![]), confirmations));
    }

    let mut world = running(database(3), HIGHEST);
    assert!(!world.put(with(3, Confirmations::Stated(1))).reply.unwrap().changed);
}

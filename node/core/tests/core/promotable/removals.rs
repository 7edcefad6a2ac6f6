//! A database outlives its service, until an operator deletes it (DATA.md D2, D4).

use muster_core::command::Command;
use muster_core::data::DataCommand;
use muster_core::id::NodeId;
use muster_core::spec::ServiceSpec;

use super::{database, primary, set, settle};
use crate::world::{World, name};

fn members(world: &World) -> Vec<Option<NodeId>> {
    set(world).members.values().map(|member| member.node).collect()
}

/// Returns the cluster before and after the removal of a database.
fn removed() -> (World, World) {
    let mut world = World::new(5, 3);
    world.put(database(2)).reply.unwrap();
    settle(&mut world);
    let before = world.clone();
    world.must(Command::RemoveService { service: name("db") });
    world.come_to_rest();
    assert!(world.state.services.is_empty() && world.state.replica_sets.is_empty());
    (before, world)
}

#[test]
fn the_same_spec_continues_a_removed_database_on_its_hosts() {
    let (before, mut world) = removed();
    assert_eq!(world.state.data_replacements(&[database(2)]), []);
    world.put(database(2)).reply.unwrap();
    settle(&mut world);

    assert_eq!((&set(&world).id, members(&world)), (&set(&before).id, members(&before)));
    assert!(primary(&world).is_some() && set(&world).timeline > set(&before).timeline);
    assert!(world.state.data.services.is_empty());
}

#[test]
fn another_directory_needs_a_confirmation() {
    let (before, mut world) = removed();
    let mut moved: ServiceSpec = database(2);
    moved.tasks[0].role.as_mut().unwrap().data = "/srv/db".to_owned();
    let found = world.state.data_replacements(std::slice::from_ref(&moved));
    assert!(
        found[0].to_string().contains("/srv/db") && found[0].to_string().contains("/var/lib/db"),
        "{found:?}"
    );

    assert_eq!(before.state.data_replacements(std::slice::from_ref(&moved)).len(), 1);

    world.put(moved).reply.unwrap();
    settle(&mut world);
    assert_ne!(set(&world).id, set(&before).id);
}

#[test]
fn a_new_database_waits_for_the_deletion_of_the_old_one() {
    let (mut before, mut world) = removed();
    let delete = Command::Data(DataCommand::Delete(name("db")));
    assert!(before.apply(delete.clone()).reply.is_err(), "the service still uses its data");
    world.must(delete.clone());
    let request = world.state.revision;
    let deletion = world.state.data.deletions[&(name("db"), request)].clone();
    let order = world.state.deletion_order(&name("db"), &deletion, NodeId(1)).database.unwrap();
    assert_eq!((&order.set, order.directory.as_str()), (&set(&before).id, "/var/lib/db"));
    assert!(!world.must(delete).reply.unwrap().changed);

    world.put(database(2)).reply.unwrap();
    world.come_to_rest();
    assert!(world.state.slots.values().all(|slot| slot.placements.is_empty()));

    for node in deletion.nodes {
        world.must(Command::Data(DataCommand::Deleted { node, service: name("db"), request }));
    }
    settle(&mut world);
    assert!(primary(&world).is_some() && world.state.data.deletions.is_empty());
    assert_ne!(set(&world).id, set(&before).id);
}

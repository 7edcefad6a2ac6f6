//! Local data binds an instance to its host, also beyond the removal of its service (DATA.md).

use std::collections::BTreeSet;
use std::time::Duration;

use muster_core::command::{Command, DrainOptions, NodeChange};
use muster_core::data::{DataCommand, Home};
use muster_core::id::NodeId;
use muster_core::spec::file::ServiceEntry;
use muster_core::spec::{Driver, Mode, ServiceSpec};

use crate::levels;
use crate::world::{World, name, slot, spec};

fn with_state(service: &str, directory: &str) -> ServiceSpec {
    let mut spec = spec(service, Mode::Exclusive);
    let Driver::Exec(exec) = &mut spec.tasks[0].driver else { unreachable!() };
    exec.state_directory = Some(directory.to_owned());
    spec
}

fn host(world: &World) -> Option<NodeId> {
    Some(world.state.slots.get(&slot("app", 0))?.current()?.node)
}

fn running(mut world: World, spec: ServiceSpec) -> (World, NodeId) {
    world.put(spec).reply.unwrap();
    world.come_to_rest();
    let node = host(&world).unwrap();
    (world, node)
}

fn bound() -> (World, NodeId) {
    running(World::new(3, 3), with_state("app", "app"))
}

fn drain(world: &mut World, node: NodeId, deadline: Option<Duration>) {
    let change = NodeChange::Drain(DrainOptions { deadline, max_parallel: 1, force: false });
    world.must(Command::ChangeNode { node, change });
    world.wait(Duration::from_secs(60));
    world.come_to_rest();
}

fn remove(world: &mut World, service: &str) {
    world.must(Command::RemoveService { service: name(service) });
    world.come_to_rest();
}

#[test]
fn neither_a_drain_nor_a_lost_host_moves_an_instance_away_from_its_data() {
    let (mut world, home) = bound();
    let mut lost = world.clone();
    drain(&mut world, home, None);
    assert_eq!(host(&world), Some(home));
    drain(&mut world, home, Some(Duration::from_secs(1)));
    assert!(host(&world).is_none_or(|node| node == home));

    lost.close(lost.state.nodes[&home].session.unwrap());
    lost.come_to_rest();
    assert_eq!(host(&lost), None);
    assert!(lost.state.describe_binding(&slot("app", 0)).unwrap().contains("musterctl move app/0"));
    lost.open(home, Vec::new()).reply.unwrap();
    lost.come_to_rest();
    assert_eq!(host(&lost), Some(home));
}

#[test]
fn an_instance_without_local_data_or_with_portable_data_moves() {
    let mut portable = with_state("app", "app");
    portable.placement.portable_data = vec!["app".to_owned()];
    for spec in [spec("app", Mode::Exclusive), portable] {
        let (mut world, first) = running(World::new(3, 3), spec);
        assert!(world.state.data.services.is_empty());
        drain(&mut world, first, None);
        assert!(host(&world).is_some_and(|node| node != first));
    }
}

#[test]
fn an_operators_move_binds_the_instance_to_its_new_host() {
    let (mut world, home) = bound();
    let other = *world.state.nodes.keys().find(|node| **node != home).unwrap();
    world.must(Command::MoveInstance { slot: slot("app", 0), to: Some(other) });
    world.come_to_rest();
    assert_eq!((host(&world), world.state.home_of(&slot("app", 0))), (Some(other), Some(Home::Node(other))));
}

#[test]
fn the_upgrade_binds_the_instances_that_run() {
    let (mut world, home) = running(World::with_features(3, 3, levels::V0_6), with_state("app", "app"));
    assert!(world.state.data.services.is_empty());
    world.upgrade();
    assert_eq!(world.state.home_of(&slot("app", 0)), Some(Home::Node(home)));
}

#[test]
fn a_removed_service_returns_to_its_host() {
    let (mut world, home) = bound();
    remove(&mut world, "app");
    assert!(world.state.describe_kept_data(&name("app")).unwrap().contains("/var/lib/app"));

    world.must(Command::ChangeNode { node: home, change: NodeChange::Cordon(true) });
    world.put(with_state("app", "app")).reply.unwrap();
    world.come_to_rest();
    assert!(host(&world).is_none_or(|node| node == home));
    world.must(Command::ChangeNode { node: home, change: NodeChange::Cordon(false) });
    world.come_to_rest();
    assert_eq!(host(&world), Some(home));
}

#[test]
fn a_stopped_instance_keeps_its_host_when_it_is_pinned_or_unpinned() {
    let app =
        |pinned| ServiceSpec { pinned, mode: Mode::Replicated { count: 1 }, ..with_state("app", "app") };
    for was_pinned in [false, true] {
        let (mut world, home) = running(World::new(3, 3), app(was_pinned));
        world.must(Command::SetServiceWanted { service: name("app"), wanted: false });
        world.come_to_rest();
        world.put(app(!was_pinned)).reply.unwrap();

        world.close(world.state.nodes[&home].session.unwrap());
        world.must(Command::SetServiceWanted { service: name("app"), wanted: true });
        world.come_to_rest();
        assert_eq!(host(&world), None, "it waits for its host");
    }
}

#[test]
fn a_new_image_does_not_release_the_home_that_its_volume_has_caused() {
    let app = |tag: u32| {
        let file = format!(
            "name = 'app'\nplacement.portable_data = ['cache']\n[[task]]\nname = 'web'\n\
container = {{ image = 'app:{tag}', volumes = ['cache:/cache'] }}"
        );
        ServiceSpec::try_from(toml::from_str::<ServiceEntry>(&file).unwrap()).unwrap()
    };
    let declare = |world: &mut World, tag: u32| {
        let paths = BTreeSet::from(["/uploads".to_owned()]);
        world.must(Command::Data(DataCommand::NoteDeclaredPaths {
            node: NodeId(1),
            source: format!("app:{tag}"),
            paths,
        }));
        for session in world.state.sessions.clone().values() {
            let looked = world.state.services[&name("app")].declared;
            world.must(Command::NotePaths {
                node: session.node,
                session: session.id,
                missing: BTreeSet::new(),
                looked,
            });
        }
        world.come_to_rest();
    };
    let mut world = World::new(3, 3);
    world.put(app(1)).reply.unwrap();
    declare(&mut world, 1);
    let home = host(&world).unwrap();

    remove(&mut world, "app");
    world.put(app(2)).reply.unwrap();
    world.close(world.state.nodes[&home].session.unwrap());
    declare(&mut world, 2);
    assert_eq!((host(&world), world.state.home_of(&slot("app", 0))), (None, Some(Home::Node(home))));
}

#[test]
fn another_directory_or_host_needs_a_confirmation_only_once_there_is_data() {
    let renamed = [with_state("app", "other")];
    let mut unstarted = World::new(3, 3);
    unstarted.put(with_state("app", "app")).reply.unwrap();
    assert_eq!(unstarted.state.data_replacements(&renamed), []);

    let (world, home) = bound();
    let text = world.state.data_replacements(&renamed)[0].to_string();
    assert!(text.contains("'app'") && text.contains("'other'"), "{text}");
    for (operator, count) in [("==", 0), ("!=", 1)] {
        let mut constrained = with_state("app", "app");
        constrained.placement.require =
            vec![format!("node {operator} {}", world.state.name_of(home)).parse().unwrap()];
        assert_eq!(world.state.data_replacements(&[constrained]).len(), count);
    }
}

#[test]
fn a_deletion_spares_other_hosts_and_the_directories_of_other_services() {
    for (neighbour, deleted) in [("other", &["/var/lib/app"][..]), ("app", &[]), ("app/part", &[])] {
        let (mut world, home) = bound();
        world.put(with_state("neighbour", neighbour)).reply.unwrap();
        remove(&mut world, "app");
        world.must(Command::Data(DataCommand::Delete(name("app"))));

        let deletion = world.state.data.deletions.values().next().unwrap();
        for node in world.state.nodes.keys() {
            let order = world.state.deletion_order(&name("app"), deletion, *node);
            let expected = deleted.iter().filter(|_| *node == home).map(ToString::to_string);
            assert_eq!(order.directories, BTreeSet::from_iter(expected));
        }
    }
}

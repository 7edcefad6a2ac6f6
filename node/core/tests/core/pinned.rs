//! Pinned services: their instances keep their nodes until an operator moves them.

use std::time::Duration;

use muster_core::command::{AuthorityKey, Command, DrainOptions, NewAuthority, NodeChange};
use muster_core::id::{ClusterId, NodeId, NodeName};
use muster_core::plan::ActionKind;
use muster_core::scheduler::{self, Budget, ItemAction};
use muster_core::spec::{Failback, FileSpec, Mode, ServiceSpec, validate};
use muster_core::state::apply::RecoveryInputs;
use muster_core::state::restore::RestoreCommand;

use super::late::current;
use super::restore;
use super::world::{World, name, slot, spec};

fn pinned(count: u32) -> ServiceSpec {
    let mut spec = ServiceSpec { pinned: true, ..spec("db", Mode::Replicated { count }) };
    spec.update.min_healthy = Duration::ZERO;
    spec
}

/// Three instances on five nodes, of which the first votes.
fn running() -> World {
    let mut world = World::new(5, 1);
    world.put(pinned(3)).reply.unwrap();
    world.come_to_rest();
    world
}

fn members(world: &World) -> Vec<(u64, NodeId)> {
    world.state.members(&name("db")).map(|(index, node)| (index, node.id)).collect()
}

fn ready(world: &World) -> Vec<(u64, NodeId)> {
    let db = name("db");
    world.state.endpoints(&db).filter(|it| it.is_ready()).map(|it| (it.slot.index, it.node.id)).collect()
}

fn node_of(world: &World, index: u64) -> NodeId {
    world.state.node_with_data(&slot("db", index)).unwrap()
}

fn spare(world: &World) -> NodeId {
    *world.state.nodes.keys().next_back().unwrap()
}

fn lose(world: &mut World, node: NodeId) {
    world.close(world.state.nodes[&node].session.unwrap());
    world.wait(Duration::from_secs(3600));
    world.come_to_rest();
}

fn change(world: &mut World, node: NodeId, change: NodeChange) {
    world.must(Command::ChangeNode { node, change });
    world.come_to_rest();
}

fn move_to(index: u64, to: NodeId) -> Command {
    Command::MoveInstance { slot: slot("db", index), to: Some(to) }
}

fn listing_members() -> [FileSpec; 1] {
    [FileSpec {
        path: "peers".to_owned(),
        is_template: true,
        members: [name("db")].into(),
        ..FileSpec::default()
    }]
}

#[test]
fn keys_that_would_move_an_instance_are_rejected() {
    let mut crowded = pinned(3);
    crowded.placement.max_per_node = Some(2);
    let mut unpinned = spec("db", Mode::Replicated { count: 3 });
    unpinned.tasks[0].files = listing_members().into();
    for (spec, key) in [
        (ServiceSpec { mode: Mode::Everywhere, ..pinned(3) }, "pinned"),
        (pinned(101), "count"),
        (ServiceSpec { failback: Failback::Auto, ..pinned(3) }, "failback"),
        (ServiceSpec { replace_after: Duration::from_secs(60), ..pinned(3) }, "replace_after"),
        (crowded, "placement.max_per_node"),
        (unpinned, "task.files.members"),
    ] {
        assert_eq!(validate::check(&spec).unwrap_err().path, key);
    }
}

#[test]
fn restarts_stops_and_scaling_keep_every_index_on_its_node() {
    let mut world = running();
    let (before, service) = (members(&world), name("db"));
    // The scheduler would now choose other nodes.
    change(&mut world, before[1].1, NodeChange::Cordon(true));
    for commands in [
        vec![Command::RestartService { service: service.clone() }],
        [false, true].map(|wanted| Command::SetServiceWanted { service: service.clone(), wanted }).into(),
        [1, 3].map(|count| Command::ScaleService { service: service.clone(), count }).into(),
    ] {
        let generation = current(&world, &slot("db", 2)).generation;
        for command in commands {
            world.must(command);
            world.come_to_rest();
        }
        assert_eq!(ready(&world), before);
        assert!(current(&world, &slot("db", 2)).generation > generation);
    }
}

#[test]
fn a_drained_or_lost_instance_remains_a_member_and_returns_to_its_node() {
    let mut world = running();
    let (before, node) = (members(&world), node_of(&world, 1));
    change(
        &mut world,
        node,
        NodeChange::Drain(DrainOptions { deadline: None, max_parallel: 0, force: false }),
    );
    assert_eq!((ready(&world).len(), members(&world)), (2, before.clone()));
    // Not even a plan can place it elsewhere.
    let forged = world.step(&slot("db", 1), &ActionKind::Assign(world.target(spare(&world))));
    world.must(Command::ApplyPlan(forged));
    assert_eq!(world.state.slots[&slot("db", 1)].placements, []);
    change(&mut world, node, NodeChange::Undrain);
    assert_eq!(ready(&world), before);

    lose(&mut world, node);
    assert_eq!((ready(&world).len(), members(&world)), (2, before.clone()));
    world.open(node, Vec::new());
    world.come_to_rest();
    assert_eq!(ready(&world), before);
}

#[test]
fn a_move_stops_the_instance_first_and_can_be_cancelled() {
    let mut world = running();
    let (from, to) = (node_of(&world, 1), spare(&world));
    assert!(scheduler::check_move(&world.state, &slot("db", 1), node_of(&world, 2), world.now).is_err());
    scheduler::check_move(&world.state, &slot("db", 1), to, world.now).unwrap();
    world.must(move_to(1, to));
    world.schedule();
    world.must(move_to(1, from));
    world.come_to_rest();
    assert_eq!(current(&world, &slot("db", 1)).node, from);

    world.must(move_to(1, to));
    world.schedule();
    assert_eq!((world.state.slots[&slot("db", 1)].placements.len(), node_of(&world, 1)), (1, from));
    world.come_to_rest();
    assert_eq!((ready(&world)[1], members(&world)[1]), ((1, to), (1, to)));
    assert!(!world.must(move_to(1, to)).reply.unwrap().changed);
}

#[test]
fn an_instance_that_was_moved_from_a_lost_node_stops_there_when_the_node_returns() {
    let mut world = running();
    let (old, to) = (current(&world, &slot("db", 1)), spare(&world));
    lose(&mut world, old.node);
    world.must(move_to(1, to));
    world.schedule();
    world.open(old.node, vec![(slot("db", 1), old.generation)]);
    world.come_to_rest();
    assert_eq!((ready(&world)[1], world.state.slots[&slot("db", 1)].placements.len()), ((1, to), 1));
}

#[test]
fn the_instance_of_a_removed_node_waits_for_a_move() {
    let mut world = running();
    let node = node_of(&world, 1);
    lose(&mut world, node);
    world.must(Command::RemoveNode { node, host_is_off: true });
    world.come_to_rest();
    assert_eq!((ready(&world).len(), members(&world).len()), (2, 2));
    assert!(
        scheduler::explain(&world.state, &slot("db", 1), world.now).reason.contains("musterctl move db/1")
    );
    assert_eq!(world.state.awaited_members(&listing_members()), None);
    let to = scheduler::best_elsewhere(&world.state, &slot("db", 1), world.now).unwrap();
    world.must(move_to(1, to));
    world.come_to_rest();
    assert_eq!(ready(&world)[1], (1, to));
}

#[test]
fn the_first_start_waits_until_all_instances_are_placed() {
    let mut world = World::new(2, 1);
    let awaited = |world: &World| world.state.awaited_members(&listing_members());
    assert_eq!(awaited(&world).unwrap(), "there is no service db");
    world.put(pinned(3)).reply.unwrap();
    world.come_to_rest();
    assert!(awaited(&world).unwrap().starts_with("2 of 3 instances of db are placed"));
    let third = world.add_node();
    world.open(third, Vec::new());
    world.come_to_rest();
    assert_eq!(awaited(&world), None);
    world.put(pinned(4)).reply.unwrap();
    assert_eq!(awaited(&world), None);
}

#[test]
fn a_running_service_is_pinned_where_it_is_and_no_rollback_undoes_that() {
    let mut world = World::new(3, 1);
    world.put(ServiceSpec { pinned: false, ..pinned(4) }).reply.unwrap();
    world.come_to_rest();
    assert!(world.put(pinned(4)).reply.unwrap_err().to_string().contains("more than one instance"));
    world.must(Command::ScaleService { service: name("db"), count: 3 });
    world.come_to_rest();
    world.put(pinned(3)).reply.unwrap();
    assert_eq!(scheduler::plan(&world.state, world.now).actions, []);
    assert_eq!(members(&world), ready(&world));
    assert!(world.apply(Command::RollbackService { service: name("db") }).reply.is_err());
    world.put(ServiceSpec { pinned: false, ..pinned(3) }).reply.unwrap();
    assert_eq!(world.state.services[&name("db")].pinning, Default::default());
}

#[test]
fn a_loss_is_an_outage_only_below_min_ready() {
    let mut world = running();
    world.put(ServiceSpec { min_ready: Some(2), ..pinned(3) }).reply.unwrap();
    let actions = |lost: &[NodeId]| -> Vec<ItemAction> {
        scheduler::simulate(&world.state, lost, world.now, &Budget::untimed())
            .iter()
            .map(|it| it.action)
            .collect()
    };
    assert_eq!(actions(&[node_of(&world, 1)]), [ItemAction::Keep]);
    assert_eq!(actions(&[node_of(&world, 1), node_of(&world, 2)]), [ItemAction::Unplaced; 2]);
}

#[test]
fn after_a_recovery_only_the_hosts_that_followed_start_their_instances() {
    let mut world = running();
    let authority =
        NewAuthority { certificate: [2].into(), introduction: None, key: AuthorityKey([1].into()) };
    world.must(Command::AddAuthority(authority));
    let [first, followed, replaced] = [0, 1, 2].map(|index| world.state.name_of(node_of(&world, index)));
    let inputs = RecoveryInputs { is_same_host: false, ..restore::inputs(&first, 2_000_000_000) };
    let (copy, _) =
        restore::recover(&world.state, RecoveryInputs { copy: Some(ClusterId(2)), ..inputs.clone() });
    assert_eq!(copy.state.services[&name("db")].pinning, Default::default());

    let (mut world, me) = restore::recover(&world.state, inputs);
    let follower = restore::follow(&mut world, &followed, &[]).unwrap();
    let others: Vec<NodeName> = world.state.nodes.values().map(|node| node.name.clone()).collect();
    world.must(Command::Restore(RestoreCommand::ConfirmOff(others)));
    world.must(Command::AddNode(restore::add(&replaced)));
    assert!(restore::finishes(&mut world, false));
    for node in [me, follower, world.state.node_named(&replaced).unwrap().id] {
        world.open(node, Vec::new());
    }
    world.come_to_rest();
    assert_eq!(ready(&world), [(1, follower)]);
    world.must(move_to(0, me));
    world.come_to_rest();
    assert_eq!(ready(&world), [(0, me), (1, follower)]);
}

//! Tests rollouts that other events interfere with.

use muster_core::command::{Command, StopCause};
use muster_core::id::NodeId;
use muster_core::spec::Mode;

use super::scene::Scene;
use crate::world::{World, name, slot, spec};

/// Restarts `log` while its instance on the last node fails. Returns that node.
fn restart_with_a_failure(scene: &mut Scene) -> NodeId {
    let node = *scene.world.state.nodes.keys().next_back().unwrap();
    let id = slot("log", node.0);
    let failed = scene.world.state.slots[&id].current().unwrap().clone();
    scene.apply(Command::RestartService { service: name("log") });
    scene.end(id, &failed, StopCause::Failed { message: "exit status 1".to_owned(), restarts: 0 });
    node
}

/// Its slot stays vacant for as long as the host is away.
#[test]
fn a_failed_instance_on_a_lost_host_does_not_block_a_rollout() {
    let mut scene = Scene::new(World::new(3, 1));
    let services = vec![spec("log", Mode::Everywhere)];
    scene.apply(Command::PutServices { services, if_revision: None });
    scene.come_to_rest();
    let node = restart_with_a_failure(&mut scene);
    scene.give_up(node);
    scene.come_to_rest();
    assert_eq!(scene.broken, [""; 0]);
}

/// A service with anti-affinity to it takes its node, and waits for another of its instances.
#[test]
fn a_failed_instance_whose_node_was_taken_does_not_block_a_rollout() {
    let mut scene = Scene::new(World::new(4, 1));
    let mut other = spec("app", Mode::Exclusive);
    (other.placement.after, other.placement.apart) = (vec![name("log")], vec![name("log")]);
    let services = vec![spec("log", Mode::Everywhere), other];
    scene.apply(Command::PutServices { services, if_revision: None });
    scene.come_to_rest();
    let node = restart_with_a_failure(&mut scene);
    scene.come_to_rest();
    assert_eq!(scene.world.state.slots[&slot("app", 0)].current().map(|p| p.node), Some(node));
    assert_eq!(scene.broken, [""; 0]);
}

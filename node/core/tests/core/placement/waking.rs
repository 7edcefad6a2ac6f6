//! Tests changes that only time causes: the scheduler must wake up for them.

use muster_core::command::{Command, StopCause};
use muster_core::spec::{Mode, ServiceSpec};

use super::scene::Scene;
use crate::world::{World, slot, spec};

/// A service whose instances each fill a host.
fn large(service: &str, mode: Mode, priority: u32) -> Command {
    let mut spec = ServiceSpec { priority, ..spec(service, mode) };
    spec.resources.cpu_millis = 3000;
    Command::PutServices { services: vec![spec], if_revision: None }
}

/// A lower-priority instance takes the host on which the instance failed; then the host to which it moved is lost.
#[test]
fn a_lost_instance_preempts_on_a_node_once_its_failure_there_expires() {
    let mut scene = Scene::new(World::new(3, 1));
    scene.apply(large("b", Mode::Replicated { count: 2 }, 9));
    scene.come_to_rest();
    let id = slot("b", 1);
    let current = |scene: &Scene| scene.world.state.slots[&id].current().unwrap().clone();
    let failed = current(&scene);
    scene.end(id.clone(), &failed, StopCause::Failed { message: "exit status 1".to_owned(), restarts: 0 });
    scene.plan();
    let last = current(&scene).node;
    assert_ne!(last, failed.node);
    scene.apply(large("a", Mode::Exclusive, 0));
    scene.plan();
    scene.give_up(last);
    scene.come_to_rest();
    assert_eq!(scene.broken, [""; 0]);
    assert_eq!(current(&scene).node, failed.node);
}

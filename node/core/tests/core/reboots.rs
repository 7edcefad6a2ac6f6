//! Hosts take turns to reboot. The cases with databases and volumes are with the other tests of those.

use std::time::Duration;

use muster_core::command::{Command, DrainOptions, NodeChange, OpenSession, SessionKey};
use muster_core::id::{BootId, NodeId};
use muster_core::refusal::Refusal;
use muster_core::scheduler;
use muster_core::spec::{Enforcement, Mode, ServiceSpec};
use muster_core::state::reboot::{LATE_RECOVERY, MAX_WAIT, REPAIR_WAIT, RebootStage, TURN_LIMIT};
use proptest::prelude::*;

use crate::levels;
use crate::world::{World, slot, spec};

const SHUTDOWN: DrainOptions =
    DrainOptions { deadline: Some(Duration::from_secs(60)), max_parallel: 0, force: false };
const OPERATOR: DrainOptions = DrainOptions { deadline: None, ..SHUTDOWN };
/// More than the time for which a host that has returned keeps the turn in any case.
pub const SETTLED: Duration = Duration::from_secs(6);

fn change(world: &mut World, node: NodeId, change: NodeChange) {
    world.must(Command::ChangeNode { node, change });
}

fn stage(world: &World, node: NodeId) -> Option<RebootStage> {
    world.state.reboot_stage(&world.state.nodes[&node], world.now)
}

/// Requests the turn, and returns whether the node has it.
pub fn gets_turn(world: &mut World, node: NodeId) -> bool {
    change(world, node, NodeChange::DrainForReboot(SHUTDOWN));
    stage(world, node) == Some(RebootStage::Rebooting)
}

pub fn obstacle(world: &World, node: NodeId) -> Option<String> {
    let obstacles = world.state.reboot_obstacles(world.now);
    world.state.reboot_obstacle(&obstacles, &world.state.nodes[&node], world.now).map(str::to_owned)
}

fn power_off(world: &mut World, node: NodeId) {
    world.close(world.state.nodes[&node].session.unwrap());
}

fn boot(world: &mut World, node: NodeId) {
    world.wait(Duration::from_secs(1));
    let (guard_boot, key) = (BootId(world.next().0 + 1000), SessionKey::default());
    let open = OpenSession { node, guard_boot, key, inventory: Vec::new(), enforcement: Enforcement::Kernel };
    world.must(Command::OpenSession(open));
}

/// The host goes down, boots, and ends its drain.
pub fn reboot(world: &mut World, node: NodeId) {
    power_off(world, node);
    boot(world, node);
    change(world, node, NodeChange::Undrain);
}

fn cluster<const N: usize>() -> (World, [NodeId; N]) {
    let world = World::new(N.try_into().unwrap(), 3);
    let nodes: Vec<NodeId> = world.state.nodes.keys().copied().collect();
    (world, nodes.try_into().unwrap())
}

#[test]
fn a_second_host_waits_undrained_until_the_first_has_returned() {
    let (mut world, [a, b, c]) = cluster();
    assert!(gets_turn(&mut world, a) && world.state.nodes[&a].drain.is_some());
    assert!(!gets_turn(&mut world, b) && world.state.nodes[&b].drain.is_none());
    assert_eq!(obstacle(&world, b).unwrap(), "n1 is rebooting");
    assert!(gets_turn(&mut world, a), "a repeated request keeps the turn");

    power_off(&mut world, a);
    assert!(!gets_turn(&mut world, b));
    boot(&mut world, a);
    world.wait(SETTLED);
    assert!(!gets_turn(&mut world, b), "the drain has not ended");
    change(&mut world, a, NodeChange::Undrain);
    assert_eq!(obstacle(&world, b).unwrap(), "n1 has just returned from its reboot");
    world.wait(SETTLED);
    assert!(gets_turn(&mut world, b));
    assert!(!gets_turn(&mut world, c));
}

#[test]
fn a_drain_by_an_operator_neither_delays_a_reboot_nor_keeps_the_turn() {
    let (mut world, [a, b, _]) = cluster();
    change(&mut world, a, NodeChange::Drain(OPERATOR));
    world.wait(Duration::from_secs(1));
    assert_eq!(obstacle(&world, b), None);
    assert!(gets_turn(&mut world, a) && !gets_turn(&mut world, b));
    power_off(&mut world, a);
    boot(&mut world, a);
    world.wait(SETTLED);
    assert!(gets_turn(&mut world, b) && world.state.nodes[&a].drain.is_some());
}

#[test]
fn a_power_off_does_not_wait_and_delays_reboots() {
    let (mut world, [a, b, c]) = cluster();
    assert!(gets_turn(&mut world, a));
    change(&mut world, b, NodeChange::Drain(SHUTDOWN));
    assert!(world.state.nodes[&b].drain.is_some());
    reboot(&mut world, a);
    world.wait(SETTLED);
    assert_eq!(obstacle(&world, c).unwrap(), "n3 is shutting down");
}

#[test]
fn hosts_that_have_waited_for_a_dead_host_still_take_turns() {
    let (mut world, [a, b, _, _, dead]) = cluster();
    power_off(&mut world, dead);
    assert!(!gets_turn(&mut world, a) && !gets_turn(&mut world, b));
    world.wait(REPAIR_WAIT - Duration::from_secs(1));
    assert!(!gets_turn(&mut world, a));
    world.wait(Duration::from_secs(1));
    let events =
        world.must(Command::ChangeNode { node: a, change: NodeChange::DrainForReboot(SHUTDOWN) }).events;
    assert_eq!(events[0].message, "node n1 is being drained for its reboot, although n6 is lost");
    assert!(!gets_turn(&mut world, b));
    reboot(&mut world, a);
    world.wait(SETTLED);
    assert!(gets_turn(&mut world, b));
}

#[test]
fn a_host_that_has_long_been_lost_delays_no_reboot() {
    let (mut world, [a, _, _, dead]) = cluster();
    power_off(&mut world, dead);
    world.wait(REPAIR_WAIT);
    assert!(gets_turn(&mut world, a));
}

#[test]
fn a_service_that_never_recovers_does_not_make_hosts_reboot_together() {
    let (mut world, nodes) = cluster::<3>();
    world.put(ServiceSpec { pinned: true, ..spec("app", Mode::Replicated { count: 3 }) }).reply.unwrap();
    world.schedule();
    assert!(nodes.iter().all(|node| !gets_turn(&mut world, *node)));
    world.wait(REPAIR_WAIT);
    for (index, node) in nodes.into_iter().enumerate() {
        assert!(gets_turn(&mut world, node));
        world.wait(Duration::from_secs(120));
        reboot(&mut world, node);
        assert!(nodes[index + 1..].iter().all(|next| !gets_turn(&mut world, *next)));
        world.wait(LATE_RECOVERY);
    }
}

#[test]
fn the_next_host_waits_for_a_replacement_that_starts_on_a_third_host() {
    let (mut world, nodes) = cluster::<3>();
    world.put(spec("site", Mode::Replicated { count: 1 })).reply.unwrap();
    world.come_to_rest();
    let home = world.state.slots[&slot("site", 0)].placements[0].node;
    assert!(gets_turn(&mut world, home));
    world.schedule();
    reboot(&mut world, home);
    world.wait(SETTLED);
    for other in nodes.into_iter().filter(|node| *node != home) {
        assert!(obstacle(&world, other).unwrap().starts_with("site/0 on "));
    }
}

#[test]
fn a_host_that_never_returns_loses_its_turn() {
    let (mut world, [a, b, _]) = cluster();
    assert!(gets_turn(&mut world, a) && !gets_turn(&mut world, b));
    power_off(&mut world, a);
    world.wait(TURN_LIMIT.max(REPAIR_WAIT));
    assert!(gets_turn(&mut world, b));
}

#[test]
fn no_host_waits_longer_than_the_limit() {
    let (mut world, [a, b, c]) = cluster();
    assert!(gets_turn(&mut world, a) && !gets_turn(&mut world, b) && !gets_turn(&mut world, c));
    world.wait(MAX_WAIT - Duration::from_secs(1));
    assert!(gets_turn(&mut world, b) && !gets_turn(&mut world, c));
    world.wait(Duration::from_secs(1));
    assert!(gets_turn(&mut world, c));
}

#[test]
fn an_operator_can_grant_a_turn_and_withdraw_a_request() {
    let (mut world, [a, b, c]) = cluster();
    assert!(gets_turn(&mut world, a) && !gets_turn(&mut world, b) && !gets_turn(&mut world, c));
    change(&mut world, b, NodeChange::DrainForReboot(DrainOptions { force: true, ..OPERATOR }));
    assert!(gets_turn(&mut world, b));
    change(&mut world, c, NodeChange::Undrain);
    assert_eq!(stage(&world, c), None);
}

#[test]
fn a_request_does_not_outlast_a_power_cut() {
    let (mut world, [a, b, _]) = cluster();
    assert!(gets_turn(&mut world, a) && !gets_turn(&mut world, b));
    power_off(&mut world, b);
    boot(&mut world, b);
    assert_eq!(stage(&world, b), None);
}

#[test]
fn the_next_host_waits_for_the_instances_that_return_with_the_previous_one() {
    let pinned = ServiceSpec { pinned: true, ..spec("app", Mode::Replicated { count: 3 }) };
    for service in [spec("app", Mode::Everywhere), pinned] {
        let (mut world, [a, b, _]) = cluster();
        let min_healthy = service.update.min_healthy;
        world.put(service).reply.unwrap();
        world.come_to_rest();
        world.wait(min_healthy);
        assert!(gets_turn(&mut world, a));
        world.come_to_rest();
        reboot(&mut world, a);
        world.schedule();
        world.wait(SETTLED);
        assert!(obstacle(&world, b).unwrap().ends_with("on n1 is not ready"));
        world.come_to_rest();
        world.wait(min_healthy);
        assert!(gets_turn(&mut world, b));
    }
}

#[test]
fn an_instance_whose_replacement_is_starting_does_not_block_its_drain() {
    let (mut world, [_, _, full]) = cluster();
    change(&mut world, full, NodeChange::Cordon(true));
    let mut site = spec("site", Mode::Replicated { count: 1 });
    site.resources.cpu_millis = 3000;
    world.put(site).reply.unwrap();
    world.come_to_rest();
    let home = world.state.slots[&slot("site", 0)].placements[0].node;
    assert!(gets_turn(&mut world, home));
    world.schedule();
    assert_eq!(world.state.slots[&slot("site", 0)].placements.len(), 2);
    assert_eq!(scheduler::drain_blocked(&world.state, home, world.now), []);
}

#[test]
fn turns_need_their_feature_level() {
    let mut world = World::with_features(3, 3, levels::V0_4);
    let request = Command::ChangeNode { node: NodeId(1), change: NodeChange::DrainForReboot(SHUTDOWN) };
    let conditional =
        Command::IfUnchanged { since: world.state.revision, command: Box::new(request.clone()) };
    for command in [request, conditional] {
        assert!(matches!(world.apply(command).reply, Err(Refusal::AgentTooOld { .. })));
    }
}

proptest! {
    /// Each step advances one host: it requests its turn, goes down, boots, or ends its drain.
    #[test]
    fn hosts_reboot_one_at_a_time_in_any_order_of_steps(steps in prop::collection::vec((0..5usize, 0..4u64), 0..100)) {
        let (mut world, nodes) = cluster::<5>();
        let mut progress = [0; 5];
        let fair = (0..60).map(|step| (step % 5, 3));
        for (index, pause) in steps.into_iter().chain(fair).chain((0..100).map(|step| (step % 5, 0))) {
            world.wait(Duration::from_secs(pause) + Duration::from_millis(500));
            match progress[index] {
                0 if !gets_turn(&mut world, nodes[index]) => continue,
                1 => power_off(&mut world, nodes[index]),
                2 => boot(&mut world, nodes[index]),
                3 => change(&mut world, nodes[index], NodeChange::Undrain),
                _ => {}
            }
            progress[index] += 1;
            prop_assert!(progress.iter().filter(|step| (1..4).contains(*step)).count() <= 1, "{progress:?}");
        }
        prop_assert!(progress.iter().all(|step| *step >= 4), "{progress:?}");
    }
}

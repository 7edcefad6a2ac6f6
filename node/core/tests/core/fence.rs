//! Fence devices, attempts and held slots (LEASES.md R20 to R22).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use muster_core::command::{CloseSession, Command};
use muster_core::id::{NodeId, Revision, SessionId};
use muster_core::plan::{ActionKind, Plan};
use muster_core::refusal::Refusal;
use muster_core::scheduler;
use muster_core::spec::{Fence, Mode, ServiceSpec};
use muster_core::state::fence::FencePurpose::{Automatic, Confirm, Operator, Test, Unfence};
use muster_core::state::fence::FenceResult::{Failed, Refuted, Succeeded};
use muster_core::state::fence::{
    DeviceConfig, DeviceKind, FenceCommand, FencePurpose, FenceResult, KEPT_FENCES, PlugState, Watchdog,
};
use muster_core::state::pause::LeaseCommand;
use muster_core::time::Timestamp;

use super::world::{World, slot, spec};
use crate::levels;

const PDU: Option<&str> = Some("pdu");
const SAN: Option<&str> = Some("san");

fn config(world: &World, name: &str, kind: DeviceKind) -> DeviceConfig {
    DeviceConfig {
        name: name.to_owned(),
        agent: "fence_dummy".to_owned(),
        kind,
        parameters: BTreeMap::new(),
        secrets: BTreeMap::new(),
        plugs: world.state.nodes.values().map(|node| (node.name.clone(), node.name.to_string())).collect(),
        timeout: Duration::from_secs(60),
    }
}

fn put(config: DeviceConfig) -> Command {
    Command::Fence(FenceCommand::PutDevice(Arc::new(config)))
}

fn change_pdu(world: &mut World) {
    world.must(put(DeviceConfig {
        timeout: Duration::from_secs(9),
        ..config(world, "pdu", DeviceKind::Power)
    }));
}

/// Three voters with the untested devices `pdu` and `san`.
fn cluster() -> (World, [NodeId; 3]) {
    let mut world = World::new(3, 3);
    world.must(put(config(&world, "pdu", DeviceKind::Power)));
    world.must(put(config(&world, "san", DeviceKind::Storage)));
    let nodes = world.state.nodes.keys().copied().collect::<Vec<_>>().try_into().unwrap();
    (world, nodes)
}

/// Like [`cluster`], after `pdu` has passed its tests.
fn tested_cluster() -> (World, [NodeId; 3]) {
    let (mut world, nodes) = cluster();
    for node in nodes {
        fence(&mut world, node, Test, PDU, Succeeded);
        fence(&mut world, node, Unfence, PDU, Succeeded);
        world.open(node, Vec::new()).reply.unwrap();
    }
    (world, nodes)
}

fn session(world: &World, node: NodeId) -> Option<SessionId> {
    world.state.nodes[&node].session
}

/// Begins an attempt that replaces the one in progress, if any.
fn begin(
    world: &mut World,
    node: NodeId,
    purpose: FencePurpose,
    device: Option<&str>,
) -> Result<Revision, Refusal> {
    let (session, device) = (session(world, node), device.map(str::to_owned));
    let replaces = world.state.fencing.attempts.get(&node).map(|attempt| attempt.id);
    let command = FenceCommand::Begin { node, session, purpose, device, replaces };
    world.apply(Command::Fence(command)).reply.map(|reply| reply.revision)
}

fn finish(node: NodeId, attempt: Revision, result: FenceResult) -> Command {
    Command::Fence(FenceCommand::Finish {
        node,
        attempt,
        result,
        message: "details".to_owned(),
        last_heartbeat: Some(Timestamp(7)),
    })
}

fn fence(world: &mut World, node: NodeId, purpose: FencePurpose, device: Option<&str>, result: FenceResult) {
    let attempt = begin(world, node, purpose, device).unwrap();
    world.must(finish(node, attempt, result));
}

fn expire(world: &mut World, node: NodeId) -> SessionId {
    let session = session(world, node).unwrap();
    world.must(Command::CloseSession(CloseSession {
        session,
        membership: world.state.membership.id,
        reopens: world.state.sessions[&session].reopens,
        promises: world.state.nodes.values().map(|node| (node.id, node.boot.unwrap())).collect(),
        plan: scheduler::plan_after_loss(&world.state, session, world.now),
        last_heartbeat: None,
    }));
    world.wait(Duration::from_secs(1));
    session
}

fn home(world: &World) -> Option<NodeId> {
    world.state.slots.get(&slot("db", 0))?.current().map(|placement| placement.node)
}

/// Starts a service that requires `fence`, and lets the lease of its node expire.
fn hold(world: &mut World, fence: Fence) -> (NodeId, SessionId) {
    world.put(ServiceSpec { fence: Some(fence), ..spec("db", Mode::Exclusive) }).reply.unwrap();
    world.come_to_rest();
    let node = home(world).unwrap();
    let session = expire(world, node);
    assert!(is_held(world));
    (node, session)
}

fn is_held(world: &mut World) -> bool {
    world.schedule();
    let is_held = world.state.fencing.holds.contains_key(&slot("db", 0));
    assert_eq!(home(world).is_none(), is_held, "the service is placed exactly if it is not held");
    is_held
}

fn pdu_state(world: &World, node: NodeId) -> PlugState {
    let plugs = world.state.fence_plugs();
    plugs.iter().find(|plug| plug.device.config.name == "pdu" && plug.node.id == node).unwrap().state
}

#[test]
fn only_a_tested_power_device_or_a_confirmation_closes_a_session() {
    for (is_tested, purpose, device, result, closes) in [
        (true, Operator, PDU, Succeeded, true),
        (false, Confirm, None, Succeeded, true),
        (false, Operator, PDU, Succeeded, false),
        (true, Operator, SAN, Succeeded, false),
        (true, Test, SAN, Succeeded, false),
        (true, Unfence, PDU, Succeeded, false),
        (true, Operator, PDU, Failed, false),
        (true, Operator, PDU, Refuted, false),
        (true, Confirm, None, Refuted, false),
    ] {
        let (mut world, [node, ..]) = if is_tested { tested_cluster() } else { cluster() };
        fence(&mut world, node, purpose, device, result);
        assert_eq!(session(&world, node).is_none(), closes, "{is_tested} {purpose:?} {device:?} {result:?}");
        assert_eq!(world.state.fencing.history.last().unwrap().closed_session, closes);
    }
}

#[test]
fn a_change_voids_the_tests_and_the_attempt_in_progress() {
    let (mut world, [node, other, _]) = tested_cluster();
    world.must(put(config(&world, "pdu", DeviceKind::Power)));
    assert_eq!(pdu_state(&world, other), PlugState::Tested, "the same configuration is no change");
    let attempt = begin(&mut world, node, Test, PDU).unwrap();
    change_pdu(&mut world);
    world.must(finish(node, attempt, Succeeded));
    assert!(session(&world, node).is_some());
    assert_eq!([node, other].map(|node| pdu_state(&world, node)), [PlugState::Untested; 2]);
}

#[test]
fn a_refutation_lasts_until_the_next_passed_test() {
    let (mut world, [node, ..]) = tested_cluster();
    fence(&mut world, node, Operator, PDU, Refuted);
    fence(&mut world, node, Operator, PDU, Succeeded);
    assert_eq!(pdu_state(&world, node), PlugState::Refuted);
    assert!(session(&world, node).is_some() && !world.state.can_fence(node, Fence::Power));
    fence(&mut world, node, Test, PDU, Succeeded);
    assert_eq!(pdu_state(&world, node), PlugState::Tested);
}

#[test]
fn a_failure_is_shown_until_the_same_direction_succeeds() {
    let (mut world, [node, ..]) = tested_cluster();
    fence(&mut world, node, Operator, PDU, Failed);
    fence(&mut world, node, Unfence, PDU, Succeeded);
    assert_eq!(pdu_state(&world, node), PlugState::Failed);
    fence(&mut world, node, Operator, PDU, Succeeded);
    assert_eq!(pdu_state(&world, node), PlugState::Tested);
}

#[test]
fn a_replaced_or_repeated_result_is_refused_and_no_session_opens_meanwhile() {
    let (mut world, [node, ..]) = tested_cluster();
    let first = begin(&mut world, node, Operator, PDU).unwrap();
    let second = begin(&mut world, node, Operator, PDU).unwrap();
    assert!(world.apply(finish(node, first, Succeeded)).reply.is_err());
    expire(&mut world, node);
    assert!(matches!(world.open(node, Vec::new()).reply, Err(Refusal::Fence { .. })));
    world.must(finish(node, second, Succeeded));
    world.open(node, Vec::new()).reply.unwrap();
    assert!(world.apply(finish(node, second, Succeeded)).reply.is_err());
    assert!(session(&world, node).is_some());
}

#[test]
fn a_held_slot_is_released_only_by_the_fence_that_it_requires() {
    for (required, purpose, device, result, releases) in [
        (Fence::Power, Automatic, PDU, Succeeded, true),
        (Fence::Power, Confirm, None, Succeeded, true),
        (Fence::Power, Operator, SAN, Succeeded, false),
        (Fence::Power, Automatic, PDU, Failed, false),
        (Fence::Power, Automatic, PDU, Refuted, false),
        (Fence::Power, Unfence, PDU, Succeeded, false),
        (Fence::Storage, Automatic, SAN, Succeeded, true),
        (Fence::Storage, Automatic, PDU, Succeeded, true),
        (Fence::Storage, Unfence, SAN, Succeeded, false),
    ] {
        let (mut world, _) = tested_cluster();
        let (node, _) = hold(&mut world, required);
        fence(&mut world, node, purpose, device, result);
        assert_eq!(!is_held(&mut world), releases, "{required:?} {purpose:?} {device:?} {result:?}");
    }
}

#[test]
fn a_test_of_a_storage_device_releases_no_slot() {
    let (mut world, _) = tested_cluster();
    let (node, _) = hold(&mut world, Fence::Storage);
    world.open(node, Vec::new()).reply.unwrap();
    fence(&mut world, node, Test, SAN, Succeeded);
    assert!(is_held(&mut world));
}

#[test]
fn apply_refuses_to_assign_a_held_slot() {
    let (mut world, nodes) = tested_cluster();
    let (node, _) = hold(&mut world, Fence::Power);
    let other = nodes.into_iter().find(|other| *other != node).unwrap();
    world.apply(Command::ApplyPlan(world.step(&slot("db", 0), &ActionKind::Assign(world.target(other)))));
    assert_eq!(home(&world), None);
}

#[test]
fn a_late_proof_of_the_guard_releases_the_slot() {
    let (mut world, _) = tested_cluster();
    let (_, session) = hold(&mut world, Fence::Power);
    world.must(Command::Fenced {
        session,
        plan: Plan { base: world.state.topology, actions: Vec::new() },
        last_heartbeat: None,
    });
    assert!(!is_held(&mut world));
}

#[test]
fn automatic_fences_use_only_devices_that_release_the_slot() {
    let names = |world: &World, node| -> Vec<String> {
        world.state.automatic_fence_devices(node).iter().map(|device| device.config.name.clone()).collect()
    };
    for (required, before, after) in [(Fence::Power, "pdu", ""), (Fence::Storage, "pdu san", "san")] {
        let (mut world, _) = tested_cluster();
        let (node, _) = hold(&mut world, required);
        assert_eq!(names(&world, node).join(" "), before);
        change_pdu(&mut world);
        assert_eq!(names(&world, node).join(" "), after);
    }
}

#[test]
fn a_pause_or_a_new_session_prevents_an_automatic_fence() {
    let (mut world, _) = tested_cluster();
    let (node, _) = hold(&mut world, Fence::Power);
    let mut paused = world.clone();
    paused.must(Command::Lease(LeaseCommand::Pause { length_ms: 60_000, reason: String::new() }));
    world.open(node, Vec::new()).reply.unwrap();
    for mut world in [paused, world] {
        assert!(matches!(begin(&mut world, node, Automatic, PDU), Err(Refusal::Fence { .. })));
        assert!(is_held(&mut world));
        begin(&mut world, node, Operator, PDU).unwrap();
    }
}

#[test]
fn a_confirmation_without_a_session_spares_the_new_one() {
    let (mut world, _) = tested_cluster();
    let (node, _) = hold(&mut world, Fence::Power);
    world.open(node, Vec::new()).reply.unwrap();
    let confirm = FenceCommand::Begin { node, session: None, purpose: Confirm, device: None, replaces: None };
    let attempt = world.must(Command::Fence(confirm)).reply.unwrap().revision;
    world.must(finish(node, attempt, Succeeded));
    assert!(session(&world, node).is_some() && !is_held(&mut world));
}

#[test]
fn a_watchdog_releases_only_the_slots_that_wait_for_it() {
    for required in [Fence::Watchdog, Fence::Power] {
        let (mut world, nodes) = tested_cluster();
        for node in nodes {
            let (session, identity) = (session(&world, node).unwrap(), "test".to_owned());
            let watchdog = Watchdog { timeout_ms: 5000, identity };
            world.must(Command::Fence(FenceCommand::ReportWatchdog { node, session, watchdog }));
        }
        let (node, session) = hold(&mut world, required);
        let wait = world.state.fencing.holds[&slot("db", 0)].watchdog_wait();
        let waits = required == Fence::Watchdog;
        assert_eq!(wait.is_some_and(|wait| wait > Duration::from_secs(16)), waits);
        assert_eq!(world.state.automatic_fence_devices(node).is_empty(), waits);
        world.must(Command::Fence(FenceCommand::WatchdogExpired(session)));
        assert_eq!(is_held(&mut world), !waits);
    }
}

#[test]
fn the_quorum_counts_voters_that_are_down_or_being_powered_off() {
    let (mut world, [a, b, c]) = cluster();
    let all = BTreeSet::from([a, b, c]);
    assert!(world.state.has_quorum_after_fence(a, &all, world.now));
    assert!(world.state.has_quorum_after_fence(a, &[b, c].into(), world.now));
    assert!(!world.state.has_quorum_after_fence(a, &[a, b].into(), world.now));
    begin(&mut world, b, Operator, SAN).unwrap();
    assert!(world.state.has_quorum_after_fence(a, &all, world.now));
    let attempt = begin(&mut world, b, Operator, PDU).unwrap();
    assert!(!world.state.has_quorum_after_fence(a, &all, world.now));
    world.must(finish(b, attempt, Succeeded));
    assert!(!world.state.has_quorum_after_fence(a, &all, world.now), "its last response is still recent");
    world.wait(Duration::from_secs(3));
    assert!(world.state.has_quorum_after_fence(a, &all, world.now), "it has responded since");
}

#[test]
fn a_host_is_switched_on_once_after_a_test_and_never_after_a_fence() {
    for result in FenceResult::ALL {
        let (mut world, [node, other, _]) = cluster();
        fence(&mut world, other, Operator, PDU, result);
        fence(&mut world, node, Test, PDU, result);
        assert_eq!(world.state.awaiting_unfence().iter().map(|(node, _)| *node).collect::<Vec<_>>(), [node]);
        fence(&mut world, node, Unfence, PDU, Failed);
        assert!(world.state.awaiting_unfence().is_empty());
    }
}

#[test]
fn the_history_is_bounded() {
    let (mut world, [node, ..]) = cluster();
    for _ in 0..=KEPT_FENCES {
        fence(&mut world, node, Operator, PDU, Failed);
    }
    assert_eq!(world.state.fencing.history.len(), KEPT_FENCES);
}

#[test]
fn a_device_cannot_smuggle_lines_into_the_input_of_its_agent() {
    let (mut world, _) = cluster();
    for (name, value) in [("ip", "a\naction=on"), ("action", "on"), ("a=b", "c")] {
        let parameters = [(name.to_owned(), value.to_owned())].into();
        let command = put(DeviceConfig { parameters, ..config(&world, "other", DeviceKind::Power) });
        assert!(matches!(world.apply(command).reply, Err(Refusal::InvalidSetting { .. })), "{name}");
    }
}

#[test]
fn a_disaster_recovery_voids_every_test() {
    let (mut world, nodes) = tested_cluster();
    world.state = world.state.clone().recovered(super::restore::inputs("n1", 2_000_000_000)).unwrap().0;
    assert!(nodes.iter().all(|node| !world.state.fencing.devices["pdu"].proves_off(*node)));
}

#[test]
fn the_recovery_record_of_a_fence_begins_at_the_last_heartbeat() {
    let (mut world, _) = cluster();
    world.put(spec("db", Mode::Exclusive)).reply.unwrap();
    world.come_to_rest();
    let node = home(&world).unwrap();
    fence(&mut world, node, Confirm, None, Succeeded);
    assert_eq!(world.state.failovers.open[&slot("db", 0)].last_heartbeat, Some(Timestamp(7)));
}

#[test]
fn neither_the_removal_of_the_node_nor_that_of_the_service_releases_a_hold() {
    let (mut world, nodes) = tested_cluster();
    let (node, _) = hold(&mut world, Fence::Storage);
    world.must(Command::RemoveService { service: slot("db", 0).service });
    world.come_to_rest();
    world.put(spec("db", Mode::Exclusive)).reply.unwrap();
    assert!(is_held(&mut world));

    world.set_voters(nodes.into_iter().filter(|voter| *voter != node).collect());
    let remove = Command::RemoveNode { node, host_is_off: true };
    let mut older = world.state.clone();
    let awaits =
        Refusal::AwaitsFence { node: world.state.node_name(node).unwrap(), instances: "db/0".to_owned() };
    assert_eq!(world.apply(remove.clone()).reply, Err(awaits));
    assert!(is_held(&mut world));
    fence(&mut world, node, Confirm, None, Succeeded);
    world.must(remove.clone());

    // Below the level, all versions must reach the same state.
    older.features = levels::V0_2;
    world.state = older;
    world.must(remove);
    assert!(world.state.fencing.holds.is_empty());
}

//! V12: the return of a volume to its snapshot.

use muster_core::command::{Command, NodeChange};
use muster_core::volume::report::{Disk, SnapshotReport};
use muster_core::volume::{HostCommand, OperatorCommand};

use super::scene::{A, B, alone, assert_refused, data, in_sync, running};
use crate::world::{World, name, slot};

fn restore(world: &World) -> OperatorCommand {
    OperatorCommand::Restore(data(), world.volumes().volumes[0].snapshot.unwrap().request)
}

fn report_snapshot(world: &mut World, result: Result<String, String>) {
    let (mut report, request) =
        (world.copy_report(A, in_sync()), world.volumes().volumes[0].snapshot.unwrap().request);
    report.volumes[0].snapshot = Some(SnapshotReport { request, result });
    world.send(A, report).reply.unwrap();
}

/// The service runs on [`B`], and has a snapshot on [`A`].
fn with_snapshot() -> World {
    let mut world = running();
    world.operate(OperatorCommand::Snapshot(data())).reply.unwrap();
    world.must(Command::MoveInstance { slot: slot("git", 0), to: Some(B) });
    world.come_to_rest();
    report_snapshot(&mut world, Ok("/dev/snapshot".to_owned()));
    world
}

#[test]
fn nothing_is_stopped_for_a_restore_that_cannot_succeed() {
    let mut world = with_snapshot();
    let confirmed = restore(&world);
    world.must(Command::ChangeNode { node: A, change: NodeChange::Cordon(true) });
    assert_refused(world.operate(confirmed.clone()), "its snapshot is on n1, which is cordoned");
    report_snapshot(&mut world, Err("no space".to_owned()));
    assert_refused(world.operate(confirmed.clone()), "its snapshot has failed: no space");
    world.operate(OperatorCommand::Snapshot(data())).reply.unwrap();
    assert_refused(world.operate(confirmed), "it was replaced meanwhile");
    assert_refused(world.operate(restore(&world)), "not complete yet");
}

#[test]
fn a_restore_moves_the_service_to_the_snapshot_and_is_granted_once() {
    let mut world = with_snapshot();
    let old = world.generation();
    world.operate(restore(&world)).reply.unwrap();
    assert_eq!(world.operate(restore(&world)).events, []);
    assert_refused(
        world.host(B, HostCommand::BeginRestore(old, data())),
        "no restore is pending on this node",
    );
    world.come_to_rest();
    let new = world.generation();
    assert_eq!(world.primary(), Some(A));
    assert_refused(world.host(A, HostCommand::BeginRestore(old, data())), "no longer placed");
    for command in [HostCommand::BeginRestore, HostCommand::FinishRestore, HostCommand::FinishRestore] {
        world.host(A, command(new, data())).reply.unwrap();
    }
    assert_refused(world.host(A, HostCommand::BeginRestore(new, data())), "no restore is pending");
    assert!(world.volumes().volumes[0].snapshot.is_some(), "the snapshot is kept");
}

#[test]
fn a_partly_restored_volume_keeps_its_snapshot_and_waits_for_that_host() {
    let mut world = with_snapshot();
    world.operate(restore(&world)).reply.unwrap();
    world.come_to_rest();
    let mut cancelled = world.clone();
    cancelled.operate(OperatorCommand::RemoveSnapshot(data())).reply.unwrap();
    assert_eq!(cancelled.volumes().restoring_node(), None);

    world.host(A, HostCommand::BeginRestore(world.generation(), data())).reply.unwrap();
    world.lose_host(A);
    world.report(B, alone(Disk::UpToDate));
    world.come_to_rest();
    world.assert_explains(B, "waits until a volume is restored from its snapshot on n1");
    for command in [
        OperatorCommand::RemoveSnapshot(data()),
        OperatorCommand::Snapshot(data()),
        OperatorCommand::Move { from: A, to: None },
    ] {
        assert_refused(world.operate(command), "is being restored");
    }
    assert!(world.state.volume_problems().iter().any(|it| it.problem.service == Some(name("git"))));
    world.operate(OperatorCommand::AcceptLoss(B)).reply.unwrap();
    world.come_to_rest();
    assert_eq!(world.primary(), Some(B));
}

#[test]
fn an_operator_decides_about_a_restore_whose_snapshot_is_lost_or_whose_progress_is_unknown() {
    let mut world = with_snapshot();
    world.operate(restore(&world)).reply.unwrap();
    world.come_to_rest();
    world.host(A, HostCommand::BeginRestore(world.generation(), data())).reply.unwrap();

    let (mut recovered, mut set) = (world.clone(), world.volumes().clone());
    set.distrust::<muster_core::volume::rules::Sound>(world.now);
    recovered.state.volumes.sets.insert(name("git"), set.into());
    let (spec, node) = (&recovered.state.services[&name("git")].spec, &recovered.state.nodes[&A]);
    assert!(
        recovered
            .state
            .volume_objection(spec, node)
            .unwrap()
            .why
            .contains("repeat it with 'musterctl volume restore")
    );

    report_snapshot(&mut world, Err("it was deleted".to_owned()));
    world.operate(OperatorCommand::RemoveSnapshot(data())).reply.unwrap();
}

//! V18: volumes on hosts without DRBD, and their conversion.

use muster_core::command::{Command, NodeChange};
use muster_core::id::NodeId;
use muster_core::spec::WhenAlone;
use muster_core::volume::report::{CopyReport, Disk, Link, Observation, Pool};
use muster_core::volume::{Conversion, HostCommand, OperatorCommand};

use super::scene::{A, B, C, GIB, assert_refused, data, git, in_sync, pool};
use crate::levels;
use crate::world::{World, name};

fn without_drbd() -> Pool {
    Pool { lacks_drbd: true, error: Some("the kernel module drbd is not loaded".to_owned()), ..pool() }
}

fn directory() -> Observation {
    Observation { link: Link::StandAlone, disk: Disk::UpToDate, ..Observation::default() }
}

fn report_pools(world: &mut World, with_drbd: &[NodeId]) {
    for node in [A, B, C] {
        world
            .report_pool(node, if with_drbd.contains(&node) { pool() } else { without_drbd() })
            .reply
            .unwrap();
    }
}

fn format(world: &mut World) {
    world.come_to_rest();
    world.host(A, HostCommand::FinishFormat(world.generation(), data())).reply.unwrap();
}

/// The service runs on the directories of [`A`].
fn local() -> World {
    let mut world = World::new(3, 3);
    world.put(git(GIB)).reply.unwrap();
    report_pools(&mut world, &[]);
    world.report(A, directory());
    format(&mut world);
    world
}

fn measure(world: &mut World, bytes: u64) {
    let mut report = world.copy_report(A, directory());
    report.volumes[0].content_bytes = Some(bytes);
    world.send(A, report).reply.unwrap();
}

/// The service has stopped, and the new copies on [`A`] and [`B`] are empty.
fn importing() -> World {
    let mut world = local();
    report_pools(&mut world, &[A, B]);
    measure(&mut world, GIB / 2);
    assert_eq!(world.volumes().conversion, Some(Conversion::Stopping));
    world.come_to_rest();
    assert_eq!((world.copies(), world.primary()), (vec![A, B], None));
    world
}

fn remedy(world: &World) -> String {
    world.state.describe_local_volumes(&name("git")).unwrap()
}

#[test]
fn volumes_are_directories_only_if_no_host_has_drbd() {
    for (with_drbd, copies, is_local) in
        [(&[][..], vec![A], true), (&[B], vec![B], false), (&[B, C], vec![B, C], false)]
    {
        let mut world = World::new(3, 3);
        world.put(git(GIB)).reply.unwrap();
        report_pools(&mut world, with_drbd);
        assert_eq!((world.copies(), world.volumes().is_local), (copies, is_local));
    }
}

#[test]
fn volumes_wait_for_drbd_if_they_need_both_copies_or_an_agent_is_older() {
    let mut waiting = git(GIB);
    waiting.volumes[0].when_alone = WhenAlone::Wait;
    for (mut world, spec) in
        [(World::new(3, 3), waiting), (World::with_features(3, 3, levels::V0_6), git(GIB))]
    {
        world.put(spec).reply.unwrap();
        report_pools(&mut world, &[]);
        assert_eq!(world.copies(), []);
    }
}

#[test]
fn local_volumes_bind_their_service_and_are_advice() {
    let mut world = local();
    let [problem] = &world.state.volume_problems()[..] else { panic!("{:?}", world.state.volume_problems()) };
    assert!(problem.is_advisory && problem.problem.message.contains("not redundant"), "{problem:?}");
    assert!(remedy(&world).contains("drbd is not loaded"));
    assert_refused(world.operate(OperatorCommand::Snapshot(data())), "no snapshots");

    world.lose_host(A);
    world.come_to_rest();
    assert_eq!(world.primary(), None);
    assert!(remedy(&world).contains("musterctl service restore git"));
}

#[test]
fn the_directories_are_deleted_only_after_their_import() {
    let before = local();
    let directories = (name("git"), before.volumes().copies[0].id);
    let mut world = importing();
    let import = world.state.volumes.imports.values().next().unwrap();
    assert_eq!(
        import.source,
        format!("{}/data", before.state.local_copy_directory(&directories.0, directories.1))
    );

    world.report(A, in_sync());
    world.report(B, in_sync());
    world.come_to_rest();
    assert!(world.state.volumes.discarded.is_empty());

    format(&mut world);
    assert!(world.state.volumes.discarded.contains(&directories));
    assert_eq!((world.current(), &world.volumes().conversion), (vec![A, B], &None));
    assert_eq!(world.volumes().history, before.volumes().history, "the backups continue");
}

#[test]
fn a_cordon_does_not_hold_up_the_import() {
    let mut world = importing();
    world.must(Command::ChangeNode { node: A, change: NodeChange::Cordon(true) });
    world.report(A, in_sync());
    world.report(B, in_sync());
    world.come_to_rest();
    assert_eq!(world.primary(), Some(A));
}

#[test]
fn no_conversion_begins_without_two_hosts_or_while_the_service_is_stopped() {
    for with_drbd in [&[A][..], &[B, C]] {
        let mut world = local();
        report_pools(&mut world, with_drbd);
        measure(&mut world, 1);
        assert_eq!((&world.volumes().conversion, world.copies()), (&None, vec![A]));
    }

    let mut world = local();
    world.must(Command::SetServiceWanted { service: name("git"), wanted: false });
    world.come_to_rest();
    report_pools(&mut world, &[A, B]);
    measure(&mut world, 1);
    assert_eq!(world.volumes().conversion, None);
}

#[test]
fn files_that_do_not_fit_keep_the_service_running_until_it_has_a_larger_size() {
    let mut world = local();
    let generation = world.generation();
    report_pools(&mut world, &[A, B]);
    measure(&mut world, GIB);
    world.come_to_rest();
    assert_eq!(world.generation(), generation);
    assert!(remedy(&world).contains("needs a size of at least 1280M"), "{}", remedy(&world));

    world.put(git(2 * GIB)).reply.unwrap();
    assert_eq!(world.volumes().conversion, Some(Conversion::Stopping));
}

#[test]
fn a_failed_conversion_returns_to_the_directories_and_waits_for_an_operator() {
    let directories = local().volumes().copies[0].id;
    let failures: [fn(&mut World); 2] = [
        |world| world.lose_host(B),
        |world| {
            let report =
                CopyReport { error: Some("cannot connect".to_owned()), ..world.copy_report(B, in_sync()) };
            world.send(B, report).reply.unwrap();
        },
    ];
    for fail in failures {
        let mut world = importing();
        fail(&mut world);
        report_pools(&mut world, &[A, C]);
        measure(&mut world, 1);
        world.come_to_rest();
        assert_eq!((world.volumes().copies[0].id, world.primary()), (directories, Some(A)));
        assert!(world.volumes().is_local && world.volumes().volumes[0].is_formatted);
        assert!(world.state.volumes.imports.is_empty());
        assert!(world.state.volumes.discarded.iter().all(|(_, copy)| *copy != directories));
        assert!(remedy(&world).contains("musterctl service restart git"));

        world.must(Command::RestartService { service: name("git") });
        assert_eq!(world.volumes().conversion, None);
    }
}

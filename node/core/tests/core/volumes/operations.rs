//! Growth, replacement, removal and the other commands of operators.

use std::time::Duration;

use muster_core::command::{Command, NodeChange};
use muster_core::event::EventKind;
use muster_core::id::VolumeName;
use muster_core::scheduler;
use muster_core::spec::mount::Device;
use muster_core::spec::volume::{DEFAULT_REPLACE_AFTER, FileSystem};
use muster_core::spec::{HostPath, Mode, Restart};
use muster_core::volume::host::{Step, next_step};
use muster_core::volume::report::{CopyReport, DataHistory, Disk, Link, Observation, Pool};
use muster_core::volume::{HostCommand, Import, OperatorCommand, VolumeCommand};

use super::scene::{
    A, B, C, GIB, alone, assert_refused, connected, data, degraded, git, in_sync, mount, pool, running,
};
use crate::world::{World, name, slot, spec};

fn sizes(world: &World) -> (u64, u64) {
    let volume = &world.volumes().volumes[0];
    (volume.wanted_bytes / GIB, volume.agreed_bytes / GIB)
}

fn step_of(world: &World, node: muster_core::id::NodeId, seen: Observation) -> Option<Step> {
    let directive = world.volumes().directive(node, None, pool().endpoint).unwrap();
    next_step(&directive, &world.copy_report(node, seen).seen)
}

#[test]
fn a_volume_grows_online_once_both_hosts_have_the_space_and_never_shrinks() {
    let mut world = running();
    let generation = world.generation();
    world.put(git(9 * GIB)).reply.unwrap();
    world.report(A, in_sync());
    assert_eq!(sizes(&world), (9, 1));
    // A size that one host cannot allocate can be withdrawn.
    world.put(git(2 * GIB)).reply.unwrap();
    world.report(B, in_sync());
    world.come_to_rest();
    assert_eq!((sizes(&world), world.generation()), ((2, 2), generation));
    assert_refused(world.put(git(GIB)), "cannot shrink; use size = \"2G\" or more");
    for _ in 0..2 {
        world.apply(Command::RollbackService { service: name("git") });
        assert!(sizes(&world) >= (2, 2));
    }
}

#[test]
fn the_type_of_a_volume_cannot_change_and_its_name_only_with_a_confirmation() {
    let (mut world, mut other) = (running(), git(GIB));
    other.volumes[0].file_system = FileSystem::Xfs;
    assert_refused(world.put(other.clone()), "has the type ext4, which cannot be changed");
    other.volumes[0].name = VolumeName::new("logs").unwrap();
    other.tasks[0].mounts = vec![mount(Device::Volume(other.volumes[0].name.clone()))];
    let found = world.state.data_replacements(&[other]);
    assert!(
        found[0].to_string().contains("git/data at /srv/git, and would get the volume git/logs"),
        "{found:?}"
    );
}

#[test]
fn a_move_replaces_the_secondary_after_the_primary_has_excluded_it() {
    let mut world = running();
    let old = world.volumes().copies[1].id;
    assert_refused(world.operate(OperatorCommand::Move { from: A, to: None }), "is the primary");
    assert_refused(world.operate(OperatorCommand::Move { from: C, to: None }), "n4 has no copy");
    assert_refused(world.operate(OperatorCommand::Move { from: B, to: Some(A) }), "n1 already has a copy");
    world.operate(OperatorCommand::Move { from: B, to: None }).reply.unwrap();
    assert_eq!((world.current(), step_of(&world, A, in_sync())), (vec![A, B], Some(Step::Disconnect)));
    let about_old_copy = world.copy_report(A, in_sync());
    world.exclude(A).reply.unwrap();
    assert_eq!((world.copies(), world.current()), (vec![A, C], vec![A]));
    world.send(A, CopyReport { epoch: world.volumes().epoch, ..about_old_copy }).reply.unwrap();
    assert!(world.current() == [A] && world.state.volumes.discarded.is_empty());

    world.report(C, in_sync());
    world.report(A, in_sync());
    assert!(world.current() == [A, C] && world.state.volumes.discarded.contains(&(name("git"), old)));
    let by_old_copy =
        |command| Command::Volume(VolumeCommand::Host { copy: old, service: name("git"), command });
    assert_refused(world.apply(by_old_copy(HostCommand::Exclude(world.generation()))), "has no copy");
    world.must(by_old_copy(HostCommand::Deleted));
    assert!(world.state.volumes.discarded.is_empty());
}

#[test]
fn the_copy_of_a_lost_host_is_replaced_after_replace_after() {
    let mut world = degraded();
    world.lose_host(B);
    world.wait(DEFAULT_REPLACE_AFTER - Duration::from_secs(1));
    world.host(A, HostCommand::ReplacePeer).reply.unwrap();
    assert_eq!(world.copies(), [A, B]);
    world.wait(Duration::from_secs(1));

    let mut in_maintenance = world.clone();
    in_maintenance.must(Command::ChangeNode { node: B, change: NodeChange::Maintenance(true) });
    assert_eq!(in_maintenance.state.due_replacement(&name("git"), world.now), None);

    world.host(A, HostCommand::ReplacePeer).reply.unwrap();
    assert_eq!((world.copies(), world.current()), (vec![A, C], vec![A]));
}

#[test]
fn without_a_third_host_only_a_copy_whose_files_are_lost_is_replaced() {
    let mut world = degraded();
    world.must(Command::ChangeNode { node: C, change: NodeChange::Cordon(true) });
    world.wait(DEFAULT_REPLACE_AFTER);
    world.report(B, alone(Disk::Diskless));
    assert_eq!(world.state.due_replacement(&name("git"), world.now), None);

    let (old, error) = (world.volumes().copies[1].id, Some("the file is missing".to_owned()));
    let lost = CopyReport { error, volumes: Vec::new(), ..world.copy_report(B, Observation::default()) };
    world.send(B, lost).reply.unwrap();
    world.host(A, HostCommand::ReplacePeer).reply.unwrap();
    assert_eq!((world.copies(), world.current()), (vec![A, B], vec![A]));
    assert_eq!(world.volumes().retired, [old]);
}

#[test]
fn a_copy_that_may_lack_writes_is_not_the_source_of_a_replacement() {
    let mut world = degraded();
    world.must(Command::SetServiceWanted { service: name("git"), wanted: false });
    world.come_to_rest();
    world.lose_host(B);
    world.wait(DEFAULT_REPLACE_AFTER);
    world.report(A, alone(Disk::Consistent));
    assert_eq!(world.state.due_replacement(&name("git"), world.now), None);
    assert_refused(world.operate(OperatorCommand::Move { from: B, to: None }), "would have no source");

    world.report(A, alone(Disk::UpToDate));
    world.host(A, HostCommand::ReplacePeer).reply.unwrap();
    world.report(C, alone(Disk::Inconsistent));
    let attached = Observation { link: Link::StandAlone, ..alone(Disk::Consistent) };
    world.report(A, attached);
    assert_eq!(step_of(&world, A, attached), None);
    world.must(Command::SetServiceWanted { service: name("git"), wanted: true });
    world.assert_explains(
        A,
        "cannot promote the volumes: this copy may lack writes, and the other one is an empty replacement; see \
         'musterctl volume promote git --node n1'",
    );
    world.operate(OperatorCommand::AcceptLoss(A)).reply.unwrap();
    assert_eq!(step_of(&world, A, attached), Some(Step::Connect { discard: false }));
}

#[test]
fn a_node_leaves_only_without_the_last_current_copy_and_its_copy_is_replaced_at_once() {
    let remove = |world: &mut World, node| {
        world.set_voters([C].into());
        world.lose_host(node);
        world.apply(Command::RemoveNode { node, host_is_off: false })
    };
    assert_refused(remove(&mut degraded(), A), "n1 has the only current copy");
    let mut world = running();
    remove(&mut world, B).reply.unwrap();
    world.host(A, HostCommand::ReplacePeer).reply.unwrap();
    assert_eq!((world.copies(), world.current()), (vec![A, C], vec![A]));
}

#[test]
fn a_loss_is_accepted_only_when_no_copy_with_all_writes_is_available() {
    let mut world = degraded();
    assert_refused(world.operate(OperatorCommand::AcceptLoss(B)), "the service is placed on n1");
    world.must(Command::SetServiceWanted { service: name("git"), wanted: false });
    world.come_to_rest();
    assert_refused(world.operate(OperatorCommand::AcceptLoss(B)), "no write has to be lost");
    world.lose_host(A);
    world.must(Command::SetServiceWanted { service: name("git"), wanted: true });
    assert_refused(world.operate(OperatorCommand::AcceptLoss(A)), "n1 is not responding");
    world.report(B, alone(Disk::Inconsistent));
    assert_refused(world.operate(OperatorCommand::AcceptLoss(B)), "holds no usable file system");

    world.report(B, alone(Disk::Outdated));
    assert_eq!(world.operate(OperatorCommand::AcceptLoss(B)).events[0].kind, EventKind::VolumeLossAccepted);
    assert_eq!(world.operate(OperatorCommand::AcceptLoss(B)).events, []);
    world.come_to_rest();
    assert_eq!((world.primary(), world.current(), world.volumes().forced), (Some(B), vec![B], Some(B)));
    world.report(B, alone(Disk::UpToDate));
    assert_eq!(world.volumes().forced, None);

    world.open(A, Vec::new());
    let returned = Observation { link: Link::StandAlone, ..alone(Disk::UpToDate) };
    assert_eq!(step_of(&world, A, returned), Some(Step::Connect { discard: true }));
}

#[test]
fn only_volume_remove_deletes_data() {
    let mut world = running();
    let before = world.volumes().clone();
    assert_refused(world.operate(OperatorCommand::Remove), "the service still uses them");
    // A version without the volume, and the command of `service remove` and of `apply --prune`.
    let without = Command::PutServices { services: vec![spec("git", Mode::Exclusive)], if_revision: None };
    for command in [without, Command::RemoveService { service: name("git") }] {
        world.must(command);
        world.come_to_rest();
        assert!(*world.volumes() == before && world.state.volumes.discarded.is_empty());
    }
    let mut again = world.clone();
    again.put(git(GIB)).reply.unwrap();
    assert_eq!(*again.volumes(), before);

    assert_eq!(world.operate(OperatorCommand::Remove).events[0].kind, EventKind::VolumeRemoved);
    assert_refused(world.operate(OperatorCommand::Remove), "there is no volume git");
    let mut new = world.clone();
    new.put(git(GIB)).reply.unwrap();
    assert!(new.volumes().copies[0].id.number > before.copies[0].id.number);
    for copy in before.copies {
        let command = HostCommand::Deleted;
        world.must(Command::Volume(VolumeCommand::Host { copy: copy.id, service: name("git"), command }));
    }
    assert_eq!(world.state.volumes, muster_core::volume::Volumes::default());
}

#[test]
fn an_import_decides_the_first_host_and_never_overwrites_data() {
    let import =
        |source: &str| OperatorCommand::Import(data(), Import { node: C, source: source.to_owned() });
    let mut world = World::new(3, 3);
    for source in ["", "../data", "-v", "/a\nb"] {
        assert_refused(world.operate(import(source)), "must be an absolute path");
    }
    world.operate(import("/srv/old")).reply.unwrap();
    world.put(git(GIB)).reply.unwrap();
    for node in [A, B, C] {
        world.report_pool(node, pool()).reply.unwrap();
    }
    for node in world.copies() {
        world.report(node, in_sync());
    }
    world.come_to_rest();
    assert_eq!(world.primary(), Some(C));
    world.host(C, HostCommand::FinishFormat(world.generation(), data())).reply.unwrap();
    assert!(world.state.volumes.imports.is_empty());
    assert_refused(world.operate(import("/srv/old")), "an import never overwrites data");
}

#[test]
fn snapshots_are_taken_on_the_primary_or_else_on_a_current_copy() {
    let mut world = running();
    let mut backup = spec("backup", Mode::Job);
    backup.tasks[0].restart = Restart::Once;
    backup.tasks[0].mounts = vec![mount(Device::Snapshot("git/data".parse().unwrap()))];
    world.put(backup).reply.unwrap();
    world.must(Command::Job { service: name("backup"), command: muster_core::state::job::JobCommand::Run });
    assert_eq!(scheduler::explain(&world.state, &slot("backup", 0), world.now).chosen, Some(A));

    world.operate(OperatorCommand::Snapshot(data())).reply.unwrap();
    assert_eq!(world.volumes().volumes[0].snapshot.unwrap().node, A);
    world.must(Command::SetServiceWanted { service: name("git"), wanted: false });
    world.come_to_rest();
    world.report(A, connected(Disk::Diskless, Disk::UpToDate));
    world.operate(OperatorCommand::Snapshot(data())).reply.unwrap();
    assert_eq!(world.volumes().volumes[0].snapshot.unwrap().node, B);
    world.operate(OperatorCommand::RemoveSnapshot(data())).reply.unwrap();
    assert_eq!(world.volumes().volumes[0].snapshot, None);
}

#[test]
fn a_comparison_needs_two_current_copies_and_records_its_result() {
    assert_refused(degraded().operate(OperatorCommand::Verify), "connected and in sync");
    let mut world = running();
    world.operate(OperatorCommand::Verify).reply.unwrap();
    let verified = world.volumes().verifying.map(|request| (request, 4096));
    world.send(A, CopyReport { verified, ..world.copy_report(A, in_sync()) }).reply.unwrap();
    assert_eq!((world.volumes().verifying, world.volumes().verified.unwrap().differing_bytes), (None, 4096));
}

#[test]
fn copies_are_created_only_on_hosts_that_can_run_the_service() {
    let (mut world, mut spec) = (World::new(3, 3), git(GIB));
    let path = HostPath::Exists("/opt/app".to_owned());
    spec.tasks[0].needs = [path.clone()].into();
    world.put(spec).reply.unwrap();
    for node in [A, B, C] {
        world.report_pool(node, pool()).reply.unwrap();
    }
    for (node, missing) in [(A, None), (B, Some(path)), (C, None)] {
        assert_eq!(world.copies(), [], "a host has not checked the path yet");
        let (session, looked) = (world.state.nodes[&node].session.unwrap(), world.state.revision);
        world.must(Command::NotePaths { node, session, missing: missing.into_iter().collect(), looked });
    }
    assert_eq!(world.copies(), [A, C]);
    assert_refused(world.operate(OperatorCommand::Move { from: C, to: Some(B) }), "/opt/app");
}

#[test]
fn the_two_pools_of_a_volume_have_the_same_sector_size() {
    let with_sizes = |sizes: [u32; 3]| {
        let mut world = World::new(3, 3);
        world.put(git(GIB)).reply.unwrap();
        for (node, sector_bytes) in [A, B, C].into_iter().zip(sizes) {
            world.report_pool(node, Pool { sector_bytes, ..pool() }).reply.unwrap();
        }
        world
    };
    assert_eq!(with_sizes([4096, 512, 512]).copies(), [B, C]);
    let mut world = with_sizes([512, 4096, 512]);
    assert_eq!(world.copies(), [A, C]);
    let why = "has a pool with sectors of 4096 bytes, but the pool on n1 has sectors of 512 bytes";
    assert_refused(world.operate(OperatorCommand::Move { from: C, to: Some(B) }), why);
    with_sizes([512, 4096, 1024]).assert_explains(B, why);
}

#[test]
fn only_the_unknown_copy_with_all_writes_is_advised_for_an_import() {
    const ENTRY: &str = "muster_00000000_9_1000_data.git";
    let advice = |copies: [(bool, u64, &[u64]); 2]| {
        let mut world = World::new(3, 3);
        world.put(git(GIB)).reply.unwrap();
        for (node, (is_consistent, current, earlier)) in [A, B].into_iter().zip(copies) {
            let history =
                DataHistory { name: ENTRY.to_owned(), is_consistent, current, earlier: earlier.to_vec() };
            let (unknown, histories) = (vec![ENTRY.to_owned()], vec![history]);
            world.report_pool(node, Pool { unknown, histories, ..pool() }).reply.unwrap();
        }
        world.report_pool(C, pool()).reply.unwrap();
        let why =
            |world: &World| world.state.volume_objection(&git(GIB), &world.state.nodes[&A]).unwrap().why;
        let (with_all_hosts, is_stale) =
            (why(&world), world.state.newer_unknown_copy(&name("git"), A).is_some());
        world.lose_host(C);
        assert!(why(&world).ends_with("start n4 first, because it may have a newer copy"));
        (with_all_hosts, is_stale)
    };
    for (copies, expected, is_stale) in [
        ([(true, 2, &[][..]), (true, 4, &[2])], "on n3 has all writes", true),
        ([(false, 6, &[4]), (true, 4, &[2])], "on n3 has all writes", true),
        ([(true, 4, &[2]), (true, 2, &[])], "on n1 has all writes", false),
        ([(true, 4, &[2]), (true, 6, &[2])], "does not show which is newer", false),
    ] {
        let found = advice(copies);
        assert!(found.0.contains(expected) && found.1 == is_stale, "{found:?}");
    }
}

/// The report of a host that has attached a copy with an old mark.
fn rolled_back() -> Observation {
    Observation { link: Link::StandAlone, is_rolled_back: true, ..alone(Disk::Consistent) }
}

#[test]
fn a_copy_that_was_rolled_back_never_connects_and_is_replaced_on_its_host() {
    let mut world = running();
    for mark in [40, 30] {
        world.send(B, CopyReport { mark, ..world.copy_report(B, in_sync()) }).reply.unwrap();
    }
    assert_eq!(world.volumes().copies[1].mark, 40);
    assert_eq!(step_of(&world, B, rolled_back()), None);
    let old = world.volumes().copies[1].id;
    world.report(B, rolled_back());
    world.report(A, in_sync());
    assert_eq!(
        [rolled_back(), Observation::default()].map(|seen| step_of(&world, B, seen)),
        [Some(Step::Down), None]
    );
    assert_eq!((world.current(), step_of(&world, A, in_sync())), (vec![A], Some(Step::Disconnect)));
    world.host(A, HostCommand::ReplacePeer).reply.unwrap();
    assert_eq!((world.copies(), &world.volumes().retired), (vec![A, B], &vec![old]));
    assert_eq!((world.volumes().copies[1].mark, world.volumes().has_rollback()), (0, false));
}

#[test]
fn after_a_rollback_of_the_only_current_copy_an_operator_chooses_one_and_the_other_is_replaced() {
    let mut world = degraded();
    world.lose_host(A);
    world.open(A, Vec::new());
    world.report(A, rolled_back());
    world.come_to_rest();
    assert_eq!((world.primary(), world.current()), (None, vec![]));
    world.assert_explains(
        B,
        "has a copy of the volumes that may lack writes, because the disk of one host was restored from an older image; see \
         'musterctl volume promote git --node n3'",
    );
    world.operate(OperatorCommand::AcceptLoss(A)).reply.unwrap();
    assert_eq!(step_of(&world, A, rolled_back()), Some(Step::Down));
    world.report(A, rolled_back());
    world.report(A, alone(Disk::Consistent));
    let due = world.state.due_replacement(&name("git"), world.now).unwrap();
    assert_eq!((world.current(), due.from, due.to), (vec![A], B, B));
}

#[test]
fn a_copy_with_a_mounted_snapshot_is_neither_replaced_nor_removed() {
    let mut world = running();
    world
        .send(B, CopyReport { has_mounted_snapshot: true, ..world.copy_report(B, in_sync()) })
        .reply
        .unwrap();
    assert_refused(world.operate(OperatorCommand::Move { from: B, to: None }), "a snapshot is mounted on n3");
    world.must(Command::RemoveService { service: name("git") });
    world.come_to_rest();
    assert_refused(world.operate(OperatorCommand::Remove), "a snapshot is mounted on n3");
    world.report(B, in_sync());
    world.operate(OperatorCommand::Remove).reply.unwrap();
}

#[test]
fn both_versions_of_a_difference_are_kept_until_the_operator_decides() {
    let mut world = running();
    world.operate(OperatorCommand::Verify).reply.unwrap();
    // The first difference is reported long before the comparison ends.
    world.send(B, CopyReport { has_differences: true, ..world.copy_report(B, in_sync()) }).reply.unwrap();
    assert!(world.volumes().copies.iter().all(|copy| world.volumes().kept_of(copy).is_some()));
    let verified = world.volumes().verifying.map(|request| (request, 4096));
    world
        .send(A, CopyReport { verified, has_differences: true, ..world.copy_report(A, in_sync()) })
        .reply
        .unwrap();

    let mut decided = world.clone();
    decided.operate(OperatorCommand::Move { from: B, to: None }).reply.unwrap();
    assert!(decided.volumes().kept.is_some(), "the move can still be cancelled");
    decided.exclude(A).reply.unwrap();
    assert_eq!(decided.volumes().kept, None);

    // An automatic replacement decides nothing, so the old copy stays with its snapshot.
    let mut lost = world.clone();
    lost.lose_host(B);
    lost.exclude(A).reply.unwrap();
    lost.wait(DEFAULT_REPLACE_AFTER);
    lost.host(A, HostCommand::ReplacePeer).reply.unwrap();
    for node in [C, A] {
        lost.report(node, in_sync());
    }
    assert_eq!((lost.current(), lost.volumes().retired.len()), (vec![A, C], 1));
    lost.operate(OperatorCommand::ForgetDifferences).reply.unwrap();
    assert_eq!(lost.state.volumes.discarded.len(), 1);

    // A reconnection has overwritten the secondary's version.
    world.report(A, in_sync());
    world.report(B, in_sync());
    assert!(world.state.volume_problems()[0].problem.message.contains("kept in snapshots"));
    assert_refused(world.operate(OperatorCommand::Verify), "--forget");
    world.operate(OperatorCommand::ForgetDifferences).reply.unwrap();
    assert_eq!((world.volumes().kept, world.state.volume_problems()), (None, vec![]));
}

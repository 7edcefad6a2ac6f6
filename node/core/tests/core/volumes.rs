//! Replicated volumes in `apply` and the scheduler: creation, failover and recovery.

#[path = "volumes/backups.rs"]
mod backups;
#[path = "volumes/growth.rs"]
mod growth;
#[path = "volumes/local.rs"]
mod local;
#[path = "volumes/operations.rs"]
mod operations;
#[path = "volumes/probes.rs"]
mod probes;
#[path = "volumes/restores.rs"]
mod restores;
#[path = "volumes/scene.rs"]
mod scene;

use muster_core::command::Command;
use muster_core::event::EventKind;
use muster_core::id::{ClusterId, Generation, NodeId};
use muster_core::plan::ActionKind;
use muster_core::spec::WhenAlone;
use muster_core::state::apply::RecoveryInputs;
use muster_core::volume::report::{CopyReport, Disk, Pool};
use muster_core::volume::{HostCommand, OperatorCommand};

use self::scene::{
    A, B, C, GIB, alone, assert_refused, connected, created, data, degraded, git, in_sync, pool, running,
    running_with,
};
use crate::levels;
use crate::restore::{finishes, follow, inputs, recover};
use crate::world::{World, name, slot};

const PROMOTE_B: &str = "if n1 is lost for good, see 'musterctl volume promote git --node n3'";

#[test]
fn a_reboot_waits_for_the_stale_copy_of_another_host() {
    let mut world = degraded();
    assert!(crate::reboots::gets_turn(&mut world.clone(), B), "its own copy is the stale one");
    assert!(!crate::reboots::gets_turn(&mut world, A));
    assert!(crate::reboots::obstacle(&world, A).unwrap().starts_with("the volumes of git are not redundant"));
    assert!(crate::reboots::gets_turn(&mut running(), A));
}

#[test]
fn a_volume_is_created_formatted_once_and_fails_over_and_back() {
    let mut world = World::new(3, 3);
    world.put(git(GIB)).reply.unwrap();
    world.report_pool(A, pool()).reply.unwrap();
    world.report_pool(B, pool()).reply.unwrap();
    world.assert_explains(A, "waits until all hosts have reported their volume pools");
    world.report_pool(C, pool()).reply.unwrap();
    assert_eq!((world.copies(), world.current()), (vec![A, B], vec![]));
    world.assert_explains(C, "has no copy of the volumes");
    world.report(A, alone(Disk::Inconsistent));
    world.assert_explains(A, "is creating the volumes, and waits for a connection to n3 on TCP port 7500");
    world.report(A, in_sync());
    world.come_to_rest();
    assert_eq!(world.primary(), None);
    world.report(B, in_sync());
    world.come_to_rest();
    assert_eq!((world.primary(), world.current()), (Some(A), vec![A, B]));

    let first = world.generation();
    assert_refused(world.host(B, HostCommand::BeginFormat(first, data())), "no longer placed on this node");
    world.host(A, HostCommand::BeginFormat(first, data())).reply.unwrap();
    for _repeated in 0..2 {
        world.host(A, HostCommand::FinishFormat(first, data())).reply.unwrap();
    }

    world.lose_host(A);
    assert_eq!(world.primary(), Some(B));
    assert_refused(world.host(A, HostCommand::Exclude(first)), "no longer placed on this node");
    assert_eq!(world.exclude(B).events[0].kind, EventKind::VolumeCopyStale);
    assert_refused(world.host(B, HostCommand::BeginFormat(world.generation(), data())), "already formatted");

    world.open(A, Vec::new());
    world.report(A, connected(Disk::Inconsistent, Disk::UpToDate));
    world.assert_explains(A, "has an incomplete copy of the volumes, which needs the one on n3");
    world.report(A, in_sync());
    assert_eq!(world.current(), [B], "a stale copy's own report does not count");
    world.report(B, in_sync());
    world.must(Command::MoveInstance { slot: slot("git", 0), to: Some(A) });
    world.come_to_rest();
    assert_eq!((world.primary(), world.current()), (Some(A), vec![A, B]));
}

#[test]
fn explain_names_the_reason_why_a_host_cannot_store_a_copy() {
    let mut world = World::new(3, 3);
    world.put(git(GIB)).reply.unwrap();
    world.report_pool(A, pool()).reply.unwrap();
    world.report_pool(B, Pool { free_bytes: GIB / 2, ..pool() }).reply.unwrap();
    world.report_pool(C, Pool { error: Some("drbdsetup is missing".to_owned()), ..pool() }).reply.unwrap();
    assert_eq!(world.copies(), []);
    world.assert_explains(A, "needs a second host that can store a copy of the volumes");
    world.assert_explains(B, "has 512M free in the pool vg0, but the volumes need 1G");
    world.assert_explains(C, "cannot store volumes: drbdsetup is missing");
    world.report_pool(C, pool()).reply.unwrap();
    world.lose_host(C);
    world.assert_explains(A, "waits for n4, which is lost, to create its copy of the volumes");
}

#[test]
fn a_service_waits_for_its_only_current_copy() {
    let mut world = degraded();
    let stale = "has a stale copy of the volumes: only the one on n1 is current";
    world.assert_explains(B, stale);
    world.lose_host(A);
    world.come_to_rest();
    assert_eq!(world.primary(), None);
    world.assert_explains(B, &format!("{stale}; {PROMOTE_B}"));
    world.open(A, Vec::new());
    world.assert_explains(A, "has not reported its copy of the volumes yet");
    world.report(A, alone(Disk::UpToDate));
    world.come_to_rest();
    assert_eq!(world.primary(), Some(A));
}

#[test]
fn a_plan_that_was_made_before_an_exclusion_does_not_place_on_the_stale_copy() {
    let mut world = running();
    let session = world.target(A).session.unwrap();
    let plan = muster_core::scheduler::plan_after_loss(&world.state, session, world.now);
    assert!(plan.actions.iter().any(|action| action.kind == ActionKind::Assign(world.target(B))));
    world.exclude(A).reply.unwrap();
    world.must(Command::Fenced { session, plan, last_heartbeat: None });
    assert_eq!(world.primary(), None);
    for node in [B, C] {
        let forged = world.step(&slot("git", 0), &ActionKind::Assign(world.target(node)));
        let events = world.apply(Command::ApplyPlan(forged)).events;
        assert!(events.iter().any(|event| event.message.contains("no current copy")), "{events:?}");
        assert_eq!(world.primary(), None);
    }
}

#[test]
fn reports_of_an_earlier_epoch_or_session_make_no_copy_current() {
    let mut world = degraded();
    let delayed = world.copy_report(A, in_sync());
    world.exclude(A).reply.unwrap();
    world.send(A, delayed).reply.unwrap();
    let delayed = world.copy_report(A, in_sync());
    world.lose_host(A);
    world.open(A, Vec::new());
    assert_refused(world.send(A, delayed), "a session that has ended");
    assert_eq!(world.current(), [A]);
}

#[test]
fn a_copy_that_was_attached_without_its_peer_waits_for_it() {
    let mut world = running();
    world.report(B, alone(Disk::Consistent));
    world.lose_host(A);
    world.come_to_rest();
    assert_eq!((world.primary(), world.current()), (None, vec![A, B]));
    let why = "this copy may lack writes, and has not reached the other one since it was attached";
    world.assert_explains(B, &format!("cannot promote the volumes: {why}; {PROMOTE_B}"));
}

#[test]
fn the_service_leaves_a_failed_disk_even_if_the_peer_has_only_just_caught_up() {
    for mut world in [running(), degraded()] {
        world.report(B, connected(Disk::UpToDate, Disk::Diskless));
        world.report(A, connected(Disk::Diskless, Disk::UpToDate));
        world.come_to_rest();
        assert_eq!((world.primary(), world.current()), (Some(B), vec![B]));
    }
}

#[test]
fn with_when_alone_wait_no_current_copy_is_excluded() {
    let mut spec = git(GIB);
    spec.volumes[0].when_alone = WhenAlone::Wait;
    let mut world = running_with(spec);
    assert_refused(world.exclude(A), "when_alone = \"wait\"");
    world.lose_host(A);
    world.assert_explains(
        B,
        &format!("waits for the copy on n1, because of when_alone = \"wait\"; {PROMOTE_B}"),
    );
    assert_eq!(world.primary(), None);
}

/// The recovered cluster with all its hosts, and their new IDs.
fn recovered() -> (World, [NodeId; 2]) {
    let (mut world, first) = recover(&created(git(GIB)).state, inputs("n1", 2_000_000_000));
    let voters = ["n1", "n3", "n4"];
    let [second, third] = ["n3", "n4"].map(|host| follow(&mut world, host, &voters).unwrap());
    for node in [first, second, third] {
        world.open(node, Vec::new());
    }
    assert!(finishes(&mut world, true));
    (world, [first, second])
}

#[test]
fn after_a_recovery_both_hosts_must_report_that_they_are_in_sync() {
    let (mut world, [first, second]) = recovered();
    assert_eq!((world.copies(), world.current()), (vec![first, second], vec![]));
    world.report(first, in_sync());
    world.come_to_rest();
    world.assert_explains(
        first,
        "has a copy of the volumes that must be compared with the one on n3 after the recovery",
    );
    world.report(second, in_sync());
    world.come_to_rest();
    let node = world.primary().unwrap();
    // The backup is older than the file system.
    assert_refused(
        world.host(node, HostCommand::BeginFormat(world.generation(), data())),
        "already formatted",
    );
}

#[test]
fn the_record_follows_a_device_that_has_grown_since_the_backup() {
    let (mut world, [first, _]) = recovered();
    let mut report = world.copy_report(first, in_sync());
    (report.volumes[0].allocated_bytes, report.volumes[0].device_bytes) = (3 * GIB, 2 * GIB);
    world.send(first, report).reply.unwrap();
    let volume = &world.volumes().volumes[0];
    assert_eq!((volume.wanted_bytes, volume.agreed_bytes), (2 * GIB, 2 * GIB));
    assert_refused(world.put(git(GIB)), "cannot shrink");
}

#[test]
fn no_empty_volume_is_created_beside_data_that_the_state_does_not_know() {
    let with_unknown = |entry: &str| {
        let mut world = World::new(3, 3);
        world.put(git(GIB)).reply.unwrap();
        for (node, unknown) in [(A, vec![]), (B, vec![entry.to_owned()]), (C, vec![])] {
            world.report_pool(node, Pool { unknown, ..pool() }).reply.unwrap();
        }
        world
    };
    for other in ["muster_12345678_9_1000_data.git", "muster_00000000_9_1000_data.gitea"] {
        assert_eq!(with_unknown(other).copies(), [A, B]);
    }
    let mut world = with_unknown("muster_00000000_9_1000_data.git");
    assert_eq!(world.copies(), []);
    world.assert_explains(
        A,
        "does not create empty volumes, because their data may be in muster_00000000_9_1000_data.git in the pool vg0 on n3; \
         the other copy was not found and may be newer. Only if that one is lost for good, mount this one and run 'musterctl \
         volume import'; delete it if it is not needed",
    );
    let import = muster_core::volume::Import { node: B, source: "/mnt".to_owned() };
    world.operate(OperatorCommand::Import(data(), import)).reply.unwrap();
    assert_eq!(world.copies(), [B, A]);
}

#[test]
fn a_rehearsal_starts_with_new_volumes() {
    let copy = RecoveryInputs { copy: Some(ClusterId(9)), ..inputs("rehearsal", 2_000_000_000) };
    let (world, _) = recover(&running().state, RecoveryInputs { is_same_host: false, ..copy });
    assert!(world.copies().is_empty() && !world.volumes().volumes[0].is_formatted);
}

#[test]
fn volumes_need_their_feature_level() {
    let mut world = World::with_features(3, 3, levels::V0_2);
    assert!(world.put(git(GIB)).reply.is_err());
    assert!(world.report_pool(A, pool()).reply.is_err());
    assert!(!world.state.volumes.is_used());
}

#[test]
fn the_number_of_sets_and_the_size_of_reports_are_limited() {
    let mut world = running();
    let long = Some("x".repeat(muster_core::problem::MAX_MESSAGE_BYTES + 1));
    assert_refused(world.report_pool(A, Pool { error: long.clone(), ..pool() }), "a report about volumes");
    let report = CopyReport { error: long, ..world.copy_report(A, in_sync()) };
    assert_refused(world.send(A, report), "a report about volumes");
    assert_refused(world.host(A, HostCommand::Exclude(Generation(0))), "no longer placed");

    let named = |number| muster_core::spec::ServiceSpec { name: name(&format!("s{number}")), ..git(GIB) };
    let services = (1..muster_core::volume::MAX_SETS).map(named).collect();
    world.must(Command::PutServices { services, if_revision: None });
    let ports: std::collections::BTreeSet<u16> =
        world.state.volumes.sets.values().map(|set| set.port()).collect();
    assert_eq!(ports.len(), muster_core::volume::MAX_SETS);
    assert_refused(world.put(named(0)), "services with volumes");
    assert_refused(World::new(1, 1).operate(OperatorCommand::Verify), "there is no volume git");
}

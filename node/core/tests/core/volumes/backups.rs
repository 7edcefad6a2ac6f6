//! V15: the switch to volumes that are restored from a backup, and back.

use std::sync::Arc;

use muster_core::command::{Command, PutSecret, SealedValue, SecretWrite, StopCause, Stopped};
use muster_core::id::{NodeId, SecretKeyId, SecretName};
use muster_core::repository::{
    JobOutcome, JobReport, Location, RepositoryCommand, RestoreRequest, RestoreSource, RestoreStage,
};
use muster_core::state::apply::Outcome;
use muster_core::state::job::{RunOutcome, RunResult};
use muster_core::state::slot::Placement;
use muster_core::volume::report::{Disk, Pool};
use muster_core::volume::{CopyId, HostCommand, OperatorCommand, VolumeCommand, staging};

use super::scene::{A, B, C, GIB, alone, assert_refused, data, degraded, git, in_sync, pool, running};
use crate::world::{GUARD, World, name, slot};

fn location() -> Location {
    Location { url: "/mnt/backups".to_owned(), ..Location::default() }
}

fn request(world: &mut World, request: RestoreRequest) -> Outcome {
    world.apply(Command::Repository(Box::new(RepositoryCommand::Restore { service: name("git"), request })))
}

/// Restores the service in place, or as a copy if it does not exist.
fn start(world: &mut World) -> Outcome {
    let source = RestoreSource {
        location: location(),
        path: "cluster/git/1".to_owned(),
        is_foreign: false,
        wal_end: None,
    };
    let copy = (!world.state.services.contains_key(&name("git"))).then(|| Arc::new(git(GIB)));
    request(world, RestoreRequest::Start { source, to: None, accept_loss: false, copy })
}

/// Runs the job, and returns its host.
fn stage_files(world: &mut World) -> NodeId {
    world.come_to_rest();
    let job = slot("muster-restore-git", 0);
    let &Placement { node, session, generation, .. } = world.state.slots[&job].current().unwrap();
    let report = JobReport::Ended(JobOutcome::Restored { point: world.now });
    let report = RepositoryCommand::Report { node, job: job.service.clone(), generation, report };
    world.must(Command::Repository(Box::new(report)));
    let why = StopCause::Finished(RunResult::new(RunOutcome::Succeeded, ""));
    world.must(Command::Stopped(Stopped {
        slot: job,
        node,
        session,
        generation,
        guard_boot: Some(GUARD),
        why,
    }));
    node
}

fn switch(world: &mut World) -> NodeId {
    start(world).reply.unwrap();
    let node = stage_files(world);
    world.come_to_rest();
    assert_eq!(stage(world), RestoreStage::Restored);
    node
}

fn connect(world: &mut World) {
    world.copies().into_iter().for_each(|node| world.report(node, in_sync()));
    world.come_to_rest();
}

fn import(world: &mut World) {
    connect(world);
    world
        .host(world.primary().unwrap(), HostCommand::FinishFormat(world.generation(), data()))
        .reply
        .unwrap();
}

fn roll_back(world: &mut World) {
    request(world, RestoreRequest::RollBack).reply.unwrap();
    world.come_to_rest();
    assert_eq!(stage(world), RestoreStage::RolledBack);
}

fn stage(world: &World) -> RestoreStage {
    world.state.data_backups.restores[&name("git")].stage
}

fn needs_files(world: &World) -> bool {
    world
        .state
        .needs_staged_files(&staging::entry("git", &world.state.data_backups.restores[&name("git")].data))
}

fn in_use(world: &World) -> Vec<CopyId> {
    let mut copies: Vec<_> = world.volumes().all_copies().copied().collect();
    copies.sort();
    copies
}

fn discarded(world: &World) -> Vec<CopyId> {
    world.state.volumes.discarded.iter().map(|(_, copy)| *copy).collect()
}

#[test]
fn the_previous_copies_stay_until_the_import_has_ended_and_the_operator_finishes() {
    let mut world = running();
    let (old, late) = (in_use(&world), world.copy_report(A, in_sync()));
    start(&mut world).reply.unwrap();
    assert!(needs_files(&world));
    let node = stage_files(&mut world);
    assert_eq!(in_use(&world), old, "the service is still placed");
    world.come_to_rest();
    assert!(
        in_use(&world).iter().zip(&old).all(|(new, old)| new.node == old.node && new.number > old.number)
    );

    let command = HostCommand::Report(Box::new(late));
    let late = VolumeCommand::Host { copy: old[0], service: name("git"), command };
    assert_refused(world.apply(Command::Volume(late)), "has no copy");
    connect(&mut world);
    assert_eq!(world.primary(), Some(node));
    assert_refused(request(&mut world, RestoreRequest::Finish), "not filled yet");
    assert!(needs_files(&world));

    import(&mut world);
    assert!(!needs_files(&world) && discarded(&world).is_empty());
    request(&mut world, RestoreRequest::Finish).reply.unwrap();
    assert_eq!(discarded(&world), old);
}

#[test]
fn an_interrupted_import_does_not_fail_over_to_an_empty_volume() {
    let mut world = running();
    let node = switch(&mut world);
    connect(&mut world);
    world.lose_host(node);
    world.come_to_rest();
    assert_eq!(world.primary(), None);
    assert!(needs_files(&world));
    assert_refused(request(&mut world, RestoreRequest::RollBack), "is not responding");
}

#[test]
fn a_rollback_remembers_the_stale_copy_and_follows_a_growth() {
    let mut world = degraded();
    let old = in_use(&world);
    switch(&mut world);
    let restored = in_use(&world);
    world.put(git(2 * GIB)).reply.unwrap();
    roll_back(&mut world);
    assert_eq!((in_use(&world), world.current()), (old, vec![A]));
    assert_eq!(world.volumes().bytes(), 2 * GIB);
    assert!(!needs_files(&world));

    world.report(B, alone(Disk::UpToDate));
    world.come_to_rest();
    assert_eq!(world.primary(), None);
    assert_refused(request(&mut world, RestoreRequest::Finish), "no responding host has a current copy");
    connect(&mut world);
    request(&mut world, RestoreRequest::Finish).reply.unwrap();
    assert_eq!(discarded(&world), restored);
}

#[test]
fn full_pools_change_nothing() {
    let (mut world, full) = (running(), || Pool { free_bytes: GIB / 2, ..pool() });
    let old = in_use(&world);
    start(&mut world).reply.unwrap();
    let staged = stage_files(&mut world);
    for node in [A, B, C].into_iter().filter(|node| *node != staged) {
        world.report_pool(node, full()).reply.unwrap();
    }
    world.come_to_rest();
    assert_eq!((stage(&world), in_use(&world)), (RestoreStage::Failed, old));
    assert!(world.primary().is_some() && !needs_files(&world));
    assert_refused(start(&mut world), "n4 has 512M free");
}

#[test]
fn a_copy_gets_no_volumes_before_its_files_are_staged() {
    let mut world = World::new(3, 3);
    start(&mut world).reply.unwrap();
    for node in [A, B, C] {
        world.report_pool(node, pool()).reply.unwrap();
    }
    assert!(in_use(&world).is_empty());
    let node = stage_files(&mut world);
    world.come_to_rest();
    assert_eq!((stage(&world), world.state.import_node(&name("git"))), (RestoreStage::Finished, Some(node)));
    assert!(needs_files(&world) && world.state.volumes.parked.is_empty());
    import(&mut world);
}

#[test]
fn both_sets_outlive_the_service() {
    let mut world = running();
    switch(&mut world);
    world.must(Command::RemoveService { service: name("git") });
    world.come_to_rest();
    assert!(discarded(&world).is_empty());
    assert_refused(start(&mut world), "a removed service");
    world.operate(OperatorCommand::Remove).reply.unwrap();
    assert_eq!(discarded(&world).len(), 4);
}

#[test]
fn a_restore_and_its_rollback_begin_lineages_and_a_move_does_not() {
    let mut world = running();
    let (key, sealed) = (SecretKeyId([1; 16]), SealedValue([1].into()));
    world.must(Command::OfferSecretKey { key });
    for node in [A, B, C] {
        world.must(Command::HoldSecretKey { node, key });
    }
    world.must(Command::PutSecret(PutSecret {
        name: SecretName::repository(),
        key,
        sealed,
        how: SecretWrite::Create,
    }));
    let enable = RepositoryCommand::Enable { location: location(), recipient: "age1".to_owned() };
    world.must(Command::Repository(Box::new(enable)));
    let open = |world: &World| world.state.data_backups.open_lineage(&name("git")).map(|it| it.created);
    let first = open(&world).unwrap();
    world.must(Command::MoveInstance { slot: slot("git", 0), to: Some(B) });
    world.come_to_rest();
    assert_eq!(open(&world), Some(first));

    switch(&mut world);
    assert_eq!(open(&world), None, "an empty volume is not backed up");
    import(&mut world);
    let second = open(&world).unwrap();
    roll_back(&mut world);
    assert!(first < second && Some(second) < open(&world));
    let data: Vec<_> = world.state.data_backups.lineages.values().map(|it| &it.data).collect();
    assert!(data[2] == data[0] && data[2] != data[1], "the latest backup is not one of the abandoned data");
}

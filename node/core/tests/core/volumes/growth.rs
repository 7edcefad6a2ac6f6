//! Volumes that begin with one copy (V16), and volumes that are added later (V17).

use muster_core::command::Command;
use muster_core::id::{NodeId, VolumeName};
use muster_core::problem::kind;
use muster_core::spec::mount::Device;
use muster_core::spec::{Mount, ServiceSpec, VolumeSpec, WhenAlone};
use muster_core::volume::host::{Step, next_step};
use muster_core::volume::report::{Disk, Link, Observation, Pool, VolumeReport};
use muster_core::volume::{HostCommand, OperatorCommand};

use super::scene::{
    A, B, GIB, assert_refused, connected, data, degraded, git, in_sync, mount, pool, running,
};
use crate::world::{World, name};

fn standalone(disk: Disk) -> Observation {
    Observation { link: Link::StandAlone, disk, ..Observation::default() }
}

fn on_one_host() -> World {
    let mut world = World::new(1, 1);
    world.put(git(GIB)).reply.unwrap();
    world.report_pool(A, pool()).reply.unwrap();
    let directive = world.volumes().directive(A, None, None).unwrap();
    assert_eq!(next_step(&directive, &standalone(Disk::Inconsistent)), Some(Step::InitializeAlone));

    world.report(A, standalone(Disk::UpToDate));
    world.come_to_rest();
    world.host(A, HostCommand::FinishFormat(world.generation(), data())).reply.unwrap();
    world
}

fn join(world: &mut World, pool: Pool) -> NodeId {
    let node = world.add_node();
    world.open(node, Vec::new()).reply.unwrap();
    world.report_pool(node, pool).reply.unwrap();
    node
}

fn problems(world: &World) -> Vec<(String, bool)> {
    world.state.volume_problems().into_iter().map(|it| (it.problem.kind, it.is_advisory)).collect()
}

#[test]
fn a_single_copy_serves_and_gets_a_second_one_on_the_first_host_that_can_store_it() {
    let mut world = on_one_host();
    let generation = world.generation();
    assert_eq!(problems(&world), [(kind::VOLUME_SINGLE_COPY.to_owned(), true)]);
    assert_eq!(world.state.reboot_obstacles(world.now).len(), 0);

    join(&mut world, Pool { free_bytes: GIB / 2, ..pool() });
    assert_eq!(world.copies(), [A]);
    assert_eq!(problems(&world), [(kind::VOLUME_DEGRADED.to_owned(), false)]);

    let second = join(&mut world, pool());
    assert_eq!((world.copies(), world.current()), (vec![A, second], vec![A]));
    let directive = world.volumes().directive(second, None, None).unwrap();
    assert_eq!(next_step(&directive, &standalone(Disk::Inconsistent)), None);

    world.report(second, connected(Disk::Inconsistent, Disk::UpToDate));
    world.report(A, connected(Disk::UpToDate, Disk::Inconsistent));
    assert_eq!(world.current(), [A]);
    world.report(second, in_sync());
    world.report(A, in_sync());
    world.come_to_rest();
    assert_eq!((world.current(), world.generation()), (vec![A, second], generation));
    assert_eq!(problems(&world), []);

    world.lose_host(A);
    world.come_to_rest();
    assert_eq!(world.primary(), Some(second));
}

#[test]
fn volumes_that_need_both_copies_and_older_agents_wait_for_a_second_host() {
    let mut waiting = git(GIB);
    waiting.volumes[0].when_alone = WhenAlone::Wait;
    for (mut world, spec) in [(World::new(1, 1), waiting), (World::with_features(1, 1, 18), git(GIB))] {
        world.put(spec).reply.unwrap();
        world.report_pool(A, pool()).reply.unwrap();
        world.assert_explains(A, "needs a second host that can store a copy of the volumes");
    }
}

#[test]
fn a_single_copy_from_a_disk_image_is_neither_used_nor_copied_without_an_operator() {
    let mut world = on_one_host();
    world.must(Command::SetServiceWanted { service: name("git"), wanted: false });
    world.come_to_rest();
    assert_refused(world.operate(OperatorCommand::AcceptLoss(A)), "no write has to be lost");

    world.report(A, Observation { is_rolled_back: true, ..standalone(Disk::UpToDate) });
    world.must(Command::SetServiceWanted { service: name("git"), wanted: true });
    let second = join(&mut world, pool());
    world.come_to_rest();
    assert_eq!((world.primary(), world.copies()), (None, vec![A]));

    world.operate(OperatorCommand::AcceptLoss(A)).reply.unwrap();
    world.report(A, standalone(Disk::UpToDate));
    world.come_to_rest();
    assert_eq!((world.primary(), world.copies()), (Some(A), vec![A, second]));
}

fn logs() -> VolumeName {
    VolumeName::new("logs").unwrap()
}

fn with_logs(size: u64) -> ServiceSpec {
    let mut spec = git(GIB);
    spec.volumes.push(VolumeSpec { name: logs(), size, ..spec.volumes[0].clone() });
    spec.tasks[0].mounts.push(Mount { path: "/srv/logs".to_owned(), ..mount(Device::Volume(logs())) });
    spec
}

fn allocate_logs(world: &mut World, node: NodeId) {
    let mut report = world.copy_report(node, in_sync());
    report.volumes.push(VolumeReport { name: logs(), device_bytes: 0, ..report.volumes[0].clone() });
    world.send(node, report).reply.unwrap();
}

#[test]
fn an_added_volume_joins_when_both_hosts_have_it_and_the_previous_version_has_stopped() {
    let mut world = running();
    let generation = world.generation();
    world.put(with_logs(GIB)).reply.unwrap();
    allocate_logs(&mut world, A);
    world.come_to_rest();
    assert_eq!(world.generation(), generation);

    allocate_logs(&mut world, B);
    assert_eq!(world.volumes().pending_volumes().count(), 1);
    world.come_to_rest();
    assert_eq!(world.volumes().pending_volumes().count(), 0);
    assert_ne!(world.generation(), generation);

    let primary = world.primary().unwrap();
    assert_refused(
        world.host(primary, HostCommand::BeginFormat(world.generation(), data())),
        "already formatted",
    );
    world.host(primary, HostCommand::BeginFormat(world.generation(), logs())).reply.unwrap();
}

#[test]
fn an_addition_needs_redundancy_and_space_and_does_not_delay_a_failover() {
    assert_refused(degraded().put(with_logs(GIB)), "cannot be added while the copy on n3 is stale");

    let mut world = running();
    assert_refused(world.put(with_logs(20 * GIB)), "the pool on n1 has 10G free");
    world.put(with_logs(GIB)).reply.unwrap();
    world.lose_host(A);
    world.come_to_rest();
    assert_eq!((world.primary(), world.volumes().pending_volumes().count()), (Some(B), 1));
}

#[test]
fn a_single_copy_cannot_promise_two_copies_of_each_write() {
    let mut waiting = git(GIB);
    waiting.volumes[0].when_alone = WhenAlone::Wait;
    assert_refused(on_one_host().put(waiting), "have only one copy");
}

//! A seed for the commands about volumes.

use std::sync::Arc;

use muster_core::command::Command;
use muster_core::data::DataCommand;
use muster_core::id::{ServiceName, VolumeName};
use muster_core::scheduler;
use muster_core::spec::mount::Device;
use muster_core::spec::volume::FileSystem;
use muster_core::spec::{Mode, Mount, VolumeSpec, WhenAlone};
use muster_core::state::State;
use muster_core::volume::report::{CopyReport, Disk, Link, Observation, Pool};
use muster_core::volume::{Endpoint, HostCommand, Import, OperatorCommand, VolumeCommand};

use super::control::after;
use crate::scene;

fn data() -> VolumeName {
    VolumeName::new("data").expect("a legal name")
}

/// Removes a service with volumes, and deletes its data.
pub(super) fn data_commands(state: &State) -> Vec<Command> {
    let service = ServiceName::new("uploads").expect("a legal name");
    let node = *state.nodes.keys().next().expect("a cluster has a node");
    let paths = ["/uploads".to_owned()].into();
    let mut commands = declaration(state, &service);
    commands.extend([
        Command::Data(DataCommand::NoteDeclaredPaths { node, source: "uploads:1".to_owned(), paths }),
        Command::RemoveService { service: service.clone() },
        Command::Data(DataCommand::Delete(service.clone())),
        Command::Data(DataCommand::Deleted { node, service, request: state.revision }),
    ]);
    commands
}

/// Declares the service, and reports a pool on every node.
fn declaration(state: &State, service: &ServiceName) -> Vec<Command> {
    let (file_system, when_alone) = (FileSystem::Ext4, WhenAlone::GoOn);
    let volume = VolumeSpec { name: data(), size: 1 << 30, file_system, when_alone, source: None };
    let mut spec = scene::spec(service.as_str(), Mode::Exclusive).with_volumes(vec![volume]);
    let (path, kind, options) = ("/srv".to_owned(), String::new(), String::new());
    spec.tasks[0].mounts =
        vec![Mount { device: Device::Volume(data()), path, kind, options, is_local: false }];
    let endpoint = Some(Endpoint { address: [10, 0, 0, 1].into(), key: [1; 32] });
    let pool = Arc::new(Pool { endpoint, free_bytes: 1 << 40, ..Pool::default() });
    let report = |node: &_| Command::Volume(VolumeCommand::ReportPool { node: *node, pool: pool.clone() });
    let put = Command::PutServices { services: vec![spec], if_revision: None };
    [put].into_iter().chain(state.nodes.keys().map(report)).collect()
}

/// Creates and formats a volume, and replaces its secondary copy.
pub(super) fn commands(state: &State) -> Vec<Command> {
    let service = ServiceName::new("git").expect("a legal name");
    let mut commands = declaration(state, &service);
    let set = after(state.clone(), &commands).volumes.sets[&service].clone();
    let of_host =
        |copy, command| Command::Volume(VolumeCommand::Host { copy, service: service.clone(), command });
    for (own, peer) in set.copies.iter().zip(set.copies.iter().rev()) {
        let (disk, peer_number) = (Disk::UpToDate, Some(peer.id.number));
        let seen = Observation {
            link: Link::Connected,
            disk,
            peer_disk: disk,
            peer_number,
            ..Observation::default()
        };
        let session = state.nodes[&own.id.node].session.expect("it has reported its pool");
        let report = CopyReport { session, seen, ..CopyReport::default() };
        commands.push(of_host(own.id, HostCommand::Report(Box::new(report))));
    }
    commands.push(Command::ApplyPlan(scheduler::plan(&after(state.clone(), &commands), scene::NOW)));
    let placed = after(state.clone(), &commands);
    let placement = placed.volume_placement(&service).expect("both copies are current");
    let (primary, secondary) =
        set.copy_on(placement.node).zip(set.peer_of(placement.node)).expect("two copies");
    let of_operator = |service: &ServiceName, command| {
        Command::Volume(VolumeCommand::Operator { service: service.clone(), command })
    };
    let import = Import { node: placement.node, source: "/srv/old".to_owned() };
    commands.extend([
        of_host(primary.id, HostCommand::BeginFormat(placement.generation, data())),
        of_host(primary.id, HostCommand::FinishFormat(placement.generation, data())),
        of_operator(&service, OperatorCommand::Snapshot(data())),
        of_operator(&service, OperatorCommand::Verify),
        of_operator(&service, OperatorCommand::Move { from: secondary.id.node, to: None }),
        of_host(primary.id, HostCommand::Exclude(placement.generation)),
        of_operator(
            &ServiceName::new("wiki").expect("a legal name"),
            OperatorCommand::Import(data(), import),
        ),
    ]);
    commands
}

//! The commands about volumes, of feature level 14.

use std::sync::Arc;

use muster_core::command::Command;
use muster_core::id::{Generation, NodeId, Revision, SessionId, VolumeName};
use muster_core::spec::mount::Device;
use muster_core::spec::volume::{FileSystem, VolumeId};
use muster_core::spec::{Mount, VolumeSpec, WhenAlone};
use muster_core::volume::report::{
    CopyReport, Disk, Link, Observation, Pool, Progress, SnapshotReport, Usage, VolumeReport,
};
use muster_core::volume::{CopyId, Endpoint, HostCommand, Import, OperatorCommand, VolumeCommand};

use super::{db, spec};

fn data() -> VolumeName {
    VolumeName::new("data").expect("a legal name")
}

fn report() -> CopyReport {
    CopyReport {
        session: SessionId(2),
        epoch: 3,
        seen: Observation {
            link: Link::Connected,
            peer_number: Some(Revision(8)),
            is_primary: true,
            peer_is_primary: false,
            disk: Disk::UpToDate,
            peer_disk: Disk::Inconsistent,
            is_suspended: true,
            holder: Some(Generation(7)),
            was_abandoned: true,
            is_rolled_back: false,
        },
        progress: Some(Progress { is_verification: true, percent: 50, seconds_left: 60 }),
        verified: Some((Revision(9), 4096)),
        error: Some("full".to_owned()),
        volumes: vec![VolumeReport {
            name: data(),
            allocated_bytes: 40,
            device_bytes: 30,
            usage: Some(Usage { used_bytes: 20, free_bytes: 10 }),
            snapshot: Some(SnapshotReport { request: Revision(6), result: Ok("/a".to_owned()) }),
            kept: None,
            content_bytes: None,
        }],
        ..CopyReport::default()
    }
}

fn service() -> Command {
    let mut service = spec();
    let (file_system, when_alone) = (FileSystem::Xfs, WhenAlone::Wait);
    service.volumes = vec![VolumeSpec { name: data(), size: 1 << 30, file_system, when_alone, source: None }];
    let mount = |device| {
        let (kind, options) = (String::new(), String::new());
        Mount { device, path: "/a".to_owned(), kind, options, is_local: false }
    };
    let snapshot = Device::Snapshot(VolumeId { service: db(), volume: data() });
    service.tasks[0].mounts = [Device::Volume(data()), snapshot].map(mount).into();
    Command::PutServices { services: vec![service], if_revision: None }
}

pub fn commands() -> Vec<Command> {
    let node = NodeId(1);
    let pool = Arc::new(Pool {
        location: "vg0".to_owned(),
        endpoint: Some(Endpoint { address: [10, 0, 0, 1].into(), key: [7; 32] }),
        free_bytes: 100,
        has_xfs: true,
        error: Some("full".to_owned()),
        unknown: vec!["old".to_owned()],
        ..Pool::default()
    });
    let copy = CopyId { node, number: Revision(5) };
    let of_hosts = [
        HostCommand::Report(Box::new(report())),
        HostCommand::Exclude(Generation(7)),
        HostCommand::BeginFormat(Generation(7), data()),
        HostCommand::FinishFormat(Generation(7), data()),
        HostCommand::ReplacePeer,
        HostCommand::Deleted,
    ]
    .map(|command| VolumeCommand::Host { copy, service: db(), command });
    let of_operators = [
        OperatorCommand::Move { from: node, to: Some(NodeId(2)) },
        OperatorCommand::AcceptLoss(node),
        OperatorCommand::Snapshot(data()),
        OperatorCommand::RemoveSnapshot(data()),
        OperatorCommand::Verify,
        OperatorCommand::Import(data(), Import { node, source: "/a".to_owned() }),
        OperatorCommand::Remove,
    ]
    .map(|command| VolumeCommand::Operator { service: db(), command });
    let commands = [VolumeCommand::ReportPool { node, pool }].into_iter().chain(of_hosts).chain(of_operators);
    commands.map(Command::Volume).chain([service()]).collect()
}

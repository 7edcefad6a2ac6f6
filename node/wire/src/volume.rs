//! Replicated volumes: their specs and commands.

mod report;
pub(crate) mod stored;

use std::sync::Arc;

use muster_core::id::{Generation, NodeId, Revision, VolumeName};
use muster_core::spec::volume::FileSystem;
use muster_core::spec::{VolumeSpec, WhenAlone};
use muster_core::volume::{CopyId, HostCommand, Import, OperatorCommand, VolumeCommand};
use muster_proto::v1;
use muster_proto::v1::volume_command::Kind;
use muster_proto::v1::volume_host_command::Kind as Host;
use muster_proto::v1::volume_operator_command::Kind as Operator;

use crate::error::{DecodeError, required, service_name, volume_name};

pub(crate) fn spec_to_proto(volume: &VolumeSpec) -> v1::VolumeSpec {
    v1::VolumeSpec {
        name: volume.name.to_string(),
        size_bytes: volume.size,
        xfs: volume.file_system == FileSystem::Xfs,
        wait_when_alone: volume.when_alone == WhenAlone::Wait,
        source: volume.source.clone(),
    }
}

pub(crate) fn spec_from_proto(volume: &v1::VolumeSpec) -> Result<VolumeSpec, DecodeError> {
    Ok(VolumeSpec {
        name: name(&volume.name)?,
        size: volume.size_bytes,
        source: volume.source.clone(),
        file_system: file_system(volume.xfs),
        when_alone: if volume.wait_when_alone { WhenAlone::Wait } else { WhenAlone::GoOn },
    })
}

fn name(text: &str) -> Result<VolumeName, DecodeError> {
    volume_name(text, "volume.name")
}

fn file_system(is_xfs: bool) -> FileSystem {
    if is_xfs { FileSystem::Xfs } else { FileSystem::Ext4 }
}

fn id_to_proto(id: CopyId) -> v1::VolumeCopyId {
    v1::VolumeCopyId { node: id.node.0, number: id.number.0 }
}

fn id_from_proto(id: v1::VolumeCopyId) -> CopyId {
    CopyId { node: NodeId(id.node), number: Revision(id.number) }
}

fn source_to_proto(volume: &VolumeName, import: &Import) -> v1::VolumeSource {
    v1::VolumeSource { volume: volume.to_string(), node: import.node.0, source: import.source.clone() }
}

fn source_from_proto(source: v1::VolumeSource) -> Result<(VolumeName, Import), DecodeError> {
    Ok((name(&source.volume)?, Import { node: NodeId(source.node), source: source.source }))
}

pub(crate) fn command_to_proto(command: &VolumeCommand) -> v1::VolumeCommand {
    let kind = match command {
        VolumeCommand::ReportPool { node, pool } => Kind::ReportPool(report::pool_to_proto(*node, pool)),
        VolumeCommand::Host { copy, service, command } => Kind::Host(v1::VolumeHostCommand {
            service: service.to_string(),
            copy: Some(id_to_proto(*copy)),
            kind: Some(host_to_proto(command)),
        }),
        VolumeCommand::Operator { service, command } => Kind::Operator(v1::VolumeOperatorCommand {
            service: service.to_string(),
            kind: Some(operator_to_proto(command)),
        }),
    };
    v1::VolumeCommand { kind: Some(kind) }
}

pub(crate) fn command_from_proto(command: v1::VolumeCommand) -> Result<VolumeCommand, DecodeError> {
    Ok(match command.kind.ok_or(DecodeError::UnknownCommand)? {
        Kind::ReportPool(pool) => {
            let (node, pool) = report::pool_from_proto(pool)?;
            VolumeCommand::ReportPool { node, pool: Arc::new(pool) }
        }
        Kind::Host(host) => VolumeCommand::Host {
            copy: id_from_proto(required(host.copy, "volume.copy")?),
            service: service_name(&host.service, "volume.service")?,
            command: host_from_proto(host.kind.ok_or(DecodeError::UnknownCommand)?)?,
        },
        Kind::Operator(operator) => VolumeCommand::Operator {
            service: service_name(&operator.service, "volume.service")?,
            command: operator_from_proto(operator.kind.ok_or(DecodeError::UnknownCommand)?)?,
        },
    })
}

fn host_to_proto(command: &HostCommand) -> Host {
    let format = |generation: &Generation, volume: &VolumeName| v1::VolumeFormat {
        generation: generation.0,
        volume: volume.to_string(),
    };
    match command {
        HostCommand::Report(copy) => Host::Report(report::copy_to_proto(copy)),
        HostCommand::Exclude(generation) => Host::Exclude(generation.0),
        HostCommand::BeginFormat(generation, volume) => Host::BeginFormat(format(generation, volume)),
        HostCommand::FinishFormat(generation, volume) => Host::FinishFormat(format(generation, volume)),
        HostCommand::BeginRestore(generation, volume) => Host::BeginRestore(format(generation, volume)),
        HostCommand::FinishRestore(generation, volume) => Host::FinishRestore(format(generation, volume)),
        HostCommand::ReplacePeer => Host::ReplacePeer(true),
        HostCommand::Deleted => Host::Deleted(true),
    }
}

fn host_from_proto(command: Host) -> Result<HostCommand, DecodeError> {
    Ok(match command {
        Host::Report(copy) => HostCommand::Report(Box::new(report::copy_from_proto(copy)?)),
        Host::Exclude(generation) => HostCommand::Exclude(Generation(generation)),
        Host::BeginFormat(it) => HostCommand::BeginFormat(Generation(it.generation), name(&it.volume)?),
        Host::FinishFormat(it) => HostCommand::FinishFormat(Generation(it.generation), name(&it.volume)?),
        Host::BeginRestore(it) => HostCommand::BeginRestore(Generation(it.generation), name(&it.volume)?),
        Host::FinishRestore(it) => HostCommand::FinishRestore(Generation(it.generation), name(&it.volume)?),
        Host::ReplacePeer(_) => HostCommand::ReplacePeer,
        Host::Deleted(_) => HostCommand::Deleted,
    })
}

fn operator_to_proto(command: &OperatorCommand) -> Operator {
    match command {
        OperatorCommand::Move { from, to } => {
            Operator::MoveCopy(v1::VolumeCopyMove { from: from.0, to: to.map(|to| to.0) })
        }
        OperatorCommand::AcceptLoss(node) => Operator::AcceptLoss(node.0),
        OperatorCommand::Snapshot(volume) => Operator::Snapshot(volume.to_string()),
        OperatorCommand::RemoveSnapshot(volume) => Operator::RemoveSnapshot(volume.to_string()),
        OperatorCommand::Restore(volume, snapshot) => {
            Operator::Restore(v1::VolumeRestore { volume: volume.to_string(), snapshot: snapshot.0 })
        }
        OperatorCommand::ForgetDifferences => Operator::ForgetDifferences(true),
        OperatorCommand::Verify => Operator::Verify(true),
        OperatorCommand::Import(volume, import) => Operator::ImportData(source_to_proto(volume, import)),
        OperatorCommand::Remove => Operator::Remove(true),
    }
}

fn operator_from_proto(command: Operator) -> Result<OperatorCommand, DecodeError> {
    Ok(match command {
        Operator::MoveCopy(it) => OperatorCommand::Move { from: NodeId(it.from), to: it.to.map(NodeId) },
        Operator::AcceptLoss(node) => OperatorCommand::AcceptLoss(NodeId(node)),
        Operator::Snapshot(volume) => OperatorCommand::Snapshot(name(&volume)?),
        Operator::RemoveSnapshot(volume) => OperatorCommand::RemoveSnapshot(name(&volume)?),
        Operator::Restore(it) => OperatorCommand::Restore(name(&it.volume)?, Revision(it.snapshot)),
        Operator::ForgetDifferences(_) => OperatorCommand::ForgetDifferences,
        Operator::Verify(_) => OperatorCommand::Verify,
        Operator::ImportData(source) => {
            let (volume, import) = source_from_proto(source)?;
            OperatorCommand::Import(volume, import)
        }
        Operator::Remove(_) => OperatorCommand::Remove,
    })
}

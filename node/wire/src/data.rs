//! The commands and the snapshot records about the services' data.

use std::sync::Arc;

use muster_core::data::{DataCommand, DataRecord, DataRecords, Deletion, Home, Unused};
use muster_core::id::{NodeId, Revision, ServiceName};
use muster_proto::v1;
use muster_proto::v1::data_command::Kind;

use crate::error::{DecodeError, required, service_name};
use crate::promotion::{set_from_proto, set_to_proto};
use crate::{spec_from_proto, spec_to_proto};

pub(crate) fn command_to_proto(command: &DataCommand) -> v1::DataCommand {
    let kind = match command {
        DataCommand::NoteDeclaredPaths { node, source, paths } => {
            Kind::NoteDeclaredPaths(v1::NoteDeclaredPaths {
                node: node.0,
                declared: Some(v1::DeclaredPaths {
                    source: source.clone(),
                    paths: paths.iter().cloned().collect(),
                }),
            })
        }
        DataCommand::Delete(service) => Kind::Delete(service.to_string()),
        DataCommand::Deleted { node, service, request } => {
            Kind::Deleted(v1::DataDeleted { node: node.0, service: service.to_string(), request: request.0 })
        }
    };
    v1::DataCommand { kind: Some(kind) }
}

pub(crate) fn command_from_proto(command: v1::DataCommand) -> Result<DataCommand, DecodeError> {
    Ok(match command.kind.ok_or(DecodeError::UnknownCommand)? {
        Kind::NoteDeclaredPaths(note) => {
            let declared = required(note.declared, "data.declared")?;
            let paths = declared.paths.into_iter().collect();
            DataCommand::NoteDeclaredPaths { node: NodeId(note.node), source: declared.source, paths }
        }
        Kind::Delete(service) => DataCommand::Delete(service_name(&service, "data.service")?),
        Kind::Deleted(deleted) => DataCommand::Deleted {
            node: NodeId(deleted.node),
            service: service_name(&deleted.service, "data.service")?,
            request: Revision(deleted.request),
        },
    })
}

pub(crate) fn records(data: &DataRecords) -> impl Iterator<Item = v1::StoredData> + '_ {
    let services = data.services.iter().map(|(service, record)| record_to_proto(service, record));
    let deletions = data.deletions.iter().map(|((service, request), deletion)| {
        let nodes = deletion.nodes.iter().map(|node| node.0).collect();
        let pending = v1::StoredDataDeletion { request: request.0, nodes };
        v1::StoredData { deletion: Some(pending), ..record_to_proto(service, &deletion.record) }
    });
    services.chain(deletions)
}

/// Returns false for a duplicate.
pub(crate) fn read(data: &mut DataRecords, mut stored: v1::StoredData) -> Result<bool, DecodeError> {
    let service = service_name(&stored.service, "data.service")?;
    let deletion = stored.deletion.take();
    let record = Arc::new(record_from_proto(stored)?);
    let Some(deletion) = deletion else { return Ok(data.services.insert(service, record).is_none()) };

    let nodes = deletion.nodes.into_iter().map(NodeId).collect();
    Ok(data.deletions.insert((service, Revision(deletion.request)), Deletion { record, nodes }).is_none())
}

fn record_to_proto(service: &ServiceName, record: &DataRecord) -> v1::StoredData {
    let mut stored = v1::StoredData { service: service.to_string(), ..Default::default() };
    for (index, home) in &record.homes {
        stored.homes.push(v1::StoredHome { index: *index, node: home.node().map(|node| node.0) });
    }
    for (source, paths) in &record.declared_paths {
        stored
            .declared
            .push(v1::DeclaredPaths { source: source.clone(), paths: paths.iter().cloned().collect() });
    }
    if let Some(unused) = &record.unused {
        stored.unused = Some(Box::new(v1::StoredUnusedData {
            spec: Some(spec_to_proto(&unused.spec)),
            set: unused.set.as_ref().map(|set| set_to_proto(service, set)),
        }));
    }
    stored
}

fn record_from_proto(stored: v1::StoredData) -> Result<DataRecord, DecodeError> {
    let mut record = DataRecord::default();
    for home in stored.homes {
        record.homes.insert(home.index, home.node.map_or(Home::Gone, |node| Home::Node(NodeId(node))));
    }
    for declared in stored.declared {
        record.declared_paths.insert(declared.source, declared.paths.into_iter().collect());
    }
    if let Some(unused) = stored.unused {
        let spec = Arc::new(spec_from_proto(required(unused.spec, "data.spec")?)?);
        let set = unused.set.map(set_from_proto).transpose()?.map(|(_, set)| Arc::new(set));
        record.unused = Some(Unused { spec, set });
    }
    Ok(record)
}

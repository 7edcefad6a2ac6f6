//! The snapshot records of volumes.

use std::sync::Arc;

use muster_core::id::{NodeId, Revision, ServiceName};
use muster_core::spec::volume::{FileSystem, VolumeId};
use muster_core::time::Timestamp;
use muster_core::volume::{
    Conversion, Kept, Move, Restore, Snapshot, Verified, Volume, VolumeCopy, VolumeSet, Volumes,
};
use muster_proto::v1;
use muster_proto::v1::stored_volume_record::Kind;
use muster_proto::v1::stored_volume_set::Conversion as StoredConversion;

use super::{file_system, id_from_proto, id_to_proto, name, report, source_from_proto, source_to_proto};
use crate::error::{DecodeError, at_position, required, service_name};

/// The stored numbers are positions in this list.
const RESTORES: [Option<Restore>; 4] =
    [None, Some(Restore::Requested), Some(Restore::Begun), Some(Restore::Unknown)];

pub(crate) fn records(volumes: &Volumes) -> impl Iterator<Item = v1::StoredVolumeRecord> + '_ {
    let sets = volumes.sets.iter().map(|(service, set)| Kind::Set(set_to_proto(service, set)));
    let pools = volumes.pools.iter().map(|(node, pool)| Kind::Pool(report::pool_to_proto(*node, pool)));
    let imports = volumes.imports.iter().map(|(id, import)| {
        let source = Some(source_to_proto(&id.volume, import));
        Kind::PendingImport(v1::StoredVolumeImport { service: id.service.to_string(), source })
    });
    let discarded = volumes.discarded.iter().map(|(service, copy)| {
        Kind::Discarded(v1::StoredVolumeDiscard {
            service: service.to_string(),
            copy: Some(id_to_proto(*copy)),
        })
    });
    let parked = volumes.parked.iter().map(|(service, set)| Kind::Parked(set_to_proto(service, set)));
    let kinds = sets.chain(pools).chain(imports).chain(discarded).chain(parked);
    kinds.map(|kind| v1::StoredVolumeRecord { kind: Some(kind) })
}

/// Returns false for a duplicate.
pub(crate) fn read(volumes: &mut Volumes, record: v1::StoredVolumeRecord) -> Result<bool, DecodeError> {
    let service = |name: &str| service_name(name, "volume.service");
    Ok(match required(record.kind, "volume.kind")? {
        Kind::Set(set) => {
            volumes.sets.insert(service(&set.service)?, Arc::new(set_from_proto(set)?)).is_none()
        }
        Kind::Parked(set) => {
            volumes.parked.insert(service(&set.service)?, Arc::new(set_from_proto(set)?)).is_none()
        }
        Kind::Pool(pool) => {
            let (node, pool) = report::pool_from_proto(pool)?;
            volumes.pools.insert(node, Arc::new(pool)).is_none()
        }
        Kind::PendingImport(pending) => {
            let (volume, import) = source_from_proto(required(pending.source, "volume.source")?)?;
            volumes.imports.insert(VolumeId { service: service(&pending.service)?, volume }, import).is_none()
        }
        Kind::Discarded(it) => {
            let copy = id_from_proto(required(it.copy, "volume.copy")?);
            volumes.discarded.insert((service(&it.service)?, copy)).is_none()
        }
    })
}

fn set_to_proto(service: &ServiceName, set: &VolumeSet) -> v1::StoredVolumeSet {
    let volume = |volume: &Volume| v1::StoredVolume {
        name: volume.name.to_string(),
        xfs: volume.file_system == FileSystem::Xfs,
        wanted_bytes: volume.wanted_bytes,
        agreed_bytes: volume.agreed_bytes,
        formatted: volume.is_formatted,
        pending_since_ms: volume.pending_since.map(|since| since.0),
        source: volume.source.clone(),
        snapshot: volume.snapshot.map(|it| v1::StoredVolumeSnapshot {
            request: it.request.0,
            node: it.node.0,
            time_ms: it.time.0,
            restore: report::position(&RESTORES, &it.restore),
        }),
    };
    let copy = |copy: &VolumeCopy| v1::StoredVolumeCopy {
        id: Some(id_to_proto(copy.id)),
        stale_since_ms: copy.stale_since.map(|since| since.0),
        allocated: copy.is_allocated,
        mark: copy.mark,
        rolled_back: copy.is_rolled_back,
        report: copy.report.as_ref().map(report::copy_to_proto),
    };
    v1::StoredVolumeSet {
        service: service.to_string(),
        index: set.index.into(),
        volumes: set.volumes.iter().map(volume).collect(),
        copies: set.copies.iter().map(copy).collect(),
        epoch: set.epoch,
        initialized: set.is_initialized,
        forced: set.forced.map(|node| node.0),
        moving: set.moving.map(|it| v1::VolumeCopyMove { from: it.from.0, to: Some(it.to.0) }),
        retired: set.retired.iter().copied().map(id_to_proto).collect(),
        verifying: set.verifying.map(|request| request.0),
        history: set.history.map(|begin| begin.0),
        local: set.is_local,
        conversion: set.conversion.clone().map(|conversion| match conversion {
            Conversion::Stopping => StoredConversion::Stopping(true),
            Conversion::Importing => StoredConversion::Importing(true),
            Conversion::Failed(why) => StoredConversion::ConversionError(why),
        }),
        kept_request: set.kept.map(|kept| kept.request.0),
        kept_decided: set.kept.is_some_and(|kept| kept.is_decided),
        kept_ms: set.kept.map_or(0, |kept| kept.time.0),
        verified_ms: set.verified.map(|verified| verified.time.0),
        differing_bytes: set.verified.map_or(0, |verified| verified.differing_bytes),
    }
}

fn set_from_proto(set: v1::StoredVolumeSet) -> Result<VolumeSet, DecodeError> {
    let moving = |it: v1::VolumeCopyMove| {
        required(it.to, "volume.moving.to").map(|to| Move { from: NodeId(it.from), to: NodeId(to) })
    };
    Ok(VolumeSet {
        index: u8::try_from(set.index)
            .map_err(|_| DecodeError::UnknownValue { field: "volume.index", value: set.index.into() })?,
        volumes: set.volumes.iter().map(volume_from_proto).collect::<Result<_, _>>()?,
        copies: set.copies.into_iter().map(copy_from_proto).collect::<Result<_, _>>()?,
        epoch: set.epoch,
        is_initialized: set.initialized,
        forced: set.forced.map(NodeId),
        moving: set.moving.map(moving).transpose()?,
        retired: set.retired.into_iter().map(id_from_proto).collect(),
        verifying: set.verifying.map(Revision),
        history: set.history.map(Revision),
        is_local: set.local,
        conversion: set.conversion.map(|conversion| match conversion {
            StoredConversion::Stopping(_) => Conversion::Stopping,
            StoredConversion::Importing(_) => Conversion::Importing,
            StoredConversion::ConversionError(why) => Conversion::Failed(why),
        }),
        kept: set.kept_request.map(|request| Kept {
            request: Revision(request),
            time: Timestamp(set.kept_ms),
            is_decided: set.kept_decided,
        }),
        verified: set
            .verified_ms
            .map(|ms| Verified { time: Timestamp(ms), differing_bytes: set.differing_bytes }),
    })
}

fn volume_from_proto(volume: &v1::StoredVolume) -> Result<Volume, DecodeError> {
    let snapshot = |it: v1::StoredVolumeSnapshot| {
        let request = Revision(it.request);
        let node = NodeId(it.node);
        let time = Timestamp(it.time_ms);
        at_position(&RESTORES, it.restore, "volume.snapshot.restore").map(|restore| Snapshot {
            request,
            node,
            time,
            restore,
        })
    };
    Ok(Volume {
        name: name(&volume.name)?,
        file_system: file_system(volume.xfs),
        wanted_bytes: volume.wanted_bytes,
        agreed_bytes: volume.agreed_bytes,
        is_formatted: volume.formatted,
        pending_since: volume.pending_since_ms.map(Timestamp),
        source: volume.source.clone(),
        snapshot: volume.snapshot.map(snapshot).transpose()?,
    })
}

fn copy_from_proto(copy: v1::StoredVolumeCopy) -> Result<VolumeCopy, DecodeError> {
    Ok(VolumeCopy {
        id: id_from_proto(required(copy.id, "volume.copy.id")?),
        stale_since: copy.stale_since_ms.map(Timestamp),
        is_allocated: copy.allocated,
        mark: copy.mark,
        is_rolled_back: copy.rolled_back,
        report: copy.report.map(report::copy_from_proto).transpose()?,
    })
}

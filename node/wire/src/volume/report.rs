//! The reports of hosts about their pools and copies.

use muster_core::id::{Generation, NodeId, Revision, SessionId};
use muster_core::volume::Endpoint;
use muster_core::volume::report::{
    CopyReport, DataHistory, Disk, Link, Observation, Pool, Progress, SnapshotReport, Usage, VolumeReport,
};
use muster_proto::v1;
use muster_proto::v1::volume_device_report::{Kept, Snapshot};

use crate::error::{DecodeError, at_position, fixed, required};

/// The stored numbers are positions in these lists.
const LINKS: [Link; 4] = [Link::Unconfigured, Link::StandAlone, Link::Connecting, Link::Connected];
const DISKS: [Disk; 6] =
    [Disk::Diskless, Disk::Inconsistent, Disk::Outdated, Disk::Unknown, Disk::Consistent, Disk::UpToDate];

pub(super) fn position<T: PartialEq>(all: &[T], value: &T) -> u32 {
    (0..).zip(all).find(|(_, known)| *known == value).map_or(u32::MAX, |(position, _)| position)
}

pub(super) fn pool_to_proto(node: NodeId, pool: &Pool) -> v1::StoredVolumePool {
    let history = |DataHistory { name, is_consistent, current, earlier }| v1::VolumeDataHistory {
        name,
        consistent: is_consistent,
        current,
        earlier,
    };
    v1::StoredVolumePool {
        node: node.0,
        location: pool.location.clone(),
        address: pool.endpoint.map(|endpoint| endpoint.address.to_string()),
        key: pool.endpoint.map(|endpoint| endpoint.key.to_vec().into()).unwrap_or_default(),
        free_bytes: pool.free_bytes,
        has_xfs: pool.has_xfs,
        error: pool.error.clone(),
        unknown: pool.unknown.clone(),
        undeleted: pool.undeleted.clone(),
        sector_bytes: pool.sector_bytes,
        lacks_drbd: pool.lacks_drbd,
        histories: pool.histories.iter().cloned().map(history).collect(),
    }
}

pub(super) fn pool_from_proto(pool: v1::StoredVolumePool) -> Result<(NodeId, Pool), DecodeError> {
    let endpoint = |address: String| -> Result<Endpoint, DecodeError> {
        let address = address.parse().map_err(|_| DecodeError::Address { field: "pool.address" })?;
        Ok(Endpoint { address, key: fixed(&pool.key, "pool.key")? })
    };
    let endpoint = pool.address.map(endpoint).transpose()?;
    let history = |v1::VolumeDataHistory { name, consistent, current, earlier }| DataHistory {
        name,
        is_consistent: consistent,
        current,
        earlier,
    };
    let histories = pool.histories.into_iter().map(history).collect();
    let v1::StoredVolumePool {
        node,
        location,
        free_bytes,
        has_xfs,
        error,
        unknown,
        undeleted,
        sector_bytes,
        lacks_drbd,
        ..
    } = pool;
    Ok((
        NodeId(node),
        Pool {
            location,
            endpoint,
            free_bytes,
            has_xfs,
            error,
            unknown,
            undeleted,
            sector_bytes,
            histories,
            lacks_drbd,
        },
    ))
}

pub(super) fn copy_to_proto(report: &CopyReport) -> v1::VolumeCopyReport {
    let seen = &report.seen;
    v1::VolumeCopyReport {
        session: report.session.0,
        epoch: report.epoch,
        seen: Some(v1::VolumeObservation {
            link: position(&LINKS, &seen.link),
            peer_number: seen.peer_number.map(|number| number.0),
            primary: seen.is_primary,
            peer_primary: seen.peer_is_primary,
            disk: position(&DISKS, &seen.disk),
            peer_disk: position(&DISKS, &seen.peer_disk),
            suspended: seen.is_suspended,
            holder: seen.holder.map(|generation| generation.0),
            abandoned: seen.was_abandoned,
            rolled_back: seen.is_rolled_back,
        }),
        progress: report.progress.map(|it| v1::VolumeProgress {
            verification: it.is_verification,
            percent: it.percent,
            seconds_left: it.seconds_left,
        }),
        verified_request: report.verified.map(|(request, _)| request.0),
        differing_bytes: report.verified.map_or(0, |(_, bytes)| bytes),
        error: report.error.clone(),
        differences: report.has_differences,
        snapshot_mounted: report.has_mounted_snapshot,
        mark: report.mark,
        volumes: report.volumes.iter().map(volume_to_proto).collect(),
    }
}

pub(super) fn copy_from_proto(report: v1::VolumeCopyReport) -> Result<CopyReport, DecodeError> {
    let seen = required(report.seen, "volume.report.seen")?;
    Ok(CopyReport {
        session: SessionId(report.session),
        epoch: report.epoch,
        seen: Observation {
            link: at_position(&LINKS, seen.link, "volume.report.link")?,
            peer_number: seen.peer_number.map(Revision),
            is_primary: seen.primary,
            peer_is_primary: seen.peer_primary,
            disk: at_position(&DISKS, seen.disk, "volume.report.disk")?,
            peer_disk: at_position(&DISKS, seen.peer_disk, "volume.report.peer_disk")?,
            is_suspended: seen.suspended,
            holder: seen.holder.map(Generation),
            was_abandoned: seen.abandoned,
            is_rolled_back: seen.rolled_back,
        },
        progress: report.progress.map(|it| Progress {
            is_verification: it.verification,
            percent: it.percent,
            seconds_left: it.seconds_left,
        }),
        verified: report.verified_request.map(|request| (Revision(request), report.differing_bytes)),
        error: report.error,
        has_differences: report.differences,
        has_mounted_snapshot: report.snapshot_mounted,
        mark: report.mark,
        volumes: report.volumes.into_iter().map(volume_from_proto).collect::<Result<_, _>>()?,
    })
}

fn volume_to_proto(volume: &VolumeReport) -> v1::VolumeDeviceReport {
    v1::VolumeDeviceReport {
        name: volume.name.to_string(),
        allocated_bytes: volume.allocated_bytes,
        device_bytes: volume.device_bytes,
        content_bytes: volume.content_bytes,
        used_bytes: volume.usage.map(|usage| usage.used_bytes),
        free_bytes: volume.usage.map_or(0, |usage| usage.free_bytes),
        kept_request: volume.kept.as_ref().map_or(0, |kept| kept.request.0),
        kept: volume.kept.clone().map(|it| it.result.map_or_else(Kept::KeptError, Kept::KeptPath)),
        snapshot_request: volume.snapshot.as_ref().map_or(0, |snapshot| snapshot.request.0),
        snapshot: volume
            .snapshot
            .clone()
            .map(|it| it.result.map_or_else(Snapshot::SnapshotError, Snapshot::SnapshotPath)),
    }
}

fn volume_from_proto(volume: v1::VolumeDeviceReport) -> Result<VolumeReport, DecodeError> {
    let result = volume.snapshot.map(|snapshot| match snapshot {
        Snapshot::SnapshotPath(path) => Ok(path),
        Snapshot::SnapshotError(why) => Err(why),
    });
    let kept = volume.kept.map(|kept| match kept {
        Kept::KeptPath(path) => Ok(path),
        Kept::KeptError(why) => Err(why),
    });
    Ok(VolumeReport {
        kept: kept.map(|result| SnapshotReport { request: Revision(volume.kept_request), result }),
        name: super::name(&volume.name)?,
        allocated_bytes: volume.allocated_bytes,
        device_bytes: volume.device_bytes,
        content_bytes: volume.content_bytes,
        usage: volume.used_bytes.map(|used_bytes| Usage { used_bytes, free_bytes: volume.free_bytes }),
        snapshot: result.map(|result| SnapshotReport { request: Revision(volume.snapshot_request), result }),
    })
}

//! The snapshot records of the backup repository.

use std::sync::Arc;

use muster_core::id::{NodeId, Revision, ServiceName};
use muster_core::repository::{
    ArchiveGap, DataBackups, DataRestore, JobKind, Lineage, PassedTest, Repository, RestoreStage,
};
use muster_core::time::Timestamp;
use muster_proto::v1;
use v1::stored_repository_record::Record;

use super::{
    backup_from_proto, backup_to_proto, gap_from_proto, gap_to_proto, location_from_proto, location_to_proto,
    source_from_proto, source_to_proto, wal_end_from_proto, wal_end_to_proto,
};
use crate::error::{DecodeError, at_position, known, node_name, required, service_name};
use crate::promotion::{same_variants, set_from_proto, set_to_proto};
use crate::{spec_from_proto, spec_to_proto};

same_variants!(stage_to_proto, stage_from_proto, RestoreStage, StoredRestoreStage, Preparing Stopping Restored Reverting RolledBack Finished Failed);

pub(crate) fn records(tables: &DataBackups) -> impl Iterator<Item = v1::StoredRepositoryRecord> + '_ {
    let repository = tables.repository.iter().map(|it| {
        Record::Repository(v1::StoredRepository {
            location: Some(location_to_proto(it.location.clone())),
            recipient: it.recipient.clone(),
            enabled: it.is_enabled,
            since_ms: it.since.0,
            saved_revision: it.state_saved.map(|(revision, _)| revision.0),
            saved_ms: it.state_saved.map_or(0, |(_, time)| time.0),
            failure: it.failure.clone(),
        })
    });
    let gaps = tables.gaps.iter().map(|(service, it)| {
        Record::Gap(v1::StoredArchiveGap {
            service: service.to_string(),
            archive: it.archive.clone(),
            gap: Some(gap_to_proto(it.gap.clone())),
            noticed_ms: it.noticed.0,
            closed: it.is_closed,
        })
    });
    let jobs = tables.jobs.iter().map(|(job, (service, kind))| {
        Record::Job(v1::StoredBackupJob {
            job: job.to_string(),
            service: service.to_string(),
            kind: *kind as u32,
        })
    });
    repository
        .chain(tables.lineages.values().map(|it| Record::Lineage(lineage_to_proto(Lineage::clone(it)))))
        .chain(
            tables
                .restores
                .iter()
                .map(|(name, it)| Record::Restore(restore_to_proto(name, DataRestore::clone(it)))),
        )
        .chain(gaps)
        .chain(jobs)
        .map(|record| v1::StoredRepositoryRecord { record: Some(record) })
}

/// Returns false for a duplicate.
pub(crate) fn read(tables: &mut DataBackups, wire: v1::StoredRepositoryRecord) -> Result<bool, DecodeError> {
    let name = |name: &str| service_name(name, "repository.service");
    Ok(match required(wire.record, "repository.record")? {
        Record::Repository(it) => {
            let repository = Repository {
                location: location_from_proto(it.location)?,
                recipient: it.recipient,
                is_enabled: it.enabled,
                since: Timestamp(it.since_ms),
                state_saved: it.saved_revision.map(|revision| (Revision(revision), Timestamp(it.saved_ms))),
                failure: it.failure,
            };
            tables.repository.replace(Arc::new(repository)).is_none()
        }
        Record::Lineage(it) => {
            let lineage = lineage_from_proto(it)?;
            tables.lineages.insert((lineage.spec.name.clone(), lineage.created), Arc::new(lineage)).is_none()
        }
        Record::Restore(it) => {
            tables.restores.insert(name(&it.service)?, Arc::new(restore_from_proto(it)?)).is_none()
        }
        Record::Gap(it) => {
            let gap = gap_from_proto(required(it.gap, "repository.gap")?);
            let gap = ArchiveGap {
                archive: it.archive,
                gap,
                noticed: Timestamp(it.noticed_ms),
                is_closed: it.closed,
            };
            tables.gaps.insert(name(&it.service)?, gap).is_none()
        }
        Record::Job(it) => {
            let kind = at_position(&JobKind::ALL, it.kind, "repository.job.kind")?;
            tables.jobs.insert(name(&it.job)?, (name(&it.service)?, kind)).is_none()
        }
    })
}

fn lineage_to_proto(it: Lineage) -> v1::StoredLineage {
    let period =
        |(from, until): (Timestamp, Timestamp)| v1::StoredPeriod { from_ms: from.0, until_ms: until.0 };
    v1::StoredLineage {
        path: it.path,
        spec: Some(Box::new(spec_to_proto(&it.spec))),
        data: it.data,
        created: it.created.0,
        since_ms: it.since.0,
        closed_ms: it.closed.map(|time| time.0),
        first_backup: it.first_backup.map(|revision| revision.0),
        window: it.window.map(period),
        gaps: it.gaps.into_iter().map(period).collect(),
        backup: it.backup.map(backup_to_proto),
        test: it.test.map(|PassedTest { label, time, duration_ms, node }| v1::StoredRestoreTest {
            label,
            time_ms: time.0,
            duration_ms,
            node: node.to_string(),
        }),
        backup_failure: it.backup_failure,
        test_failure: it.test_failure,
        test_obstacle: it.test_obstacle,
        wal_end: it.wal_end.map(wal_end_to_proto),
    }
}

fn lineage_from_proto(it: v1::StoredLineage) -> Result<Lineage, DecodeError> {
    let period = |period: v1::StoredPeriod| (Timestamp(period.from_ms), Timestamp(period.until_ms));
    let test = |v1::StoredRestoreTest { label, time_ms, duration_ms, node }| {
        node_name(&node, "lineage.test.node").map(|node| PassedTest {
            label,
            time: Timestamp(time_ms),
            duration_ms,
            node,
        })
    };
    Ok(Lineage {
        path: it.path,
        spec: Arc::new(spec_from_proto(*required(it.spec, "lineage.spec")?)?),
        data: it.data,
        created: Revision(it.created),
        since: Timestamp(it.since_ms),
        closed: it.closed_ms.map(Timestamp),
        first_backup: it.first_backup.map(Revision),
        window: it.window.map(period),
        gaps: it.gaps.into_iter().map(period).collect(),
        backup: it.backup.map(backup_from_proto),
        test: it.test.map(test).transpose()?,
        backup_failure: it.backup_failure,
        test_failure: it.test_failure,
        test_obstacle: it.test_obstacle,
        wal_end: it.wal_end.map(wal_end_from_proto),
    })
}

fn restore_to_proto(service: &ServiceName, it: DataRestore) -> v1::StoredDataRestore {
    v1::StoredDataRestore {
        service: service.to_string(),
        request: it.request.0,
        since_ms: it.since.0,
        stage: stage_to_proto(it.stage),
        source: Some(source_to_proto(it.source)),
        to_ms: it.to.map(|time| time.0),
        accept_loss: it.accept_loss,
        copy: it.is_copy,
        lacks_data: it.lacks_data,
        starts_service: it.starts_service,
        data: it.data,
        prepared_node: it.prepared.map(|(node, _)| node.0),
        point_ms: it.prepared.map_or(0, |(_, point)| point.0),
        waiting_since_ms: it.waiting_since.map(|since| since.0),
        message: it.message,
        kept: it.kept.map(|set| Box::new(set_to_proto(service, &set))),
        discarded: it.discarded,
    }
}

fn restore_from_proto(it: v1::StoredDataRestore) -> Result<DataRestore, DecodeError> {
    Ok(DataRestore {
        request: Revision(it.request),
        since: Timestamp(it.since_ms),
        stage: stage_from_proto(it.stage)?,
        source: source_from_proto(it.source)?,
        to: it.to_ms.map(Timestamp),
        accept_loss: it.accept_loss,
        is_copy: it.copy,
        lacks_data: it.lacks_data,
        starts_service: it.starts_service,
        data: it.data,
        prepared: it.prepared_node.map(|node| (NodeId(node), Timestamp(it.point_ms))),
        waiting_since: it.waiting_since_ms.map(Timestamp),
        message: it.message,
        kept: it.kept.map(|set| set_from_proto(*set)).transpose()?.map(|(_, set)| Arc::new(set)),
        discarded: it.discarded,
    })
}

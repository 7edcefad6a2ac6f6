//! Converts the commands and the reports of the backup repository.

pub(crate) mod stored;

use std::sync::Arc;

use muster_core::id::{Generation, NodeId, Revision};
use muster_core::repository::{
    ArchiveReport, Gap, JobOutcome, JobReport, Location, Marker, RepositoryCommand, RestoreRequest,
    RestoreSource, TakenBackup, WalEnd,
};
use muster_core::time::Timestamp;
use muster_proto::v1;
use v1::repository_command::Change;
use v1::repository_report_command::Report;

use crate::error::{DecodeError, required, service_name};
use crate::{spec_from_proto, spec_to_proto};

pub(crate) fn command_to_proto(command: &RepositoryCommand) -> v1::RepositoryCommand {
    let change = match command.clone() {
        RepositoryCommand::Enable { location, recipient } => Change::Enable(v1::RepositoryEnableCommand {
            location: Some(location_to_proto(location)),
            recipient,
        }),
        RepositoryCommand::Disable => Change::Disable(true),
        RepositoryCommand::StateSaved(revision) => Change::StateSaved(revision.0),
        RepositoryCommand::Failed(cause) => Change::Failed(cause),
        RepositoryCommand::Deleted { service, created } => {
            Change::Deleted(v1::RepositoryDeletedCommand { service: service.to_string(), created: created.0 })
        }
        RepositoryCommand::Advance => Change::Advance(true),
        RepositoryCommand::Report { node, job, generation, report } => {
            Change::Report(v1::RepositoryReportCommand {
                node: node.0,
                job: job.to_string(),
                generation: generation.0,
                report: Some(report_to_proto(report)),
            })
        }
        RepositoryCommand::DismissGap(service) => Change::DismissGap(service.to_string()),
        RepositoryCommand::Restore { service, request } => match request {
            RestoreRequest::Start { source, to, accept_loss, copy } => {
                Change::StartRestore(v1::RepositoryRestoreCommand {
                    service: service.to_string(),
                    source: Some(source_to_proto(source)),
                    to_ms: to.map(|to| to.0),
                    accept_loss,
                    copy: copy.map(|spec| Box::new(spec_to_proto(&spec))),
                })
            }
            RestoreRequest::RollBack => Change::RollBackRestore(service.to_string()),
            RestoreRequest::Finish => Change::FinishRestore(service.to_string()),
            RestoreRequest::FinishAcceptingLoss => Change::FinishRestoreAcceptingLoss(service.to_string()),
        },
    };
    v1::RepositoryCommand { change: Some(change) }
}

pub(crate) fn command_from_proto(wire: v1::RepositoryCommand) -> Result<Box<RepositoryCommand>, DecodeError> {
    let name = |name: &str| service_name(name, "repository.service");
    let restore =
        |service: &str, request| name(service).map(|service| RepositoryCommand::Restore { service, request });
    Ok(Box::new(match wire.change.ok_or(DecodeError::UnknownCommand)? {
        Change::Enable(it) => {
            RepositoryCommand::Enable { location: location_from_proto(it.location)?, recipient: it.recipient }
        }
        Change::Disable(_) => RepositoryCommand::Disable,
        Change::StateSaved(revision) => RepositoryCommand::StateSaved(Revision(revision)),
        Change::Failed(cause) => RepositoryCommand::Failed(cause),
        Change::Deleted(it) => {
            RepositoryCommand::Deleted { service: name(&it.service)?, created: Revision(it.created) }
        }
        Change::Advance(_) => RepositoryCommand::Advance,
        Change::Report(it) => RepositoryCommand::Report {
            node: NodeId(it.node),
            job: name(&it.job)?,
            generation: Generation(it.generation),
            report: report_from_proto(it.report.ok_or(DecodeError::UnknownCommand)?)?,
        },
        Change::DismissGap(service) => RepositoryCommand::DismissGap(name(&service)?),
        Change::StartRestore(it) => {
            let source = source_from_proto(it.source)?;
            let to = it.to_ms.map(Timestamp);
            let copy = it.copy.map(|spec| spec_from_proto(*spec).map(Arc::new)).transpose()?;
            restore(&it.service, RestoreRequest::Start { source, to, accept_loss: it.accept_loss, copy })?
        }
        Change::RollBackRestore(service) => restore(&service, RestoreRequest::RollBack)?,
        Change::FinishRestore(service) => restore(&service, RestoreRequest::Finish)?,
        Change::FinishRestoreAcceptingLoss(service) => {
            restore(&service, RestoreRequest::FinishAcceptingLoss)?
        }
    }))
}

fn report_to_proto(report: JobReport) -> Report {
    let outcome = match report {
        JobReport::Progress(text) => return Report::Progress(text),
        JobReport::Ended(outcome) => outcome,
    };
    match outcome {
        JobOutcome::BackedUp { backup, oldest, problem } => Report::BackedUp(v1::BackupJobTaken {
            backup: Some(backup_to_proto(backup)),
            oldest_ms: oldest.0,
            expiry_failure: problem,
        }),
        JobOutcome::Tested { label, duration_ms } => {
            Report::Tested(v1::BackupJobTested { label, duration_ms })
        }
        JobOutcome::Untested(cause) => Report::Untested(cause),
        JobOutcome::Restored { point } => Report::RestoredPointMs(point.0),
        JobOutcome::Failed(cause) => Report::Failed(cause),
    }
}

fn report_from_proto(wire: Report) -> Result<JobReport, DecodeError> {
    Ok(JobReport::Ended(match wire {
        Report::Progress(text) => return Ok(JobReport::Progress(text)),
        Report::BackedUp(it) => JobOutcome::BackedUp {
            backup: backup_from_proto(required(it.backup, "report.backup")?),
            oldest: Timestamp(it.oldest_ms),
            problem: it.expiry_failure,
        },
        Report::Tested(v1::BackupJobTested { label, duration_ms }) => {
            JobOutcome::Tested { label, duration_ms }
        }
        Report::Untested(cause) => JobOutcome::Untested(cause),
        Report::RestoredPointMs(point) => JobOutcome::Restored { point: Timestamp(point) },
        Report::Failed(cause) => JobOutcome::Failed(cause),
    }))
}

fn location_to_proto(Location { url, region, ca }: Location) -> v1::StoredLocation {
    v1::StoredLocation { url, region, ca }
}

fn location_from_proto(wire: Option<v1::StoredLocation>) -> Result<Location, DecodeError> {
    let v1::StoredLocation { url, region, ca } = required(wire, "repository.location")?;
    Ok(Location { url, region, ca })
}

fn wal_end_to_proto(WalEnd { segment, until, missing }: WalEnd) -> v1::StoredWalEnd {
    v1::StoredWalEnd { segment, until_ms: until.0, missing }
}

fn wal_end_from_proto(wire: v1::StoredWalEnd) -> WalEnd {
    WalEnd { segment: wire.segment, until: Timestamp(wire.until_ms), missing: wire.missing }
}

fn source_to_proto(
    RestoreSource { location, path, is_foreign, wal_end }: RestoreSource,
) -> v1::StoredRestoreSource {
    v1::StoredRestoreSource {
        location: Some(location_to_proto(location)),
        path,
        foreign: is_foreign,
        wal_end: wal_end.map(wal_end_to_proto),
    }
}

fn source_from_proto(wire: Option<v1::StoredRestoreSource>) -> Result<RestoreSource, DecodeError> {
    let wire = required(wire, "restore.source")?;
    Ok(RestoreSource {
        location: location_from_proto(wire.location)?,
        path: wire.path,
        is_foreign: wire.foreign,
        wal_end: wire.wal_end.map(wal_end_from_proto),
    })
}

fn backup_to_proto(TakenBackup { label, time, bytes, marker }: TakenBackup) -> v1::StoredDataBackup {
    let (marker, segment) = marker.map(|marker| (marker.name, marker.segment)).unzip();
    v1::StoredDataBackup {
        label,
        time_ms: time.0,
        bytes,
        marker,
        marker_segment: segment.unwrap_or_default(),
    }
}

fn backup_from_proto(wire: v1::StoredDataBackup) -> TakenBackup {
    let marker = wire.marker.map(|name| Marker { name, segment: wire.marker_segment });
    TakenBackup { label: wire.label, time: Timestamp(wire.time_ms), bytes: wire.bytes, marker }
}

fn gap_to_proto(gap: Gap) -> v1::ReplicaArchiveGap {
    v1::ReplicaArchiveGap { segment: gap.segment, intact_until_ms: gap.intact_until.map(|time| time.0) }
}

fn gap_from_proto(wire: v1::ReplicaArchiveGap) -> Gap {
    Gap { segment: wire.segment, intact_until: wire.intact_until_ms.map(Timestamp) }
}

pub(crate) fn archive_to_proto(report: &ArchiveReport) -> v1::ReplicaArchiveReport {
    let ArchiveReport { lineage, until, gap, backup_start, needs_backup, until_segment } = report.clone();
    v1::ReplicaArchiveReport {
        lineage,
        until_ms: until.map(|time| time.0),
        gap: gap.map(gap_to_proto),
        backup_start,
        needs_backup,
        until_segment,
    }
}

pub(crate) fn archive_from_proto(wire: v1::ReplicaArchiveReport) -> ArchiveReport {
    let v1::ReplicaArchiveReport { lineage, until_ms, gap, backup_start, needs_backup, until_segment } = wire;
    ArchiveReport {
        lineage,
        until: until_ms.map(Timestamp),
        gap: gap.map(gap_from_proto),
        backup_start,
        needs_backup,
        until_segment,
    }
}

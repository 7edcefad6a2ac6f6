//! Converts the backup schedule and the results of backups.

use std::sync::Arc;
use std::time::Duration;

use muster_core::id::Revision;
use muster_core::state::backup::{
    BackupCommand, BackupDestination, BackupSchedule, FailedBackup, SavedBackup,
};
use muster_core::time::Timestamp;
use muster_proto::v1;
use v1::backup_command::Change;

use crate::error::{DecodeError, node_name, to_ms};

pub(crate) fn command_to_proto(command: &BackupCommand) -> v1::BackupCommand {
    let change = match command {
        BackupCommand::SetSchedule(Some(schedule)) => Change::Schedule(schedule_to_proto(schedule)),
        BackupCommand::SetSchedule(None) => Change::RemoveSchedule(true),
        BackupCommand::Saved(saved) => Change::Saved(saved_backup_to_proto(saved)),
        BackupCommand::Failed(failed) => Change::Failed(failed_backup_to_proto(failed)),
    };
    v1::BackupCommand { change: Some(change) }
}

pub(crate) fn command_from_proto(command: v1::BackupCommand) -> Result<BackupCommand, DecodeError> {
    Ok(match command.change.ok_or(DecodeError::UnknownCommand)? {
        Change::Schedule(schedule) => BackupCommand::SetSchedule(Some(schedule_from_proto(schedule))),
        Change::RemoveSchedule(_) => BackupCommand::SetSchedule(None),
        Change::Saved(saved) => BackupCommand::Saved(saved_backup_from_proto(saved)?),
        Change::Failed(failed) => BackupCommand::Failed(failed_backup_from_proto(failed)?),
    })
}

/// Converts a schedule.
#[must_use]
pub fn schedule_to_proto(schedule: &BackupSchedule) -> v1::BackupSchedule {
    let (directory, command) = match &schedule.destination {
        BackupDestination::Directory(path) => (Some(path.clone()), Vec::new()),
        BackupDestination::Command(command) => (None, command.clone()),
    };
    let recipients = schedule.recipients.clone();
    let every_ms = to_ms(schedule.every);
    v1::BackupSchedule { recipients, every_ms, keep: schedule.keep, directory, command }
}

/// Converts a schedule, without validating it.
#[must_use]
pub fn schedule_from_proto(schedule: v1::BackupSchedule) -> Arc<BackupSchedule> {
    let v1::BackupSchedule { recipients, every_ms, keep, directory, command } = schedule;
    let destination = directory.map_or(BackupDestination::Command(command), BackupDestination::Directory);
    Arc::new(BackupSchedule { recipients, every: Duration::from_millis(every_ms), keep, destination })
}

/// Converts the record of a backup.
#[must_use]
pub fn saved_backup_to_proto(saved: &SavedBackup) -> v1::SavedBackup {
    v1::SavedBackup {
        time_ms: saved.time.0,
        revision: saved.revision.0,
        node: saved.node.to_string(),
        location: saved.location.clone(),
        bytes: saved.bytes,
        checksum: saved.checksum.clone(),
        scheduled: saved.scheduled,
    }
}

/// Converts the record of a backup.
///
/// # Errors
/// [`DecodeError::Name`].
pub fn saved_backup_from_proto(saved: v1::SavedBackup) -> Result<Arc<SavedBackup>, DecodeError> {
    Ok(Arc::new(SavedBackup {
        time: Timestamp(saved.time_ms),
        revision: Revision(saved.revision),
        node: node_name(&saved.node, "saved_backup.node")?,
        location: saved.location,
        bytes: saved.bytes,
        checksum: saved.checksum,
        scheduled: saved.scheduled,
    }))
}

/// Converts the record of a failed backup.
#[must_use]
pub fn failed_backup_to_proto(failed: &FailedBackup) -> v1::FailedBackup {
    v1::FailedBackup {
        time_ms: failed.time.0,
        node: failed.node.to_string(),
        message: failed.message.clone(),
    }
}

pub(crate) fn failed_backup_from_proto(failed: v1::FailedBackup) -> Result<Arc<FailedBackup>, DecodeError> {
    let node = node_name(&failed.node, "failed_backup.node")?;
    Ok(Arc::new(FailedBackup { time: Timestamp(failed.time_ms), node, message: failed.message }))
}

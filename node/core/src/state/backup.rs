//! The backup schedule and the results of the latest backups.

use std::sync::Arc;
use std::time::Duration;

use crate::id::{NodeName, Revision};
use crate::time::Timestamp;

/// The maximum number of public keys to which a backup is encrypted.
pub const MAX_RECIPIENTS: usize = 16;
/// The maximum size of all text in a schedule. A post-quantum recipient has about 2,000 characters.
pub const MAX_SCHEDULE_BYTES: usize = 64 * 1024;
/// The shortest interval between scheduled backups.
pub const MIN_BACKUP_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of backups that retention keeps.
pub const MAX_KEPT_BACKUPS: u32 = 10_000;
/// The maximum length of a location, a checksum or an error message in a result.
pub const MAX_RESULT_BYTES: usize = 1024;

/// The replicated part of backups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backups {
    /// The schedule, and when one was first set.
    pub schedule: Option<(Arc<BackupSchedule>, Timestamp)>,
    /// The latest backup that was written completely, scheduled or not.
    pub last_good: Option<Arc<SavedBackup>>,
    /// The latest scheduled backup that was written completely.
    pub last_scheduled: Option<Timestamp>,
    /// The latest scheduled attempt, if it failed.
    pub last_failure: Option<Arc<FailedBackup>>,
}

/// When and where the leader writes backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSchedule {
    /// The age public keys.
    pub recipients: Vec<String>,
    /// The interval.
    pub every: Duration,
    /// The number of backups to keep.
    pub keep: u32,
    /// The destination.
    pub destination: BackupDestination,
}

/// The destination of scheduled backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupDestination {
    /// An absolute path on the leader's host.
    Directory(String),
    /// A program and its arguments. It receives the backup on standard input.
    Command(Vec<String>),
}

/// A backup that was written completely.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedBackup {
    /// When its state was read.
    pub time: Timestamp,
    /// The revision of that state.
    pub revision: Revision,
    /// The node that made it.
    pub node: NodeName,
    /// Its path, or a description of where it went.
    pub location: String,
    /// Its encrypted size.
    pub bytes: u64,
    /// The checksum of the encrypted file, in hexadecimal.
    pub checksum: String,
    /// Whether the schedule made it.
    pub scheduled: bool,
}

/// A scheduled backup that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedBackup {
    pub time: Timestamp,
    /// The node that tried.
    pub node: NodeName,
    /// The cause.
    pub message: String,
}

/// A change of [`Backups`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupCommand {
    /// Sets or removes the schedule.
    SetSchedule(Option<Arc<BackupSchedule>>),
    /// Records a backup.
    Saved(Arc<SavedBackup>),
    /// Records a failure.
    Failed(Arc<FailedBackup>),
}

impl BackupSchedule {
    /// Checks the limits. The syntax of the recipients is checked by the proposer.
    ///
    /// # Errors
    /// A description of the cause.
    pub fn validate(&self) -> Result<(), String> {
        let destination = match &self.destination {
            BackupDestination::Directory(path) if path.starts_with('/') => std::slice::from_ref(path),
            BackupDestination::Directory(path) => {
                return Err(format!("the directory {path:?} is not an absolute path"));
            }
            BackupDestination::Command(command) if command.first().is_some_and(|name| !name.is_empty()) => {
                command
            }
            BackupDestination::Command(_) => return Err("the command is empty".to_owned()),
        };
        let bytes: usize = self.recipients.iter().chain(destination).map(|text| text.len() + 1).sum();
        Err(match self.recipients.len() {
            0 => "it has no recipient".to_owned(),
            count if count > MAX_RECIPIENTS => {
                format!("it has {count} recipients; the maximum is {MAX_RECIPIENTS}")
            }
            _ if bytes > MAX_SCHEDULE_BYTES => {
                format!("it has {bytes} bytes; the maximum is {MAX_SCHEDULE_BYTES}")
            }
            _ if self.every < MIN_BACKUP_INTERVAL => "the interval is shorter than one second".to_owned(),
            _ if !(1..=MAX_KEPT_BACKUPS).contains(&self.keep) => {
                format!("the number of backups to keep must be between 1 and {MAX_KEPT_BACKUPS}")
            }
            _ => return Ok(()),
        })
    }
}

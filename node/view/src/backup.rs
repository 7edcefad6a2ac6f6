//! Backups.

use muster_proto::v1 as pb;
use schemars::JsonSchema;
use serde::Serialize;

use crate::data_backup::DataBackups;
use crate::state::BackupState;
use crate::{iso, time};

/// `backup status`, `snapshot status`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct BackupStatus {
    /// none (no backup and no schedule), manual (no schedule), pending (the schedule has no result yet), ok, failing, stale, or
    /// held (during a disaster recovery).
    pub state: BackupState,
    /// The schedule.
    pub schedule: Option<BackupSchedule>,
    /// The latest backup that was stored completely, scheduled or manual.
    pub last_good: Option<SavedBackup>,
    /// The age of `last_good` in milliseconds.
    pub age_ms: Option<u64>,
    /// The latest scheduled attempt, if it failed.
    pub last_failure: Option<FailedBackup>,
    /// When the next backup is due. Absent while failed attempts are retried.
    pub next: Option<String>,
    /// The repository and its content. The other fields describe only the backup files of `snapshot`.
    #[serde(flatten)]
    pub data: DataBackups,
    /// `next` in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub next_ms: u64,
    /// The cluster's time in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub now_ms: u64,
}

/// When and where the leader writes backups.
#[derive(Debug, Serialize, JsonSchema)]
pub struct BackupSchedule {
    /// The interval in milliseconds.
    pub every_ms: u64,
    /// The number of backups to keep.
    pub keep: u32,
    /// The directory on the leader's host.
    pub directory: Option<String>,
    /// The command that receives each backup; empty if there is a directory.
    pub command: Vec<String>,
    /// The age public keys to which backups are encrypted.
    pub recipients: Vec<String>,
}

/// A backup that was stored completely.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SavedBackup {
    /// When its state was read.
    pub time: String,
    /// The revision of that state.
    pub revision: u64,
    /// The node that made it.
    pub node: String,
    /// Its path, or a description of where it went.
    pub location: String,
    /// Its size.
    pub bytes: u64,
    /// The SHA-256 checksum of the file.
    pub sha256: String,
    /// Whether the schedule made it.
    pub scheduled: bool,
}

/// A scheduled backup that failed.
#[derive(Debug, Serialize, JsonSchema)]
pub struct FailedBackup {
    /// When it failed.
    pub time: String,
    /// The node that made the attempt.
    pub node: String,
    /// The cause.
    pub message: String,
}

/// `snapshot save`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SnapshotSaved {
    /// The backup.
    pub backup: SavedBackup,
    /// Whether the cluster has recorded it as a good backup.
    pub recorded: bool,
}

/// `snapshot inspect`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SnapshotInspected {
    /// The path of the file.
    pub file: String,
    /// Its size.
    pub bytes: u64,
    /// Its SHA-256 checksum.
    pub sha256: String,
    /// The number of public keys to which it was encrypted.
    pub recipients: usize,
    /// Whether it was decrypted and verified completely. Without a key, only its age header and its length are checked.
    pub verified: bool,
    /// Its content, if a key was given.
    pub content: Option<BackupContent>,
}

/// A summary of the state in a backup.
#[derive(Debug, Serialize, JsonSchema)]
pub struct BackupContent {
    /// The name of the cluster.
    pub cluster: String,
    /// The ID of the cluster.
    pub cluster_id: String,
    /// When the state was read.
    pub created: String,
    /// The node that made the backup.
    pub node: String,
    /// The version of Muster that made it.
    pub version: String,
    /// The revision of the state.
    pub revision: u64,
    /// The feature level of the state.
    pub feature_level: u32,
    /// The names of the voters.
    pub voters: Vec<String>,
    /// The number of nodes.
    pub nodes: usize,
    /// The number of services.
    pub services: usize,
    /// The number of secrets.
    pub secrets: usize,
    /// The number of users.
    pub users: usize,
    /// `created` in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub created_ms: u64,
}

/// `snapshot keygen`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SnapshotKey {
    /// The file that holds the private key.
    pub file: String,
    /// The public key.
    pub recipient: String,
}

impl From<pb::SavedBackup> for SavedBackup {
    fn from(wire: pb::SavedBackup) -> Self {
        let pb::SavedBackup { time_ms, revision, node, location, bytes, checksum, scheduled } = wire;
        Self { time: iso(time_ms), revision, node, location, bytes, sha256: checksum, scheduled }
    }
}

impl From<pb::BackupsView> for BackupStatus {
    fn from(wire: pb::BackupsView) -> Self {
        let schedule = |pb::BackupSchedule { recipients, every_ms, keep, directory, command }| {
            BackupSchedule { every_ms, keep, directory, command, recipients }
        };
        let failure =
            |pb::FailedBackup { time_ms, node, message }| FailedBackup { time: iso(time_ms), node, message };
        Self {
            state: wire.state.as_str().into(),
            schedule: wire.schedule.map(schedule),
            age_ms: wire.last_good.as_ref().map(|last| wire.now_ms.saturating_sub(last.time_ms)),
            last_good: wire.last_good.map(SavedBackup::from),
            last_failure: wire.last_failure.map(failure),
            next: time(wire.next_ms),
            data: wire.data.unwrap_or_default().into(),
            next_ms: wire.next_ms,
            now_ms: wire.now_ms,
        }
    }
}

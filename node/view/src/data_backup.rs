//! The backup repository, the backups of services' data, and restores.

use muster_proto::v1 as pb;
use schemars::JsonSchema;
use serde::Serialize;

use crate::outcome::Outcome;
use crate::state::{BackupCondition, DataRestoreStage};
use crate::{iso, some, time};

/// `backup status` without the admin role.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct DataBackups {
    /// The repository; null before `backup enable`.
    pub repository: Option<BackupRepository>,
    /// The services that have data or backups.
    pub services: Vec<ServiceBackup>,
    /// The latest restore of each service.
    pub restores: Vec<DataRestore>,
    /// The cluster's time in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub now_ms: u64,
}

/// The backup repository, and the latest backup of the cluster's state in it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct BackupRepository {
    /// The URL of the bucket, or the path of the directory.
    pub url: String,
    /// The S3 region.
    pub region: Option<String>,
    /// The public key of the recovery kit.
    pub recipient: String,
    /// Whether new backups are taken.
    pub enabled: bool,
    /// When it was last enabled.
    pub since: String,
    /// When the cluster's state was last saved.
    pub state_saved: Option<String>,
    /// The revision of that state.
    pub state_revision: Option<u64>,
    /// Why the latest attempt to save the state, or to delete expired backups, has failed.
    pub failure: Option<String>,
    /// `state_saved` in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub state_saved_ms: u64,
}

/// The backups of one service.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ServiceBackup {
    /// Service name.
    pub service: String,
    /// postgres, dump, volumes or archive_command; null if Muster cannot back up this data.
    pub method: Option<String>,
    /// ok (a restore test has passed), pending, untested, stale, failing, gap, disabled (`backup = false`), external (the
    /// service's own `archive_command`), uncovered (no backup), or closed (only earlier backups remain).
    pub condition: BackupCondition,
    /// The cause of the condition.
    pub reason: Option<String>,
    /// The earliest and the latest time to which it can be restored.
    pub restorable: Option<BackupPeriod>,
    /// The periods in between to which it cannot be restored.
    pub gaps: Vec<BackupPeriod>,
    /// The latest backup.
    pub last_backup: Option<DataBackup>,
    /// The latest restore test that has passed.
    pub last_test: Option<RestoreTest>,
    /// The path of its latest backups in the repository.
    pub path: Option<String>,
}

/// A period of time.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct BackupPeriod {
    /// Its beginning.
    pub from: String,
    /// Its end.
    pub until: String,
    /// `from` in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub from_ms: u64,
    /// `until` in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub until_ms: u64,
}

/// A complete backup of a service's data.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct DataBackup {
    /// pgBackRest's label, or the ID of restic's snapshot.
    pub label: String,
    /// The time of its data.
    pub time: String,
    /// The size of the restored data.
    pub bytes: u64,
    /// `time` in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub time_ms: u64,
}

/// A restore test that has passed.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct RestoreTest {
    /// The label of the backup that it restored.
    pub label: String,
    /// When it ended.
    pub time: String,
    /// Its duration in milliseconds.
    pub duration_ms: u64,
    /// The node on which it ran.
    pub node: String,
    /// `time` in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub time_ms: u64,
}

/// The restore of a service's data.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct DataRestore {
    /// The service that receives the data.
    pub service: String,
    /// preparing, stopping, restored (the previous data is kept), reverting, rolled_back, finished or failed.
    pub stage: DataRestoreStage,
    /// The current step, or the cause of the failure.
    pub progress: Option<String>,
    /// The revision of the request.
    pub revision: u64,
    /// When it was requested.
    pub since: String,
    /// The requested time; null for the latest data.
    pub to: Option<String>,
    /// The time of the restored data: that of its last commit, or else that of the backup.
    pub point: Option<String>,
    /// The node that has restored the data.
    pub node: Option<String>,
    /// Whether the service is a copy of another one.
    pub copy: bool,
    /// Whether the service has no data, and stays stopped until a restore succeeds.
    pub lacks_data: bool,
    /// The path of the backups in their repository; empty if the service has none.
    pub path: String,
    /// `point` in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub point_ms: u64,
}

/// `service restore`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ServiceRestored {
    /// The result of the request.
    #[serde(flatten)]
    pub outcome: Outcome,
    /// The state of the restore.
    pub restore: Option<DataRestore>,
    /// With `--as`: the service file of the copy, as TOML.
    pub file: Option<String>,
}

impl From<pb::DataBackupsView> for DataBackups {
    fn from(wire: pb::DataBackupsView) -> Self {
        Self {
            repository: wire.repository.map(Into::into),
            services: wire.services.into_iter().map(Into::into).collect(),
            restores: wire.restores.into_iter().map(Into::into).collect(),
            now_ms: wire.now_ms,
        }
    }
}

impl From<pb::RepositoryView> for BackupRepository {
    fn from(wire: pb::RepositoryView) -> Self {
        Self {
            url: wire.url,
            region: some(&wire.region),
            recipient: wire.recipient,
            enabled: wire.enabled,
            since: iso(wire.since_ms),
            state_saved: time(wire.state_saved_ms),
            state_revision: (wire.state_revision > 0).then_some(wire.state_revision),
            failure: some(&wire.failure),
            state_saved_ms: wire.state_saved_ms,
        }
    }
}

impl From<pb::ServiceBackupView> for ServiceBackup {
    fn from(wire: pb::ServiceBackupView) -> Self {
        let period = |pb::PeriodView { from_ms, until_ms }| BackupPeriod {
            from: iso(from_ms),
            until: iso(until_ms),
            from_ms,
            until_ms,
        };
        let backup = |pb::DataBackupView { label, time_ms, bytes }| DataBackup {
            label,
            time: iso(time_ms),
            bytes,
            time_ms,
        };
        let test = |pb::RestoreTestView { label, time_ms, duration_ms, node }| RestoreTest {
            label,
            time: iso(time_ms),
            duration_ms,
            node,
            time_ms,
        };
        Self {
            service: wire.service,
            method: some(&wire.method),
            condition: wire.condition.as_str().into(),
            reason: some(&wire.reason),
            restorable: wire.restorable.map(period),
            gaps: wire.gaps.into_iter().map(period).collect(),
            last_backup: wire.last_backup.map(backup),
            last_test: wire.last_test.map(test),
            path: some(&wire.path),
        }
    }
}

impl From<pb::DataRestoreView> for DataRestore {
    fn from(wire: pb::DataRestoreView) -> Self {
        Self {
            service: wire.service,
            stage: wire.stage.as_str().into(),
            progress: some(&wire.progress),
            revision: wire.revision,
            since: iso(wire.since_ms),
            to: wire.to_ms.map(iso),
            point: time(wire.point_ms),
            node: some(&wire.node),
            copy: wire.is_copy,
            lacks_data: wire.lacks_data,
            path: wire.path,
            point_ms: wire.point_ms,
        }
    }
}

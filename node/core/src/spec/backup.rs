//! The key `backup`, and the data of a service that can be backed up (BACKUPS.md B7).

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize};

use super::duration::Time;
use super::file::table::{SwitchOrTable, switch_or_table, table};
use super::validate::{SpecError, wrong};
use super::{Mode, PostgresSpec, ServiceSpec};

const DAY: u64 = 24 * 3600;
const DEFAULT_KEEP: Duration = Duration::from_secs(14 * DAY);
/// A shorter period is most likely a mistake, such as `6m` for six months.
const SHORTEST_KEEP: Duration = Duration::from_secs(3600);
const LONGEST_KEEP: Duration = Duration::from_secs(3650 * DAY);

/// Whether and when a service's data is backed up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupPolicy {
    /// `backup = false`.
    pub is_disabled: bool,
    /// A cron expression in UTC; `None`: every night.
    pub schedule: Option<String>,
    /// See [`Self::keep_or_default`].
    pub keep: Option<Duration>,
}

impl BackupPolicy {
    /// The period within which the service can be restored.
    #[must_use]
    pub fn keep_or_default(&self) -> Duration {
        self.keep.unwrap_or(DEFAULT_KEEP)
    }

    pub(super) fn read(entry: Option<BackupEntry>) -> Self {
        match entry.unwrap_or(BackupEntry::Enabled(true)) {
            BackupEntry::Enabled(is_enabled) => Self { is_disabled: !is_enabled, ..Self::default() },
            BackupEntry::Settings(BackupSettingsEntry { schedule, keep }) => {
                Self { is_disabled: false, schedule, keep: keep.map(|time| time.0) }
            }
        }
    }

    pub(super) fn print(&self) -> Option<BackupEntry> {
        let settings = BackupSettingsEntry { schedule: self.schedule.clone(), keep: self.keep.map(Time) };
        let entry =
            if self.is_disabled { BackupEntry::Enabled(false) } else { BackupEntry::Settings(settings) };
        (*self != Self::default()).then_some(entry)
    }
}

table!(
    /// The schedule and the retention of a service's backups.
    BackupSettingsEntry, "backup" {
        /// A cron expression in UTC. Default: every night between 02:00 and 03:00.
        schedule: Option<String>,
        /// The period within which the service can be restored, from `1h` to `3650d`. Default: `14d`.
        keep: Option<Time>,
    }
);

/// The value of `backup`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum BackupEntry {
    Enabled(bool),
    Settings(BackupSettingsEntry),
}

impl<'de> Deserialize<'de> for BackupEntry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(match switch_or_table(deserializer, "false, or a table with schedule and keep")? {
            SwitchOrTable::Switch(is_enabled) => Self::Enabled(is_enabled),
            SwitchOrTable::Table(settings) => Self::Settings(settings),
        })
    }
}

/// How Muster backs up a kind of data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// pgBackRest, with the WAL.
    Postgres,
    /// restic, from the role command `dump`.
    Dump,
    /// restic, from snapshots.
    Volumes,
}

impl Method {
    /// The stable name in output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::Dump => "dump",
            Self::Volumes => "volumes",
        }
    }
}

impl ServiceSpec {
    /// The settings of its `postgres` task.
    #[must_use]
    pub fn postgres(&self) -> Option<&PostgresSpec> {
        self.replicated_task()?.driver.as_postgres()
    }

    /// How its data can be backed up and restored, whatever `backup` says.
    #[must_use]
    pub fn backup_method(&self) -> Option<Method> {
        let Some(task) = self.replicated_task() else {
            return (!self.volumes.is_empty()).then_some(Method::Volumes);
        };
        match &task.role {
            Some(role) => (!role.dump.is_empty()).then_some(Method::Dump),
            None => (!self.has_own_archive()).then_some(Method::Postgres),
        }
    }

    /// Whether it declares an `archive_command`.
    #[must_use]
    pub fn has_own_archive(&self) -> bool {
        self.postgres().is_some_and(|postgres| postgres.archive.is_some())
    }

    /// Whether it declares data that would be lost with the cluster's hosts and disks.
    #[must_use]
    pub fn has_data(&self) -> bool {
        self.mode.is_promotable() || !self.volumes.is_empty() || self.has_data_on_hosts()
    }

    /// Whether it declares data for which there is no [`Method`].
    pub(crate) fn has_data_on_hosts(&self) -> bool {
        let has_shared_disk = self.tasks.iter().flat_map(|task| &task.mounts).any(super::Mount::is_shared);
        self.mode != Mode::Job && (self.pinned || has_shared_disk || self.local_data().next().is_some())
    }
}

pub(super) fn check(spec: &ServiceSpec) -> Result<(), SpecError> {
    let BackupPolicy { is_disabled, schedule, keep } = &spec.backup;
    if (schedule.is_some() || keep.is_some()) && (*is_disabled || spec.backup_method().is_none()) {
        return Err(wrong(
            "backup",
            "has no effect, because Muster does not back up this service",
            "remove it; it applies to volumes, to roles with dump and load, and to postgres without archive_command",
        ));
    }
    if keep.is_some_and(|keep| !(SHORTEST_KEEP..=LONGEST_KEEP).contains(&keep)) {
        return Err(wrong("backup.keep", "is out of range", "use 1h to 3650d"));
    }
    schedule.iter().try_for_each(|cron| super::job::check_schedule_text("backup.schedule", cron))
}

//! The messages between the cluster and the program of a generated job.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Access, TakenBackup, WalEnd};
use crate::spec::{PostgresSpec, RoleSpec};
use crate::time::Timestamp;

/// The work of one attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobOrder {
    /// The service that it works for.
    pub service: String,
    /// The lineage to write or to read.
    pub access: Access,
    /// That service's data on this host.
    pub data: DataSource,
    pub work: Work,
}

/// The data of a service. Its paths have the node's name filled in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DataSource {
    /// The job runs as the database's user.
    Postgres(Box<PostgresSpec>),
    /// The job has the user, the variables and the secrets of the replicated task.
    Role {
        role: Box<RoleSpec>,
        /// The variables that hold secrets.
        secret_variables: Vec<String>,
    },
    /// The job runs as root. In a backup, the snapshots are mounted under the volumes' names
    /// in [`super::SNAPSHOT_DIRECTORY`].
    Volumes(crate::volume::staging::VolumeData),
}

/// A named restore point in the WAL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    pub name: String,
    /// The segment that holds it. Its name begins with the timeline.
    pub segment: String,
}

/// The kinds of work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Work {
    /// Beside the primary: take a backup, and then expire old ones.
    Backup {
        /// Every time within this period stays restorable.
        keep: Duration,
        /// The label of the last tested backup, which never expires (B11).
        tested: Option<String>,
        /// Whether the schedule or an operator has asked for it. Otherwise an incremental backup is enough (B9).
        is_regular: bool,
        /// Whether the latest restore test has failed, so that this backup must not depend on earlier objects (B19).
        #[serde(default)]
        is_independent: bool,
    },
    /// Restore this backup from the repository alone, verify the result, and delete it (B12).
    Test(TakenBackup),
    /// Restore beside the service's data, which stays unchanged (B14).
    Restore {
        /// [`super::DataRestore::data`], which determines the directory.
        data: String,
        /// `None`: the end of the archive, or the latest backup.
        to: Option<Timestamp>,
        /// Whether the restore may end at a gap before that, or take an earlier backup than a damaged one.
        accept_loss: bool,
        /// Whether the result is a copy, which must not act in place of the original.
        is_copy: bool,
        /// The PostgreSQL primary that writes this lineage, if it runs on this host. Its current segment is archived first.
        primary: Option<Box<PostgresSpec>>,
        /// The point up to which the archive should be complete.
        wal_end: Option<WalEnd>,
    },
}

/// The state of an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobReport {
    /// Its current step.
    Progress(String),
    /// Its result.
    Ended(JobOutcome),
}

/// The result of an attempt. Its texts contain no secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobOutcome {
    /// The backup is stored.
    BackedUp {
        backup: TakenBackup,
        /// The earliest time that can be restored after the expiry.
        oldest: Timestamp,
        /// A fault that another backup would not repair: damaged data, or a failed expiry.
        #[serde(rename = "expiry_failure")]
        problem: Option<String>,
    },
    /// The backup with this label was restored and verified.
    Tested { label: String, duration_ms: u64 },
    /// A test could not be attempted on this host, for example because of too little space.
    Untested(String),
    /// The data is durable. `point` is the time of its last commit, or else that of the backup.
    Restored { point: Timestamp },
    /// The cause and the remedy.
    Failed(String),
}

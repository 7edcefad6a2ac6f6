//! The backup repository: the data that it holds, and restores from it. The rules are in `docs/internals/BACKUPS.md`.
//!
//! ```text
//!   State ──JobOrder──▶ generated job ──▶ pgBackRest, restic ──▶ store
//!     ▲◀───JobReport────────┘                   ▲
//!     └◀───ArchiveReport─── PostgreSQL primary ─┘
//! ```

mod access;
mod archive;
mod assessment;
mod copy;
mod grant;
mod jobs;
mod messages;
mod obstacle;
mod problems;
mod restore;
mod undone_releases;
mod upkeep;

use std::sync::Arc;

use imbl::OrdMap;

pub use self::access::{Access, Keys, Location, Redacted, Store};
pub use self::archive::{ArchiveGap, ArchiveReport, Gap, WalEnd};
pub use self::assessment::{Assessment, Condition};
pub use self::copy::WORKER_LIMIT;
pub use self::grant::Grant;
pub use self::jobs::{JOB_COMMAND, JobKind, SNAPSHOT_DIRECTORY};
pub use self::messages::{DataSource, JobOrder, JobOutcome, JobReport, Marker, Work};
pub use self::restore::{DataRestore, DirectoryOrder, RestoreRequest, RestoreSource, RestoreStage};
pub use self::upkeep::STATE_INTERVAL;
use crate::id::{Generation, NodeId, NodeName, Revision, ServiceName};
use crate::spec::ServiceSpec;
use crate::time::Timestamp;

/// The most lineages. Further data is not backed up until others have expired, and is reported.
pub const MAX_LINEAGES: usize = 4096;

/// The data backups of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DataBackups {
    /// The repository. It remains after `backup disable`, so that its backups can still be restored.
    pub repository: Option<Arc<Repository>>,
    /// The lineages in the repository, by service and [`Lineage::created`].
    pub lineages: OrdMap<(ServiceName, Revision), Arc<Lineage>>,
    /// The latest restore of each service.
    pub restores: OrdMap<ServiceName, Arc<DataRestore>>,
    /// The latest gap in the WAL archive of each database, also of those with their own `archive_command` (A3).
    pub gaps: OrdMap<ServiceName, ArchiveGap>,
    /// The generated jobs, each with the service that it works for (B8).
    pub jobs: OrdMap<ServiceName, (ServiceName, JobKind)>,
}

/// The settings of the repository, and the backups of the cluster's state in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repository {
    pub location: Location,
    /// The public age key of the recovery kit.
    pub recipient: String,
    /// Whether new backups are taken.
    pub is_enabled: bool,
    /// When it was last enabled.
    pub since: Timestamp,
    /// The revision and the time of the latest state in the repository (B5).
    pub state_saved: Option<(Revision, Timestamp)>,
    /// Why the latest attempt to save the state or to delete an expired lineage has failed.
    pub failure: Option<String>,
}

/// One history of a service's data, with its own path and password (B3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lineage {
    /// `CLUSTER/SERVICE/LINEAGE`, below the repository's location.
    pub path: String,
    /// The service's latest spec with this data.
    pub spec: Arc<ServiceSpec>,
    /// Identifies the data: the ID of its replica set, or of its volumes.
    pub data: String,
    /// The revision that began it.
    pub created: Revision,
    /// When it began.
    pub since: Timestamp,
    /// When it ended. Nothing is added afterwards.
    pub closed: Option<Timestamp>,
    /// The revision that recorded its first backup. A saved state from then on can find it (B5).
    pub first_backup: Option<Revision>,
    /// The earliest and the latest time to which it can be restored; `None` before the first backup.
    pub window: Option<(Timestamp, Timestamp)>,
    /// The periods within the window to which it cannot be restored, oldest first.
    pub gaps: Vec<(Timestamp, Timestamp)>,
    /// PostgreSQL: the point that a restore of the latest data must reach (B14).
    pub wal_end: Option<WalEnd>,
    /// The latest backup.
    pub backup: Option<TakenBackup>,
    /// The latest restore test that has passed (B12).
    pub test: Option<PassedTest>,
    /// Why the latest backup has failed.
    pub backup_failure: Option<String>,
    /// Why the latest restore test has failed.
    pub test_failure: Option<String>,
    /// Why the latest restore test could not be attempted, such as too little space.
    pub test_obstacle: Option<String>,
}

/// A complete backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct TakenBackup {
    /// pgBackRest's label, or the ID of restic's snapshot.
    pub label: String,
    /// The earliest time to which it can be restored.
    pub time: Timestamp,
    /// The size of the restored data.
    pub bytes: u64,
    /// PostgreSQL: the restore point that was written and archived after it.
    pub marker: Option<Marker>,
}

/// A restore test that has passed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PassedTest {
    /// The [`TakenBackup::label`] that it restored. Expiry keeps that backup (B11).
    pub label: String,
    /// When it ended.
    pub time: Timestamp,
    pub duration_ms: u64,
    pub node: NodeName,
}

/// A change of [`DataBackups`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RepositoryCommand {
    /// Enables backups. The secret `SecretName::repository` must have been written.
    Enable { location: Location, recipient: String },
    /// Ends all backups, and deletes nothing.
    Disable,
    /// The leader has saved the state of this revision.
    StateSaved(Revision),
    /// The leader could not save the state, or delete a lineage.
    Failed(String),
    /// The leader has deleted an expired lineage from the store.
    Deleted { service: ServiceName, created: Revision },
    /// The leader has noticed that a run is due.
    Advance,
    /// An agent forwards the report of a generated job.
    Report { node: NodeId, job: ServiceName, generation: Generation, report: JobReport },
    /// An operator has taken a base backup after a gap in an archive that Muster cannot list (A3).
    DismissGap(ServiceName),
    /// A request of `service restore`.
    Restore { service: ServiceName, request: RestoreRequest },
}

impl Repository {
    /// Whether these settings name this repository, so that its lineages and their passwords stay valid.
    #[must_use]
    pub fn is_same(&self, location: &Location, recipient: &str) -> bool {
        self.location.store() == location.store() && self.recipient == recipient
    }
}

impl Lineage {
    /// The latest test that has passed, unless a gap has ended since.
    fn current_test(&self) -> Option<&PassedTest> {
        let test = self.test.as_ref()?;
        let has_later_gap = self.gaps.last().is_some_and(|(_, end)| *end > test.time);
        if has_later_gap { None } else { Some(test) }
    }

    /// B5: whether the state of this revision knows that it has a backup.
    fn is_in_state(&self, saved: Revision) -> bool {
        self.first_backup.is_some_and(|first| first <= saved)
    }
}

impl TakenBackup {
    pub(crate) fn text_bytes(&self) -> usize {
        self.label.len() + self.marker.as_ref().map_or(0, |marker| marker.name.len() + marker.segment.len())
    }
}

impl DataBackups {
    /// The repository, if new backups are taken.
    #[must_use]
    pub fn enabled(&self) -> Option<&Repository> {
        self.repository.as_deref().filter(|repository| repository.is_enabled)
    }

    /// The lineages of a service, oldest first.
    pub fn lineages_of(&self, service: &ServiceName) -> impl DoubleEndedIterator<Item = &Arc<Lineage>> {
        let all = (service.clone(), Revision(0))..=(service.clone(), Revision(u64::MAX));
        self.lineages.range(all).map(|(_, lineage)| lineage)
    }

    /// The lineage to which a service's backups are added.
    #[must_use]
    pub fn open_lineage(&self, service: &ServiceName) -> Option<&Lineage> {
        self.lineages_of(service).next_back().map(Arc::as_ref).filter(|lineage| lineage.closed.is_none())
    }

    pub(crate) fn open_lineage_mut(&mut self, service: &ServiceName) -> Option<&mut Lineage> {
        let created = self.open_lineage(service)?.created;
        self.lineages.get_mut(&(service.clone(), created)).map(Arc::make_mut)
    }
}

//! The state of a WAL archive, as the primary reports it (A2, A3, B13).

use serde::{Deserialize, Serialize};

use crate::id::ServiceName;
use crate::state::State;
use crate::time::Timestamp;

/// The length of the timeline in the name of a WAL segment.
const TIMELINE_DIGITS: usize = 8;

/// The part of a primary's report that concerns its WAL archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ArchiveReport {
    /// The path of the lineage to which it archives, once the stanza exists; `None` with the service's own `archive_command`.
    pub lineage: Option<String>,
    /// Every commit up to this time is archived, apart from `gap`. It is `None` until this primary has searched for gaps.
    pub until: Option<Timestamp>,
    /// The segment with the last of those commits, if it archives to a lineage.
    pub until_segment: Option<String>,
    /// The latest gap that it knows.
    pub gap: Option<Gap>,
    /// The first segment of the latest usable base backup, if it can list the backups.
    pub backup_start: Option<String>,
    /// Whether so many segments follow that backup that another one is due, or the repository has none.
    pub needs_backup: bool,
}

/// The known end of a lineage's WAL. A listing shows neither that its last segments are missing, nor how long no commit has followed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalEnd {
    /// The last segment that was archived.
    pub segment: String,
    /// No commit up to this time is in a later segment.
    pub until: Timestamp,
    /// The last segment of a gap that was reported since.
    pub missing: Option<String>,
}

/// WAL that is missing from an archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The name of the last missing segment.
    pub segment: String,
    /// A time up to which the archive is known to be complete.
    pub intact_until: Option<Timestamp>,
}

/// A gap in the replicated state. It outlives the primary that has reported it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveGap {
    /// Identifies the archive: the path of the lineage, or else the ID of the replica set.
    pub archive: String,
    pub gap: Gap,
    /// When it was recorded.
    pub noticed: Timestamp,
    /// Whether a later base backup exists, or an operator has dismissed it.
    pub is_closed: bool,
}

impl Gap {
    /// Whether a segment begins after the gap.
    #[must_use]
    pub fn precedes(&self, segment: &str) -> bool {
        self.segment.get(TIMELINE_DIGITS..) < segment.get(TIMELINE_DIGITS..)
    }
}

impl State {
    /// [`ArchiveGap::archive`] for the archive that a database fills now.
    pub(crate) fn archive_id(&self, service: &ServiceName) -> Option<&String> {
        let set = self.replica_sets.get(service)?;
        if self.services.get(service)?.spec.has_own_archive() {
            return Some(&set.id);
        }
        self.data_backups.open_lineage(service).map(|lineage| &lineage.path)
    }

    /// The primary's report about that archive.
    pub(crate) fn archive_report(&self, service: &ServiceName) -> Option<&ArchiveReport> {
        let set = self.replica_sets.get(service)?;
        let report = set.primary_report()?.archive.as_ref()?;

        // After a change of the lineage, the report may still describe the previous one.
        let reported_archive = report.lineage.as_ref().unwrap_or(&set.id);
        (reported_archive == self.archive_id(service)?).then_some(report)
    }

    /// The gap in that archive, unless a base backup follows it.
    #[must_use]
    pub fn open_gap(&self, service: &ServiceName) -> Option<&ArchiveGap> {
        let gap = self.data_backups.gaps.get(service)?;
        (!gap.is_closed && gap.archive == *self.archive_id(service)?).then_some(gap)
    }
}

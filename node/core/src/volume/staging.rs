//! The directories into which jobs restore the backups of volumes, before the files are imported (V15).

use serde::{Deserialize, Serialize};

use crate::id::{NodeId, ServiceName};
use crate::repository::JobKind;
use crate::spec::ServiceSpec;
use crate::state::State;

/// Stands for the ID of the data in the directory of a restore test.
pub const TEST: &str = "test";
/// Holds the staged files and the local copies of a host whose pool is an LVM volume group.
const WITHOUT_DIRECTORY_POOL: &str = "/var/lib/muster-volumes";

/// The volumes of a service, for a job that backs them up or restores them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeData {
    /// The location of the pool of the job's host.
    pub pool: String,
    /// The name of each volume, and its size in bytes.
    pub volumes: Vec<(String, u64)>,
    /// V18: whether the service writes to the files that a backup reads, because its volumes have no snapshots.
    #[serde(default)]
    pub is_live: bool,
    /// V18: whether a restore on the job's host creates directories, to which the sizes do not apply.
    #[serde(default)]
    pub restores_directories: bool,
}

/// The directory in which a host stores the files of volumes that are not on a block device.
pub(super) fn parent(pool: &str) -> &str {
    if pool.starts_with('/') { pool.trim_end_matches('/') } else { WITHOUT_DIRECTORY_POOL }
}

/// The directory with all staged files of a host.
#[must_use]
pub fn root(pool: &str) -> String {
    format!("{}/muster-restores", parent(pool))
}

/// The entry of [`root`] for one restore. It has a directory for each volume.
#[must_use]
pub fn entry(service: &str, data: &str) -> String {
    format!("{service}+{data}")
}

impl State {
    /// Describes the volumes of a service to a job on `node`.
    #[must_use]
    pub fn volume_data(&self, spec: &ServiceSpec, node: NodeId) -> VolumeData {
        let volumes = self.set_for_restore(spec).volumes.into_iter();
        VolumeData {
            pool: self.volumes.pools.get(&node).map(|pool| pool.location.clone()).unwrap_or_default(),
            volumes: volumes.map(|volume| (volume.name.to_string(), volume.wanted_bytes)).collect(),
            is_live: self.local_volume_host(&spec.name).is_some(),
            restores_directories: self.lacks_drbd(node),
        }
    }

    /// Whether a job or an import may still use an entry of [`root`]. The state must have been read after the entry was seen.
    #[must_use]
    pub fn needs_staged_files(&self, name: &str) -> bool {
        // Muster has not created an entry with another form of name, and so does not delete it.
        let Some((service, data)) = name.split_once('+') else { return true };
        let Ok(service) = ServiceName::new(service) else { return true };

        if data == TEST && self.has_placed_restore_test(&service) {
            return true;
        }

        let restore = self.data_backups.restores.get(&service);
        if restore.is_some_and(|restore| restore.data == data && restore.stage.is_running()) {
            return true;
        }

        self.volumes.imports.values().any(|import| import.source.split('/').any(|part| part == name))
    }

    fn has_placed_restore_test(&self, service: &ServiceName) -> bool {
        let jobs = self.data_backups.jobs.iter();
        let mut tests = jobs.filter(|(_, (owner, kind))| owner == service && *kind == JobKind::Test);
        tests.any(|(job, _)| self.slots_of(job).any(|(_, slot)| !slot.placements.is_empty()))
    }
}

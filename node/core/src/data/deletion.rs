//! The files and engine volumes that a host deletes for a removed service (DATA.md D4).

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::{DataRecord, Deletion, Home};
use crate::id::{NodeId, ServiceName, SlotId};
use crate::spec::local_data::{LocalData, LocalKind, container_name, image_volume_name};
use crate::state::State;

/// The number of components of `/var/lib`, with the root.
const STATE_ROOT_DEPTH: usize = 3;

/// The data that one host deletes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletionOrder {
    pub database: Option<DeletedDatabase>,
    /// The names of volumes of the container engines.
    pub engine_volumes: BTreeSet<String>,
    /// The paths of state directories.
    pub directories: BTreeSet<String>,
}

/// A database, which a host deletes only if its record there names this set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedDatabase {
    /// The ID of its replica set.
    pub set: String,
    pub directory: String,
    /// The directories for its WAL and its tablespaces.
    pub wal: Option<String>,
    pub tablespaces: Vec<String>,
}

impl DataRecord {
    fn deleted_database(&self) -> Option<DeletedDatabase> {
        let unused = self.unused.as_ref()?;
        let directories =
            unused.spec.postgres().map(|postgres| postgres.directories.clone()).unwrap_or_default();
        Some(DeletedDatabase {
            set: unused.set.as_ref()?.id.clone(),
            directory: unused.spec.data_directory()?.to_owned(),
            wal: directories.wal,
            tablespaces: directories.tablespaces,
        })
    }
}

impl State {
    /// The part of a deletion that concerns one node.
    #[must_use]
    pub fn deletion_order(&self, service: &ServiceName, deletion: &Deletion, node: NodeId) -> DeletionOrder {
        let record = &deletion.record;
        let mut order = DeletionOrder { database: record.deleted_database(), ..DeletionOrder::default() };
        let Some(spec) = record.unused.as_ref().map(|unused| &unused.spec) else { return order };

        let is_home = record.homes.values().any(|home| *home == Home::Node(node));
        for data in record.all_local_data(spec).into_iter().filter(|data| !spec.is_portable(data.name)) {
            match data.kind {
                LocalKind::ImageVolume => {
                    for index in record.homes.keys() {
                        let slot = SlotId { service: service.clone(), index: *index };
                        let container = container_name(&slot, data.task);
                        let task = format!("{slot}/{}", data.task);
                        order.engine_volumes.insert(image_volume_name(&container, &task, data.name));
                    }
                }
                // On another host, such a name may belong to something that Muster does not run.
                LocalKind::EngineVolume | LocalKind::StateDirectory
                    if !is_home || self.is_used_by_any(&data) => {}
                LocalKind::EngineVolume => {
                    order.engine_volumes.insert(data.name.to_owned());
                }
                LocalKind::StateDirectory => {
                    order.directories.insert(data.path().display().to_string());
                }
                LocalKind::HostPath => {}
            }
        }
        order
    }

    /// Whether a pool, or a service that exists or whose data is kept, uses an engine's volume, or any part of a state directory.
    fn is_used_by_any(&self, data: &LocalData<'_>) -> bool {
        let mut used: Vec<PathBuf> =
            self.volumes.pools.values().map(|pool| PathBuf::from(&pool.location)).collect();
        for name in self.services.keys().chain(self.removed_services()) {
            let Some(spec) = self.last_spec(name) else { continue };
            used.extend(spec.host_sources().into_iter().map(PathBuf::from));
            let record = self.data.services.get(name).cloned().unwrap_or_default();
            let all = record.all_local_data(spec);
            used.extend(
                all.iter().filter(|other| other.kind == LocalKind::StateDirectory).map(LocalData::path),
            );
        }

        // A service that only sees a parent, such as a monitor with the host's root, does not keep the data.
        let own = if data.kind == LocalKind::StateDirectory { data.path() } else { PathBuf::from(data.name) };
        let is_in_state_directory =
            |other: &PathBuf| own.starts_with(other) && other.components().count() > STATE_ROOT_DEPTH;
        used.iter().any(|other| other.starts_with(&own) || is_in_state_directory(other))
    }

    /// The directories and devices of a service that an operator has provided. Muster never deletes them.
    #[must_use]
    pub fn provided_paths(&self, service: &ServiceName) -> BTreeSet<String> {
        let all = self.last_spec(service).map(|spec| self.local_data(spec)).unwrap_or_default();
        all.iter().filter(|data| data.kind == LocalKind::HostPath).map(|data| data.name.to_owned()).collect()
    }
}

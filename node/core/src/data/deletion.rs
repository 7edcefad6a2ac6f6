//! The files and engine volumes that a host deletes for a removed service (DATA.md D4).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{DataRecord, Deletion, Home};
use crate::id::{NodeId, ServiceName, SlotId};
use crate::spec::local_data::{LocalData, LocalKind, container_name, image_volume_name};
use crate::state::State;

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

    /// Whether a service that exists, or whose data is kept, has this local data or a part of it.
    fn is_used_by_any(&self, data: &LocalData<'_>) -> bool {
        for name in self.services.keys().chain(self.removed_services()) {
            let Some(spec) = self.last_spec(name) else { continue };
            let record = self.data.services.get(name).cloned().unwrap_or_default();
            if record.all_local_data(spec).iter().any(|other| other.overlaps(data)) {
                return true;
            }
        }
        false
    }

    /// The directories and devices of a service that an operator has provided. Muster never deletes them.
    #[must_use]
    pub fn provided_paths(&self, service: &ServiceName) -> BTreeSet<String> {
        let all = self.last_spec(service).map(|spec| self.local_data(spec)).unwrap_or_default();
        all.iter().filter(|data| data.kind == LocalKind::HostPath).map(|data| data.name.to_owned()).collect()
    }
}

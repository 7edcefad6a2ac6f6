//! The cluster's memory of the services' data. The rules are in `docs/internals/DATA.md`.
//!
//! A [`DataRecord`] outlives its service, until an operator deletes the data. The record of volumes is their
//! [`VolumeSet`](crate::volume::VolumeSet), which does so too.

mod binding;
mod catalog;
mod deletion;
mod replacement;
mod storage;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

pub use self::catalog::{KeptData, KnownService};
pub use self::deletion::{DeletedDatabase, DeletionOrder};
pub use self::replacement::Replacement;
use crate::id::{NodeId, Revision, ServiceName};
use crate::promotion::ReplicaSet;
use crate::spec::ServiceSpec;

/// The label whose value is the name of a service's Compose project.
pub const PROJECT_LABEL: &str = "compose_project";
/// The label of a managed database whose value is the name of its container.
pub const CONTAINER_LABEL: &str = "compose_container";
/// The label of a managed database whose value identifies the volume of its container.
pub const SOURCE_LABEL: &str = "compose_volume";

/// The maximum number of removed services whose data is kept.
pub const MAX_UNUSED: usize = 5000;
/// The maximum number of paths that are recorded for one image or unit. One is enough to bind a service.
pub const MAX_DECLARED_PATHS: usize = 32;

/// The records of all services that have data on their hosts, or have left a database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DataRecords {
    /// The records by service.
    pub services: OrdMap<ServiceName, Arc<DataRecord>>,
    /// The data that hosts have yet to delete, by its service and the revision of the request.
    pub deletions: OrdMap<(ServiceName, Revision), Deletion>,
}

/// The data of one service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DataRecord {
    /// The node with the local data of each instance, by its index.
    pub homes: OrdMap<u64, Home>,
    /// The paths that an image declares with `VOLUME`, or a unit with `StateDirectory=`, by the name of the image or the unit.
    pub declared_paths: BTreeMap<String, BTreeSet<String>>,
    /// Set while no service uses the data.
    pub unused: Option<Unused>,
}

/// The place of an instance's local data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Home {
    Node(NodeId),
    /// Its host has left the cluster.
    Gone,
}

impl Home {
    /// The node, unless its host has left.
    #[must_use]
    pub fn node(self) -> Option<NodeId> {
        match self {
            Self::Node(node) => Some(node),
            Self::Gone => None,
        }
    }
}

/// The data of a service that was removed, or is no longer a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unused {
    /// The last spec that used it.
    pub spec: Arc<ServiceSpec>,
    /// The members and the history of a database.
    pub set: Option<Arc<ReplicaSet>>,
}

/// A request to delete the data of a removed service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    /// The record as it was.
    pub record: Arc<DataRecord>,
    /// The nodes that have not reported the deletion yet.
    pub nodes: OrdSet<NodeId>,
}

/// The commands about the records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataCommand {
    /// An agent reports the paths that an image or a unit declares, before it reports that it has the image or the unit.
    NoteDeclaredPaths { node: NodeId, source: String, paths: BTreeSet<String> },
    /// An operator deletes all data of a removed service.
    Delete(ServiceName),
    /// An agent has deleted its part of the data.
    Deleted { node: NodeId, service: ServiceName, request: Revision },
}

impl DataRecords {
    /// The data that a service has left.
    #[must_use]
    pub fn unused(&self, service: &ServiceName) -> Option<&Unused> {
        self.services.get(service)?.unused.as_ref()
    }

    /// The pending deletions of the data that services of this name have had.
    pub fn deletions_of(&self, service: &ServiceName) -> impl Iterator<Item = &Deletion> {
        let all = (service.clone(), Revision(0))..=(service.clone(), Revision(u64::MAX));
        self.deletions.range(all).map(|(_, deletion)| deletion)
    }

    /// Whether a node has yet to delete data of this name. It would delete that of a new instance too.
    #[must_use]
    pub fn is_deleting(&self, service: &ServiceName, node: NodeId) -> bool {
        !self.deletions.is_empty() && self.deletions_of(service).any(|it| it.nodes.contains(&node))
    }
}

impl Unused {
    /// Whether a new service with this spec continues the database. A new `adopt` is a request for other data.
    #[must_use]
    pub fn is_continued_by(&self, spec: &ServiceSpec) -> bool {
        self.set.is_some()
            && spec.mode.is_promotable()
            && spec.data_directory() == self.spec.data_directory()
            && spec.postgres().is_some() == self.spec.postgres().is_some()
            && !self.is_replaced_by_adoption(spec)
    }

    fn is_replaced_by_adoption(&self, spec: &ServiceSpec) -> bool {
        spec.adopted_node().is_some() && spec.adopted_node() != self.spec.adopted_node()
    }
}

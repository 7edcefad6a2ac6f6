//! Lists the data that the cluster remembers, for clients that look up names and for operators.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::DataRecord;
use crate::id::{NodeId, ServiceName, VolumeName};
use crate::spec::ServiceSpec;
use crate::state::State;

/// A service that exists, or whose data is kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownService {
    /// Its current spec, or its last one.
    pub spec: Arc<ServiceSpec>,
    pub is_removed: bool,
    /// All its volumes, also those that the spec has dropped, each with its source if one is recorded.
    pub volumes: BTreeMap<VolumeName, Option<String>>,
}

/// The data that a removed service has left on the hosts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptData {
    /// Its directories and volumes, as messages name them.
    pub parts: Vec<String>,
    /// The nodes that have it.
    pub nodes: BTreeSet<NodeId>,
}

impl State {
    /// A service that exists, or whose data is kept.
    #[must_use]
    pub fn known_service(&self, name: &ServiceName) -> Option<KnownService> {
        let spec = self.last_spec(name)?;
        let volumes = self.volumes.sets.get(name).into_iter().flat_map(|set| &set.volumes);
        Some(KnownService {
            spec: Arc::clone(spec),
            is_removed: !self.services.contains_key(name),
            volumes: volumes.map(|volume| (volume.name.clone(), volume.source.clone())).collect(),
        })
    }

    /// The names of the removed services whose data is kept.
    pub fn removed_services(&self) -> impl Iterator<Item = &ServiceName> {
        let records = self.data.services.iter();
        records.filter(|(name, it)| it.unused.is_some() && !self.services.contains_key(*name)).map(|it| it.0)
    }

    /// The spec of a service, or the last one of a removed service whose data is kept.
    pub(crate) fn last_spec(&self, name: &ServiceName) -> Option<&Arc<ServiceSpec>> {
        match self.services.get(name) {
            Some(service) => Some(&service.spec),
            None => self.data.unused(name).map(|unused| &unused.spec),
        }
    }

    /// The data of a service apart from its volumes, if it has any.
    #[must_use]
    pub fn kept_data(&self, name: &ServiceName) -> Option<KeptData> {
        let spec = self.last_spec(name)?;
        let set = self.replica_sets.get(name).or(self.data.unused(name).and_then(|it| it.set.as_ref()));
        if let Some((set, directory)) = set.filter(|set| set.is_initialized()).zip(spec.data_directory()) {
            let nodes = set.members.values().filter_map(|member| member.node).collect();
            return Some(KeptData { parts: vec![format!("the database in {directory}")], nodes });
        }

        let parts: BTreeSet<String> = self.local_data(spec).iter().map(ToString::to_string).collect();
        let nodes = self.nodes_with_local_data(name);
        (!parts.is_empty() && !nodes.is_empty()).then(|| KeptData { parts: Vec::from_iter(parts), nodes })
    }

    /// The nodes on which the instances of a bound or pinned service have started.
    pub(crate) fn nodes_with_local_data(&self, name: &ServiceName) -> BTreeSet<NodeId> {
        let record: Option<&DataRecord> = self.data.services.get(name).map(Arc::as_ref);
        let bound = record.into_iter().flat_map(|record| record.homes.values()).filter_map(|it| it.node());
        let pinned = self.pinning(name).into_iter().flat_map(|pinning| pinning.nodes.values()).flatten();
        bound.chain(pinned.copied()).collect()
    }
}

//! Keeps the records of the services' data in line with placements, specs and nodes (DATA.md).

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Applied, Effect};
use crate::command::Role;
use crate::data::{DataCommand, DataRecord, Deletion, Home, MAX_DECLARED_PATHS, MAX_UNUSED, Unused};
use crate::event::{Event, EventKind};
use crate::id::{NodeId, Revision, ServiceName, SlotId};
use crate::problem::MAX_MESSAGE_BYTES;
use crate::promotion::ReplicaSet;
use crate::refusal::Refusal;
use crate::spec::{ServiceSpec, TaskSpec};
use crate::state::rules::Rules;
use crate::state::service::Service;
use crate::state::{State, labels};

/// The images and units of all versions that a service retains.
fn declaring_sources(service: &Service) -> impl Iterator<Item = &str> {
    let specs = std::iter::once(&service.spec).chain(service.former.iter().map(|former| &former.spec));
    specs.flat_map(|spec| &spec.tasks).filter_map(TaskSpec::declaring_source)
}

impl State {
    pub(super) fn change_data(&mut self, command: &DataCommand, events: &mut Vec<Event>) -> Applied {
        match command {
            DataCommand::NoteDeclaredPaths { node, source, paths } => {
                self.note_declared_paths(*node, source, paths, events)
            }
            DataCommand::Delete(service) => self.delete_data(service, events),
            DataCommand::Deleted { node, service, request } => {
                Ok(self.end_deletion(&(service.clone(), *request), *node))
            }
        }
    }

    /// Changes the record of a service. It is stored only while it has any content.
    fn edit_data_record(&mut self, name: &ServiceName, edit: impl FnOnce(&mut DataRecord)) {
        if !self.has_rules(Rules::V0_7) {
            return;
        }
        let stored = self.data.services.get(name);
        let mut record = stored.map(|record| DataRecord::clone(record)).unwrap_or_default();
        edit(&mut record);
        if record == DataRecord::default() {
            self.data.services.remove(name);
        } else if stored.is_none_or(|stored| **stored != record) {
            self.data.services.insert(name.clone(), Arc::new(record));
        }
    }

    /// The services whose records lack some of the paths that a node has found in an image or a unit. A node that cannot run a
    /// service does not bind it.
    #[must_use]
    pub fn lacking_declared_paths(
        &self,
        node: NodeId,
        source: &str,
        paths: &BTreeSet<String>,
    ) -> Vec<ServiceName> {
        let Some(node) = self.nodes.get(&node) else { return Vec::new() };
        let node_labels = node.all_labels();
        let mut names = Vec::new();
        for (name, service) in &self.services {
            let known = self.data.services.get(name).and_then(|record| record.declared_paths.get(source));
            let is_complete = known.is_some_and(|it| it.len() >= MAX_DECLARED_PATHS || it.is_superset(paths));
            if !is_complete
                && service.spec.release_of().is_none()
                && declaring_sources(service).any(|own| own == source)
                && labels::suits(node, &node_labels, false, &service.spec)
            {
                names.push(name.clone());
            }
        }
        names
    }

    fn note_declared_paths(
        &mut self,
        node: NodeId,
        source: &str,
        paths: &BTreeSet<String>,
        events: &mut Vec<Event>,
    ) -> Applied {
        self.existing_node(node)?;
        let is_invalid = |path: &String| path.len() > MAX_MESSAGE_BYTES || path.contains(char::is_control);
        if paths.is_empty() || paths.len() > MAX_DECLARED_PATHS || paths.iter().any(is_invalid) {
            return Err(Refusal::Limit {
                resource: "valid paths of an image or a unit",
                limit: MAX_DECLARED_PATHS,
            });
        }

        let names = self.lacking_declared_paths(node, source, paths);
        for name in &names {
            self.edit_data_record(name, |record| {
                let known = record.declared_paths.entry(source.to_owned()).or_default();
                for path in paths {
                    if known.len() < MAX_DECLARED_PATHS {
                        known.insert(path.clone());
                    }
                }
            });
            self.bind_placed_instances(name, events);
        }
        Ok(if names.is_empty() { Effect::NONE } else { Effect::TOPOLOGY })
    }

    /// D1: binds the instances that have no home yet to the nodes on which they run.
    pub(super) fn bind_placed_instances(&mut self, name: &ServiceName, events: &mut Vec<Event>) {
        let mut placed = Vec::new();
        for (id, slot) in self.slots_of(name) {
            if let Some(placement) = slot.current().filter(|placement| !placement.is_extra)
                && self.home_of(id).is_none()
            {
                placed.push((id.clone(), placement.node));
            }
        }
        for (slot, node) in placed {
            self.bind_instance(&slot, node, events);
        }
    }

    /// D1: binds an instance with local data to a node, unless `placement.require` is about to move it away.
    pub(super) fn bind_instance(&mut self, slot: &SlotId, node: NodeId, events: &mut Vec<Event>) {
        if !self.has_rules(Rules::V0_7) {
            return;
        }
        let owner = self.data_owner(slot);
        if !self.binds_instances(&owner.service) || self.home_of(&owner) == Some(Home::Node(node)) {
            return;
        }
        let Some((service, host)) = self.services.get(&owner.service).zip(self.nodes.get(&node)) else {
            return;
        };
        if !labels::suits(host, &host.all_labels(), false, &service.spec) {
            return;
        }

        let message = format!("instance {owner} is bound to {}, which has its local data", host.name);
        events.push(self.instance_event(EventKind::InstanceBound, &owner, node, message));
        self.edit_data_record(&owner.service, |record| {
            record.homes.insert(owner.index, Home::Node(node));
        });
    }

    /// Follows the new spec of a service. `previous` is the spec that last had its data.
    pub(super) fn follow_data_spec(&mut self, name: &ServiceName, previous: Option<&ServiceSpec>) {
        let Some(service) = self.services.get(name).cloned() else { return };
        if let Some(record) = self.data.services.get(name).cloned() {
            let spec = &service.spec;
            if spec.pinned {
                self.restore_pinning(name, &record);
            }
            let released = self.released_homes(&record, spec, previous);
            let sources: BTreeSet<&str> = declaring_sources(&service).collect();
            self.edit_data_record(name, |record| {
                for index in released {
                    record.homes.remove(&index);
                }
                record.declared_paths.retain(|source, _| sources.contains(source.as_str()));
                // A database stays in the record while a service of another mode has its name.
                if spec.mode.is_promotable() || record.unused.as_ref().is_some_and(|it| it.set.is_none()) {
                    record.unused = None;
                }
            });
        }
        self.bind_placed_instances(name, &mut Vec::new());
    }

    /// Pins the instances that are not placed to the nodes that they had while they were bound, or before the service's removal.
    fn restore_pinning(&mut self, name: &ServiceName, record: &DataRecord) {
        self.edit_pinning(name, |pinning| {
            for (index, home) in &record.homes {
                let is_taken =
                    home.node().is_some() && pinning.nodes.values().any(|node| *node == home.node());
                if !is_taken && !pinning.nodes.contains_key(index) {
                    pinning.nodes.insert(*index, home.node());
                }
            }
        });
    }

    /// Binds the instances of a service that is no longer pinned to their nodes, if it has local data.
    pub(super) fn keep_homes_of_pinning(&mut self, name: &ServiceName) {
        let Some(service) = self.services.get(name).filter(|_| self.binds_instances(name)).cloned() else {
            return;
        };
        self.edit_data_record(name, |record| {
            for (index, node) in &service.pinning.nodes {
                record.homes.insert(*index, node.map_or(Home::Gone, Home::Node));
            }
        });
    }

    /// The indexes that a new spec frees from their nodes. Their data may change elsewhere, so a later spec must not return there.
    fn released_homes(
        &self,
        record: &DataRecord,
        spec: &ServiceSpec,
        previous: Option<&ServiceSpec>,
    ) -> Vec<u64> {
        // The hosts may not have reported the paths of a new image yet, so those of the previous one count too.
        let mut all_data = previous.into_iter().chain([spec]).flat_map(|spec| record.all_local_data(spec));
        let is_all_portable =
            !spec.placement.portable_data.is_empty() && all_data.all(|data| spec.is_portable(data.name));
        let has_new_constraints = previous.is_some_and(|it| it.placement.require != spec.placement.require);
        let mut released = Vec::new();
        for (index, home) in &record.homes {
            let node = home.node().and_then(|node| self.nodes.get(&node));
            let is_excluded = node.is_some_and(|node| !labels::suits(node, &node.all_labels(), false, spec));
            if spec.pinned || is_all_portable || (has_new_constraints && is_excluded) {
                released.push(*index);
            }
        }
        released
    }

    /// Whether the removal of a service would leave data.
    fn leaves_data(&self, name: &ServiceName) -> bool {
        let has_homes = self.data.services.get(name).is_some_and(|record| !record.homes.is_empty());
        has_homes
            || self.replica_sets.get(name).is_some_and(|set| set.is_initialized())
            || self.volumes.sets.get(name).is_some_and(|set| !set.copies.is_empty())
            || self.pinning(name).is_some_and(|pinning| !pinning.nodes.is_empty())
    }

    pub(super) fn check_can_keep_data(&self, name: &ServiceName) -> Result<(), Refusal> {
        let is_full = self.data.services.len() >= MAX_UNUSED && self.removed_services().count() >= MAX_UNUSED;
        if is_full && self.leaves_data(name) {
            return Err(Refusal::Limit {
                resource: "removed services whose data is kept",
                limit: MAX_UNUSED,
            });
        }
        Ok(())
    }

    /// D2: records the data of a service that is about to be removed, or to end as a database. It has no placements.
    pub(super) fn remember_data(&mut self, name: &ServiceName, events: &mut Vec<Event>) {
        let Some(service) = self.services.get(name).cloned() else { return };
        if !self.has_rules(Rules::V0_7) {
            return;
        }
        if !self.leaves_data(name) {
            return self.edit_data_record(name, |record| record.declared_paths.clear());
        }

        // The set then has no primary, as after a stop of the service.
        if self.replica_sets.contains_key(name) {
            let _is_promotable = self.advance_replica_set(name, events);
        }
        let set = self.replica_sets.get(name).filter(|set| set.is_initialized()).cloned();
        self.edit_data_record(name, |record| {
            for (index, node) in &service.pinning.nodes {
                record.homes.insert(*index, node.map_or(Home::Gone, Home::Node));
            }
            if set.is_some() || record.unused.is_none() {
                record.unused = Some(Unused { spec: Arc::clone(&service.spec), set });
            }
        });
    }

    /// D2: the set of a removed database that a new service continues.
    pub(super) fn remembered_set(&self, spec: &ServiceSpec) -> Option<Arc<ReplicaSet>> {
        self.data.unused(&spec.name).filter(|unused| unused.is_continued_by(spec))?.set.clone()
    }

    /// D4: deletes the volumes of a removed service, and has the hosts delete its other data.
    fn delete_data(&mut self, name: &ServiceName, events: &mut Vec<Event>) -> Applied {
        if self.services.contains_key(name) {
            let why = format!("it still uses its data; first run 'musterctl service remove {name}'");
            return Err(Refusal::Data { service: name.clone(), why });
        }
        let has_volumes = self.volumes.sets.contains_key(name) || self.import_node(name).is_some();
        let kept = self.kept_data(name);
        if has_volumes {
            self.remove_volumes(name, events)?;
        }
        let Some(record) = self.data.services.remove(name) else {
            return Ok(if has_volumes { Effect::TOPOLOGY } else { Effect::NONE });
        };

        if kept.is_some() {
            // Earlier members and instances have left data on other nodes.
            let hosts = self.nodes.values().filter(|node| node.role != Role::Witness);
            let deletion = Deletion { record, nodes: hosts.map(|node| node.id).collect() };
            self.data.deletions.insert((name.clone(), self.revision), deletion);
        }
        let message = format!("the data of the removed service {name} is being deleted");
        events.push(self.service_event(EventKind::DataDeleted, name, message));
        Ok(Effect::TOPOLOGY)
    }

    fn end_deletion(&mut self, key: &(ServiceName, Revision), node: NodeId) -> Effect {
        let Some(deletion) = self.data.deletions.get_mut(key) else { return Effect::NONE };
        if deletion.nodes.remove(&node).is_none() {
            return Effect::NONE;
        }
        if deletion.nodes.is_empty() {
            self.data.deletions.remove(key);
        }
        Effect::TOPOLOGY
    }

    /// Notes that the host of a node is gone with its data.
    pub(super) fn forget_data_on(&mut self, node: NodeId) {
        for name in self.data.services.clone().keys() {
            self.edit_data_record(name, |record| {
                for (index, home) in &record.homes.clone() {
                    if *home == Home::Node(node) {
                        record.homes.insert(*index, Home::Gone);
                    }
                }
            });
        }
        for key in self.data.deletions.clone().keys() {
            self.end_deletion(key, node);
        }
    }

    /// After a recovery, the old cluster may have used a removed database again, or created data with a deleted name.
    pub(super) fn distrust_data_records(&mut self) {
        self.data.deletions.clear();
        let now = self.now;
        for name in self.data.services.clone().keys() {
            self.edit_data_record(name, |record| {
                if let Some(set) = record.unused.as_mut().and_then(|unused| unused.set.as_mut()) {
                    Arc::make_mut(set).distrust(now);
                }
            });
        }
    }

    /// Forgets where the data is, in a cluster that has none of the old hosts. The services with data must be stopped.
    pub(super) fn forget_all_homes(&mut self) {
        for name in self.data.services.clone().keys() {
            let exists = self.services.contains_key(name);
            self.edit_data_record(name, |record| {
                let declared_paths = std::mem::take(&mut record.declared_paths);
                *record = DataRecord::default();
                if exists {
                    record.declared_paths = declared_paths;
                }
            });
        }
    }
}

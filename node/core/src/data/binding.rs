//! Local data, and the nodes to which it binds instances (DATA.md D1).

use std::collections::BTreeSet;

use super::{DataRecord, Home};
use crate::id::{NodeId, ServiceName, SlotId};
use crate::spec::local_data::{LocalData, LocalKind};
use crate::spec::{Mode, ServiceSpec, TaskSpec};
use crate::state::State;

impl DataRecord {
    /// The local data of a spec, with that which its images and units declare, and including the portable data.
    #[must_use]
    pub fn all_local_data<'a>(&'a self, spec: &'a ServiceSpec) -> Vec<LocalData<'a>> {
        let mut found = Vec::new();
        for task in &spec.tasks {
            found.extend(task.stated_local_data());
            found.extend(task.declared_local_data(self.paths_of(task)));
        }
        found
    }

    /// The paths that the image or the unit of a task declares.
    pub(super) fn paths_of<'a>(&'a self, task: &TaskSpec) -> impl Iterator<Item = &'a str> + use<'a> {
        let paths = task.declaring_source().and_then(|source| self.declared_paths.get(source));
        paths.into_iter().flatten().map(String::as_str)
    }
}

impl State {
    /// The data that would stay behind if an instance with this spec moved.
    #[must_use]
    pub fn local_data<'a>(&'a self, spec: &'a ServiceSpec) -> Vec<LocalData<'a>> {
        let mut found = match self.data.services.get(&spec.name) {
            Some(record) => record.all_local_data(spec),
            None => spec.tasks.iter().flat_map(TaskSpec::stated_local_data).collect(),
        };
        found.retain(|data| spec.can_move() && !spec.is_portable(data.name));
        found
    }

    /// Whether the first start of an instance binds it to its node. A pinned service has a record of its own, and a generated job
    /// runs beside the data of its service.
    pub(crate) fn binds_instances(&self, name: &ServiceName) -> bool {
        let Some(service) = self.services.get(name) else { return false };
        let spec = &service.spec;
        if spec.pinned || spec.release_of().is_some() || self.data_backups.jobs.contains_key(name) {
            return false;
        }
        // New placements may still run the previous version.
        !self.local_data(spec).is_empty()
            || service.fallback().is_some_and(|previous| !self.local_data(previous.spec).is_empty())
    }

    /// The slot whose local data an instance uses. A release command shares the volumes of its service's first instance.
    pub(crate) fn data_owner(&self, slot: &SlotId) -> SlotId {
        let spec = self.services.get(&slot.service).map(|service| &service.spec);
        match spec.and_then(|spec| spec.release_of().filter(|_| spec.local_data().next().is_some())) {
            Some(service) => SlotId { service: service.clone(), index: 0 },
            None => slot.clone(),
        }
    }

    /// The place to which local data binds an instance; `None` if it can run anywhere.
    #[must_use]
    pub fn home_of(&self, slot: &SlotId) -> Option<Home> {
        // This runs for every placement, and most clusters have few records.
        if self.data.services.is_empty() {
            return None;
        }
        let owner = self.data_owner(slot);
        let home = *self.data.services.get(&owner.service)?.homes.get(&owner.index)?;
        self.binds_instances(&owner.service).then_some(home)
    }

    /// The bound instances of a service that its count includes.
    #[must_use]
    pub fn homes_of(&self, name: &ServiceName) -> Vec<(SlotId, Home)> {
        let Some((record, service)) = self.data.services.get(name).zip(self.services.get(name)) else {
            return Vec::new();
        };
        if !self.binds_instances(name) {
            return Vec::new();
        }
        let count = if let Mode::Replicated { count } = service.spec.mode { u64::from(count) } else { 1 };
        let homes = record.homes.range(..count);
        homes.map(|(index, home)| (SlotId { service: name.clone(), index: *index }, *home)).collect()
    }

    /// Whether a node has the local data of any instance of a service.
    pub(crate) fn is_home(&self, name: &ServiceName, node: NodeId) -> bool {
        self.homes_of(name).iter().any(|(_, home)| *home == Home::Node(node))
    }

    /// Names the local data of a service, as in `'/uploads' (a VOLUME of its image)`.
    #[must_use]
    pub fn describe_local_data(&self, spec: &ServiceSpec) -> String {
        let all: BTreeSet<String> = self.local_data(spec).iter().map(ToString::to_string).collect();
        Vec::from_iter(all).join(", ")
    }

    /// Says how a service with local data can be made movable.
    #[must_use]
    pub fn unbinding_remedy(&self, spec: &ServiceSpec) -> String {
        let found = self.local_data(spec);
        let Some(first) = found.first() else { return String::new() };
        let name = first.name;
        if first.kind == LocalKind::ImageVolume && spec.labels.contains_key(super::PROJECT_LABEL) {
            return format!(
                "to make it movable, mount a named volume at {name} in the Compose file, or a tmpfs if the data is not needed"
            );
        }
        format!(
            "to make it movable, keep that data on a replicated volume, or add portable_data = [\"{name}\"] to \
             [service.placement] if it is shared or may stay behind"
        )
    }

    /// Why an instance runs on one node only, with the remedy; `None` if it is not bound.
    #[must_use]
    pub fn describe_binding(&self, slot: &SlotId) -> Option<String> {
        let home = self.home_of(slot)?;
        let owner = self.data_owner(slot);
        let service = self.services.get(&owner.service)?;
        let has_own_data = !self.local_data(&service.spec).is_empty();
        let spec = if has_own_data { &service.spec } else { service.fallback()?.spec };
        let data = self.describe_local_data(spec);
        let leave = format!("'musterctl move {owner} --to NODE' starts it without that data");
        Some(match home.node() {
            None => format!("its data in {data} was on a host that has left the cluster; {leave}"),
            Some(node) if self.is_live(node) => format!(
                "it is bound to {} by its data in {data}; {}",
                self.name_of(node),
                self.unbinding_remedy(spec)
            ),
            Some(node) => {
                format!("it waits for {}, which has its data in {data}; {leave}", self.name_of(node))
            }
        })
    }
}

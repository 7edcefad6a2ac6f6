//! Gives a single copy a second one (V16), and makes added volumes part of the DRBD resource (V17).

use std::sync::Arc;

use crate::event::{Event, EventKind};
use crate::id::ServiceName;
use crate::state::State;
use crate::volume::rules::Sound;
use crate::volume::{CopyId, VolumeSet};

impl State {
    pub(super) fn grow_volume_sets(&mut self, events: &mut Vec<Event>) {
        for (service, set) in self.volumes.sets.clone() {
            if !self.join_pending_volumes(&service, &set, events) {
                self.add_second_copy(&service, &set, events);
            }
        }
    }

    fn add_second_copy(&mut self, service: &ServiceName, set: &VolumeSet, events: &mut Vec<Event>) {
        let Some(node) = self.due_second_copy(service, set) else { return };
        let mut set = set.clone();
        if set.add_copy::<Sound>(CopyId { node, number: self.revision }, self.now).is_err() {
            return;
        }

        self.volumes.sets.insert(service.clone(), Arc::new(set));
        let message = format!("the volumes of {service} get a second copy on {}", self.name_of(node));
        events.push(self.volume_event(EventKind::VolumeChanged, service, node, message));
    }

    /// Returns whether any volume has joined.
    fn join_pending_volumes(
        &mut self,
        service: &ServiceName,
        set: &VolumeSet,
        events: &mut Vec<Event>,
    ) -> bool {
        let Some(declared) = self.services.get(service) else { return false };
        let spec = &declared.spec;
        if set.pending_volume_of(spec).is_none() || self.addition_obstacle(spec, set).is_some() {
            return false;
        }

        // The hosts attach their copies again, which the previous version would prevent for as long as it runs.
        let runs_without = |placement| set.pending_volume_of(declared.version_of(placement).spec).is_none();
        if self.slots_of(service).flat_map(|(_, slot)| &slot.placements).any(runs_without) {
            return false;
        }

        let mut set = set.clone();
        for volume in &mut set.volumes {
            let is_declared = spec.volumes.iter().any(|declared| declared.name == volume.name);
            if is_declared && volume.pending_since.is_some() {
                volume.pending_since = None;
                let message = format!("volume {service}/{} was added", volume.name);
                events.push(self.service_event(EventKind::VolumeChanged, service, message));
            }
        }

        // Earlier reports describe the previous resource.
        set.epoch = set.epoch.saturating_add(1);
        self.volumes.sets.insert(service.clone(), Arc::new(set));
        true
    }
}

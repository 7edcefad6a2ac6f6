//! V18: converts local volumes into replicated ones, and returns to the directories if that fails.

use std::sync::Arc;

use crate::event::{Event, EventKind};
use crate::id::{NodeId, ServiceName, SlotId};
use crate::spec::volume::VolumeId;
use crate::state::State;
use crate::volume::{Conversion, Import, VolumeCopy, VolumeSet};

impl State {
    /// Takes at most one step for each set.
    pub(super) fn convert_volume_sets(&mut self, events: &mut Vec<Event>) {
        for (service, set) in self.volumes.sets.clone() {
            match set.conversion {
                None => self.stop_for_conversion(&service, &set, events),
                Some(Conversion::Stopping) => self.begin_import(&service, &set, events),
                Some(Conversion::Importing) => self.follow_import(&service, &set, events),
                Some(Conversion::Failed(_)) => {}
            }
        }
    }

    fn set_conversion(&mut self, service: &ServiceName, conversion: Option<Conversion>) {
        if let Some(set) = self.volumes.sets.get_mut(service) {
            Arc::make_mut(set).conversion = conversion;
        }
    }

    /// Allows another attempt after a failed one.
    pub(in crate::state::apply) fn forget_failed_conversion(&mut self, service: &ServiceName) {
        let set = self.volumes.sets.get(service);
        if set.is_some_and(|set| matches!(set.conversion, Some(Conversion::Failed(_)))) {
            self.set_conversion(service, None);
        }
    }

    fn fail_conversion(&mut self, service: &ServiceName, why: String, events: &mut Vec<Event>) {
        let message = format!("the volumes of {service} are not replicated, because {why}");
        events.push(self.service_event(EventKind::VolumeChanged, service, message));
        self.set_conversion(service, Some(Conversion::Failed(why)));
    }

    fn stop_volume_user(
        &mut self,
        service: &ServiceName,
        reason: &str,
        events: &mut Vec<Event>,
    ) -> Result<(), String> {
        let Some(generation) = self.volume_placement(service).map(|placement| placement.generation) else {
            return Ok(());
        };
        let slot = SlotId { service: service.clone(), index: 0 };
        self.revoke(&slot, generation, None, reason, events).map(drop).map_err(|why| why.to_string())
    }

    fn stop_for_conversion(&mut self, service: &ServiceName, set: &VolumeSet, events: &mut Vec<Event>) {
        let Some(sizes) = self.check_converted_sizes(set) else { return };
        if !self.is_conversion_due(service, set) {
            return;
        }
        let reason = "its volumes are copied into replicated ones";
        match sizes.and_then(|()| self.stop_volume_user(service, reason, events)) {
            Ok(()) => self.set_conversion(service, Some(Conversion::Stopping)),
            Err(why) => self.fail_conversion(service, why, events),
        }
    }

    /// Replaces the directories of a stopped service by two copies, which import them when it starts.
    fn begin_import(&mut self, service: &ServiceName, set: &VolumeSet, events: &mut Vec<Event>) {
        let partner = self.conversion_partner(service, set).ok().filter(|_| self.may_convert(service, set));
        let Some((local, partner)) = set.single_copy().map(|copy| copy.id).zip(partner) else {
            return self.set_conversion(service, None);
        };
        if self.volume_placement(service).is_some() {
            return;
        }

        let directory = self.local_copy_directory(service, local);
        let mut volumes = set.volumes.clone();
        for volume in &mut volumes {
            volume.is_formatted = false;
            volume.pending_since = None;
            volume.agreed_bytes = volume.wanted_bytes;
            let id = VolumeId { service: service.clone(), volume: volume.name.clone() };
            self.volumes
                .imports
                .insert(id, Import { node: local.node, source: format!("{directory}/{}", volume.name) });
        }
        let hosts: [NodeId; 2] = [local.node, partner];
        let replicated = VolumeSet {
            copies: self.new_copies(&hosts),
            epoch: set.epoch.saturating_add(1),
            retired: vec![local],
            history: set.history,
            conversion: Some(Conversion::Importing),
            ..VolumeSet::new(set.index, volumes)
        };
        self.volumes.sets.insert(service.clone(), Arc::new(replicated));
        self.forget_failures(service);

        let message = format!(
            "the volumes of {service} are being copied into replicated ones on {}",
            self.hosts_text(&hosts)
        );
        events.push(self.service_event(EventKind::VolumeChanged, service, message));
    }

    fn follow_import(&mut self, service: &ServiceName, set: &VolumeSet, events: &mut Vec<Event>) {
        if self.import_node(service).is_none() {
            self.set_conversion(service, None);
            let message = format!("the volumes of {service} are replicated");
            events.push(self.service_event(EventKind::VolumeChanged, service, message));
        } else if let Some(why) = self.import_failure(service, set) {
            self.return_to_directories(service, set, events);
            self.fail_conversion(service, why, events);
        }
    }

    /// The reason why the import will not end without an operator.
    fn import_failure(&self, service: &ServiceName, set: &VolumeSet) -> Option<String> {
        let is_wanted = self.services.get(service).is_some_and(|it| it.wanted && !it.spec.volumes.is_empty());
        if !is_wanted || self.data_backups.restores.contains_key(service) {
            return Some("the service was stopped or changed meanwhile".to_owned());
        }
        for copy in &set.copies {
            let name = self.name_of(copy.id.node);
            if self.session_of(copy.id.node).is_none() {
                return Some(format!("{name} was lost meanwhile"));
            }
            if let Some(error) = self.fresh_report(copy).and_then(|report| report.error.as_ref()) {
                return Some(format!("the new copy on {name} had an error ({error})"));
            }
        }
        let failure = self.slots_of(service).find_map(|(_, slot)| slot.failures.last())?;
        Some(format!("the import has failed ({})", failure.message))
    }

    /// No task starts before the last import has ended, so the directories still have all writes.
    fn return_to_directories(&mut self, service: &ServiceName, set: &VolumeSet, events: &mut Vec<Event>) {
        let Some(&local) = set.retired.first() else { return };
        // If the placement is being stopped already, its holder fails, because its copy no longer exists.
        let _is_stopping = self.stop_volume_user(service, "its volumes cannot be replicated", events);

        for copy in set.all_copies().filter(|copy| **copy != local) {
            self.discard(service, *copy);
        }
        let mut volumes = set.volumes.clone();
        for volume in &mut volumes {
            volume.is_formatted = volume.pending_since.is_none();
        }
        let copy = VolumeCopy { stale_since: None, is_allocated: true, ..VolumeCopy::new(local, self.now) };
        let directories = VolumeSet {
            copies: vec![copy],
            epoch: set.epoch.saturating_add(1),
            is_initialized: true,
            is_local: true,
            history: set.history,
            ..VolumeSet::new(set.index, volumes)
        };
        self.volumes.sets.insert(service.clone(), Arc::new(directories));
        self.cancel_imports(service);
        self.forget_failures(service);
    }
}

//! Restarts a service whose templates produce different files than its instances were started with.

use super::{Applied, Effect};
use crate::event::{Event, EventKind};
use crate::id::{Generation, NodeId, SlotId};
use crate::refusal::Refusal;
use crate::state::State;
use crate::state::service::Service;

impl State {
    /// Whether [`Command::FilesChanged`](crate::command::Command::FilesChanged) would restart the service now. A restart neither
    /// interrupts a rolling update nor resumes a paused one.
    #[must_use]
    pub fn may_restart_for_files(&self, service: &Service) -> bool {
        service.wanted
            && service.job.is_none()
            && service.spec.files().any(|file| file.is_template && !file.is_live())
            && !service.is_paused()
            && !self.has_outdated(service)
            && self.pause.is_none()
    }

    pub(super) fn files_changed(
        &mut self,
        node: NodeId,
        slot: &SlotId,
        generation: Generation,
        events: &mut Vec<Event>,
    ) -> Applied {
        let placement = self.slots.get(slot).and_then(|entry| entry.placement(generation));
        let placement = placement.filter(|placement| placement.node == node && !placement.is_revoking());
        let placement = placement.ok_or_else(|| Refusal::StaleReport { slot: slot.clone(), node })?;
        let name = &slot.service;
        let service = self.existing_service(&slot.service)?;
        if service.is_outdated(placement) || !self.may_restart_for_files(service) {
            return Ok(Effect::NONE);
        }
        self.begin_rollout(name, None, false);
        let message =
            format!("service {name} is being restarted: a secret or an endpoint in its files has changed");
        events.push(self.service_event(EventKind::ServiceRestarted, name, message));
        self.evaluate_needs_of(name, events);
        Ok(Effect::TOPOLOGY)
    }
}

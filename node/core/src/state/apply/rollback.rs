//! Rolls a service back to a previous spec, and changes its instance count without using up a stored version.

use std::sync::Arc;

use super::{Applied, Effect};
use crate::event::{Event, EventKind};
use crate::id::{Revision, ServiceName};
use crate::refusal::Refusal;
use crate::spec::ServiceSpec;
use crate::state::State;
use crate::state::image::Pins;
use crate::state::rules::Rules;

impl State {
    /// Changes the number of instances without creating a new version of the spec.
    pub(super) fn declare_count(&mut self, spec: ServiceSpec) {
        let at = self.revision;
        if !self.has_rules(Rules::V0_1B) {
            return self.declare(spec, None);
        }

        if let Some(service) = self.services.get_mut(&spec.name).map(Arc::make_mut) {
            service.spec = Arc::new(spec);
            service.declared = at;
        }
    }

    /// Rolls back to the previous spec. Each further call goes back one more version.
    pub(super) fn rollback_service(&mut self, name: &ServiceName, events: &mut Vec<Event>) -> Applied {
        let former = &self.existing_service(name)?.former;
        let place = former.iter().rposition(|former| !former.left);
        let place = place.ok_or_else(|| Refusal::NothingToRollBack(name.clone()))?;
        self.bring_back(name, place, events)
    }

    /// Rolls back to the retained spec that was created at this revision, whether it is older or newer.
    pub(super) fn rollback_to(
        &mut self,
        name: &ServiceName,
        made: Revision,
        events: &mut Vec<Event>,
    ) -> Applied {
        let service = self.existing_service(name)?;
        if service.made() == made {
            return Ok(Effect::NONE);
        }

        let place = service.former.iter().rposition(|former| former.made == made);
        let place = place.ok_or_else(|| Refusal::NothingToRollBack(name.clone()))?;
        self.bring_back(name, place, events)
    }

    /// Gives a restored spec the images that it ran. Instances that run the same tasks with other images are restarted.
    fn restore_pins(&mut self, name: &ServiceName, pins: Pins) {
        let at = self.revision;
        let Some(service) = self.services.get_mut(name).map(Arc::make_mut) else { return };

        for (image, digest) in pins {
            let replaced = service.pins.insert(image, digest.clone());
            if replaced.is_some_and(|other| other != digest) {
                service.rollout = at;
            }
        }
    }

    /// Makes the former spec at the index `place` the current one.
    pub(super) fn bring_back(
        &mut self,
        name: &ServiceName,
        place: usize,
        events: &mut Vec<Event>,
    ) -> Applied {
        let service = self.existing_service(name)?;
        let Some(target) = service.former.get(place).cloned() else {
            return Err(Refusal::NothingToRollBack(name.clone()));
        };

        if service.spec.pinned && !target.spec.pinned {
            let why = "the previous spec is not pinned, so its instances could leave their data; apply a service file instead";
            return Err(Refusal::InvalidService { service: name.clone(), why: why.to_owned() });
        }
        self.check_mode_change(&target.spec)?;
        super::services::check_min_ready(&self.with_present_count(&target.spec))?;
        self.check_secrets(&target.spec)?;
        self.check_conflicts(std::slice::from_ref(&target.spec))?;

        // A rollback must not hand the service to an earlier owner.
        let spec = ServiceSpec { labels: service.spec.labels.clone(), ..(*target.spec).clone() };
        let runs_since = self.runs_since(&target.spec);

        self.existing_service_mut(name)?.former.remove(place);
        if self.existing_service(name)?.spec.needs_rollout(&spec) {
            self.pause_followers(name, events);
        }
        self.declare(spec, runs_since);
        self.restore_pins(name, target.pins);

        let mut message = format!("service {name} was rolled back to its previous version");
        if self.has_rules(Rules::V0_1B) {
            let service = self.existing_service_mut(name)?;
            // A rollback needs no approval.
            service.progress.approved = true;

            // Older agents did not record the revision that created a spec.
            if target.made.0 > 0 {
                service.made = target.made;
                message = format!("service {name} was rolled back to revision {}", target.made);
            }

            if !target.left {
                // Mark all newer specs as rolled back, including the one that was current until now.
                for newer in service.former.iter_mut().skip(place) {
                    newer.left = true;
                }
            }
        }

        events.push(self.service_event(EventKind::ServiceRolledBack, name, message));
        Ok(Effect::TOPOLOGY)
    }
}

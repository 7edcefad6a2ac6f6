//! Keeps a rollout that is paused, or waits on its canaries or a release command, from spreading: new placements run the previous
//! version. They also do so while no host has the new images or an added volume is not ready, so that a failover waits for neither.

use std::sync::Arc;

use crate::id::{Revision, ServiceName, SlotId};
use crate::spec::{HostPath, Mode, ServiceSpec};
use crate::state::image::Version;
use crate::state::rules::Rules;
use crate::state::service::Service;
use crate::state::slot::{Placement, Slot};
use crate::state::{State, labels};

impl State {
    /// The previous version, if an instance that is placed in this slot now has to run it.
    pub(crate) fn fallback_for<'a>(&self, service: &'a Service, slot: &SlotId) -> Option<Version<'a>> {
        let fallback = service.fallback()?;
        let others = self.slots_of(&slot.service).filter(|(id, entry)| {
            *id != slot && (self.wants(id) || entry.current().is_some_and(|p| p.is_extra && p.is_running()))
        });
        let updated = others.filter_map(|(_, slot)| slot.current()).filter(|p| !service.runs_former(p));
        let canary = usize::try_from(service.spec.update.canary).unwrap_or(usize::MAX);
        let waits = service.is_paused()
            || service.awaits_release()
            || service.waits_after(updated.take(canary).count())
            || (service.progress.awaits_images && self.needs_host(slot) && self.cannot_start(service));
        waits.then_some(fallback)
    }

    /// Whether a slot is vacant, or its host is lost or being drained. Any other instance runs until the images arrive.
    fn needs_host(&self, slot: &SlotId) -> bool {
        let current = self.slots.get(slot).and_then(Slot::current).filter(|p| p.session.is_some());
        current.and_then(|p| self.nodes.get(&p.node)).is_none_or(|node| node.drain.is_some())
    }

    /// Whether no host could start the current version now.
    fn cannot_start(&self, service: &Service) -> bool {
        let set = self.volumes.sets.get(&service.spec.name);
        let adding = set.filter(|set| set.pending_volume_of(&service.spec).is_some());
        adding.is_some_and(|set| self.addition_obstacle(&service.spec, set).is_some())
            || self.all_lack_images(service)
    }

    /// Whether suitable hosts have reported on the current version, and each of them lacks one of its images.
    fn all_lack_images(&self, service: &Service) -> bool {
        let is_guarded = self.guards_secrets(&service.spec);
        let nodes = self.nodes.values().filter(|node| {
            node.drain.is_none() && labels::suits(node, &node.all_labels(), is_guarded, &service.spec)
        });
        let sessions = nodes.filter_map(|node| self.session_of(node.id));
        let mut reported = sessions.filter(|session| session.has_probed_for(service)).peekable();
        reported.peek().is_some()
            && reported.all(|session| {
                session.lacks_for(service, service.current()).any(|path| matches!(path, HostPath::Image(_)))
            })
    }

    /// Whether all instances run the tasks of `old`, and the current version needs an image that they do not use.
    fn needs_new_images(&self, service: &Service, old: Version<'_>) -> bool {
        let mut placed = self.slots_of(&service.spec.name).filter_map(|(_, slot)| slot.current());
        let mut images = service.spec.containers().map(|container| service.current().reference(container));
        images.any(|image| old.spec.containers().all(|container| old.reference(container) != image))
            && placed.all(|p| !service.declaration_of(p).needs_rollout(old.spec))
    }

    /// Whether the current version has a further volume, which its hosts must first allocate.
    fn adds_volume(&self, service: &Service, old: Version<'_>) -> bool {
        let is_growing = !old.spec.volumes.is_empty() && service.spec.volumes.len() > old.spec.volumes.len();
        is_growing && self.has_rules(Rules::V0_6)
    }

    /// The revision that the rollout of `spec` falls back to. Call it before `spec` replaces the service's spec.
    pub(super) fn fallback_before(&self, spec: &ServiceSpec) -> Option<Revision> {
        if !self.has_rules(Rules::Recovered) {
            return None;
        }
        let service = self.services.get(&spec.name)?;

        // A service that is vacant at the moment must not stay down for the duration of a release command.
        let has_release = |name| self.services.get(name).is_some_and(|it| it.spec.release_task().is_some());
        let is_awaited = |name| has_release(name) || (self.may_lead(name) && !spec.mode.is_promotable());
        let may_wait = spec.release_task().is_some() || spec.placement.after.iter().any(is_awaited);
        if !may_wait || !service.wanted || service.is_held_for_release() {
            self.slots_of(&spec.name).find(|(_, slot)| !slot.placements.is_empty())?;
        }
        // A version whose own rollout never finished is not one to fall back to.
        let made = self.unfinished_fallback(service).unwrap_or(service.made());
        service.kept(made).filter(|kept| kept.needs_rollout(spec)).map(|_| made)
    }

    /// The fallback of the service's rollout, if that rollout waits or has instances left to update.
    pub(super) fn unfinished_fallback(&self, service: &Service) -> Option<Revision> {
        let mut placed = self.active_placements(&service.spec.name);
        let waits = service.is_paused() || service.awaits_release();
        let fallback = service.progress.fallback?;
        let is_unfinished = waits || placed.any(|placement| service.runs_former(placement));
        is_unfinished.then_some(fallback)
    }

    /// Records the fallback of a rollout that has just begun.
    pub(super) fn set_fallback(&mut self, name: &ServiceName, fallback: Option<Revision>) {
        let Some(made) = fallback else { return };
        let Some(service) = self.services.get(name) else { return };

        let instances = match service.spec.mode {
            Mode::Exclusive | Mode::Job => 1,
            Mode::Replicated { count } => count,
            Mode::Promotable(_) => u32::try_from(service.spec.member_count()).unwrap_or(u32::MAX),
            Mode::Everywhere => u32::try_from(self.slots_of(name).count()).unwrap_or(u32::MAX),
        };
        let old = service.former_version(made);
        let awaits_images = self.has_rules(Rules::V0_5)
            && service.job.is_none()
            && old.is_some_and(|old| self.needs_new_images(service, old) || self.adds_volume(service, old));
        let Some(service) = self.services.get_mut(name).map(Arc::make_mut) else { return };
        service.progress.fallback = fallback;
        service.progress.awaits_images = awaits_images;
        // If every instance is a canary, the rollout finishes without an approval.
        service.progress.approved |= service.spec.update.canary >= instances.max(1);
    }

    /// Called when an instance is placed with the current version. An exclusive service may have migrated its data by the time
    /// it fails, so from here on only `rollout revert` or `on_failure = "revert"` downgrades it. A missing image no longer
    /// downgrades any service.
    pub(super) fn limit_fallback(&mut self, name: &ServiceName) {
        let has_one = |s: &Service| s.spec.mode.is_exclusive() && s.progress.fallback.is_some();
        if self.services.get(name).is_some_and(|s| has_one(s) || s.progress.awaits_images)
            && let Some(service) = self.services.get_mut(name).map(Arc::make_mut)
        {
            service.progress.awaits_images = false;
            if has_one(service) {
                service.progress.fallback = None;
            }
        }
    }

    /// Forgets the failure that was just recorded if the slot runs another version next. It would keep that version off the host
    /// where it ran before, and could put it next to another instance that holds the same port.
    pub(super) fn forget_failure_of_other_version(&mut self, slot: &SlotId, failed: &Placement) {
        if !self.has_rules(Rules::Recovered) {
            return;
        }
        let Some(service) = self.services.get(&slot.service) else { return };

        let next = self.fallback_for(service, slot).unwrap_or(service.current());
        if service.declaration_of(failed).needs_rollout(next.spec)
            && let Some(entry) = self.slots.get_mut(slot)
        {
            entry.failures.pop();
            entry.crashes = None;
            if entry.is_blank() {
                self.slots.remove(slot);
            }
        }
    }
}

//! Keeps a rollout that is paused, or waits on its canaries, from spreading: new placements run the previous version.

use std::sync::Arc;

use crate::id::{Revision, ServiceName, SlotId};
use crate::spec::{Mode, ServiceSpec};
use crate::state::image::Version;
use crate::state::service::Service;
use crate::state::slot::Placement;
use crate::state::{State, features};

impl State {
    /// The previous version, if an instance that is placed in this slot now has to run it.
    pub(crate) fn fallback_for<'a>(&self, service: &'a Service, slot: &SlotId) -> Option<Version<'a>> {
        let fallback = service.fallback()?;
        let others = self.slots_of(&slot.service).filter(|(id, _)| *id != slot && self.wants(id));
        let updated = others.filter_map(|(_, slot)| slot.current()).filter(|p| !service.runs_former(p));
        let canary = usize::try_from(service.spec.update.canary).unwrap_or(usize::MAX);
        (service.is_paused() || service.waits_after(updated.take(canary).count())).then_some(fallback)
    }

    /// The revision that the rollout of `spec` falls back to. Call it before `spec` replaces the service's spec.
    pub(super) fn fallback_before(&self, spec: &ServiceSpec) -> Option<Revision> {
        let service =
            self.services.get(&spec.name).filter(|_| self.has_features(features::LEVEL_8_SAFE_ROLLOUTS))?;
        self.slots_of(&spec.name).find(|(_, slot)| !slot.placements.is_empty())?;
        // A version whose own rollout never finished is not one to fall back to.
        let made = self.unfinished_fallback(service).unwrap_or(service.made());
        service.kept(made).filter(|kept| kept.needs_rollout(spec)).map(|_| made)
    }

    /// The fallback of the service's rollout, if that rollout is paused or has instances left to update.
    pub(super) fn unfinished_fallback(&self, service: &Service) -> Option<Revision> {
        let mut placed = self.slots_of(&service.spec.name).filter_map(|(_, slot)| slot.current());
        service.progress.fallback.filter(|_| service.is_paused() || placed.any(|p| service.runs_former(p)))
    }

    /// Records the fallback of a rollout that has just begun.
    pub(super) fn set_fallback(&mut self, name: &ServiceName, fallback: Option<Revision>) {
        let Some(service) = self.services.get(name).filter(|_| fallback.is_some()) else { return };
        let instances = match service.spec.mode {
            Mode::Exclusive | Mode::Job => 1,
            Mode::Replicated { count } => count,
            Mode::Promotable(_) => u32::try_from(service.spec.member_count()).unwrap_or(u32::MAX),
            Mode::Everywhere => u32::try_from(self.slots_of(name).count()).unwrap_or(u32::MAX),
        };
        let Some(service) = self.services.get_mut(name).map(Arc::make_mut) else { return };
        service.progress.fallback = fallback;
        // If every instance is a canary, the rollout finishes without an approval.
        service.progress.approved |= service.spec.update.canary >= instances.max(1);
    }

    /// Called when an instance is placed with the current version. An exclusive service may have migrated its data by the time
    /// it fails, so from here on only `rollout revert` or `on_failure = "revert"` downgrades it.
    pub(super) fn drop_exclusive_fallback(&mut self, name: &ServiceName) {
        let has_one = |s: &Arc<Service>| s.spec.mode.is_exclusive() && s.progress.fallback.is_some();
        if self.services.get(name).is_some_and(has_one)
            && let Some(service) = self.services.get_mut(name).map(Arc::make_mut)
        {
            service.progress.fallback = None;
        }
    }

    /// Forgets the failure that was just recorded if the slot runs another version next. It would keep that version off the host
    /// where it ran before, and could put it next to another instance that holds the same port.
    pub(super) fn forget_failure_of_other_version(&mut self, slot: &SlotId, failed: &Placement) {
        let service =
            self.services.get(&slot.service).filter(|_| self.has_features(features::LEVEL_8_SAFE_ROLLOUTS));
        let Some(service) = service else { return };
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

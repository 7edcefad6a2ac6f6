//! Applies service commands.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Applied, Declared, Effect, ReplyValue};
use crate::event::{Event, EventKind};
use crate::id::{Revision, ServiceName, SlotId};
use crate::refusal::Refusal;
use crate::spec::{Mode, Replication, ServiceSpec};
use crate::state::State;
use crate::state::pinning::Pinning;
use crate::state::rules::Rules;
use crate::state::service::{
    Former, KEPT_DECLARATIONS, MAX_ANNOTATION_BYTES, MAX_ANNOTATIONS, Progress, Service,
};
use crate::state::trial::Evidence;

/// The maximum number of services in a cluster.
pub const MAX_SERVICES: usize = 5000;
/// The maximum number of instances of a replicated service.
pub const MAX_COUNT: u32 = 1000;

/// Checks `min_ready` against the count that will be in effect, which an operator may have set with `service scale`.
pub(super) fn check_min_ready(spec: &ServiceSpec) -> Result<(), Refusal> {
    crate::spec::min_ready::check(spec)
        .map_err(|error| Refusal::InvalidService { service: spec.name.clone(), why: error.to_string() })
}

impl State {
    pub(super) fn put_services(
        &mut self,
        specs: &[ServiceSpec],
        if_revision: Option<Revision>,
        events: &mut Vec<Event>,
    ) -> Applied {
        self.check_declarations(specs, if_revision)?;
        let versions: Vec<&ServiceSpec> = specs.iter().filter(|spec| self.is_new_version(spec)).collect();
        let is_earlier_version = |spec: &&ServiceSpec| {
            let has_other_tasks = self.services.get(&spec.name).is_some_and(|it| it.spec.needs_rollout(spec));
            has_other_tasks && !self.is_new_version(spec)
        };
        let returning: Vec<&ServiceSpec> = specs.iter().filter(is_earlier_version).collect();
        let results: Vec<_> =
            specs.iter().map(|spec| (spec.name.clone(), self.put_service(spec, events))).collect();
        self.await_releases(&versions);
        for spec in returning {
            self.pause_followers(&spec.name, events);
        }
        let changed = results.iter().any(|(_, declared)| *declared != Declared::Unchanged);
        let effect = if changed { Effect::TOPOLOGY } else { Effect::NONE };
        // An empty list and no list have the same encoding, and a snapshot must not change a stored reply.
        let value = if results.is_empty() { ReplyValue::Nothing } else { ReplyValue::Services(results) };
        Ok(effect.with(value))
    }

    /// Checks the specs of one `apply` without storing them.
    ///
    /// # Errors
    /// The first reason to refuse them.
    pub fn check_declarations(
        &self,
        specs: &[ServiceSpec],
        if_revision: Option<Revision>,
    ) -> Result<(), Refusal> {
        let mut names = BTreeSet::new();
        for spec in specs {
            if !names.insert(&spec.name) {
                return Err(Refusal::DuplicateService(spec.name.clone()));
            }
            crate::spec::validate::check(spec)
                .map_err(|e| Refusal::InvalidService { service: spec.name.clone(), why: e.to_string() })?;
            check_min_ready(&self.with_present_count(spec))?;
            self.check_secrets(spec)?;
            let Some(service) = self.services.get(&spec.name) else { continue };
            self.check_mode_change(spec)?;
            if service.removing {
                return Err(Refusal::BeingRemoved(spec.name.clone()));
            }
            if let Some(expected) = if_revision.filter(|r| service.declared > *r) {
                let actual = service.declared;
                let service = spec.name.clone();
                return Err(Refusal::RevisionMismatch { expected, actual, service });
            }
        }
        self.check_conflicts(specs)?;
        self.check_promotable(specs)?;
        self.check_stanzas(specs)?;
        self.check_volumes(specs)?;
        let new = names.iter().filter(|n| !self.services.contains_key(**n)).count();
        if self.services.len() + new + self.check_release_jobs(specs)? > MAX_SERVICES {
            return Err(Refusal::Limit { resource: "services", limit: MAX_SERVICES });
        }
        Ok(())
    }

    /// Refuses a change of mode while any instance is placed. An instance placed without a lease would not stop when one expires,
    /// so a service that became exclusive could run twice. Slots also have a different meaning in each mode.
    pub(super) fn check_mode_change(&self, spec: &ServiceSpec) -> Result<(), Refusal> {
        let changes =
            self.services.get(&spec.name).is_some_and(|s| s.spec.mode.as_str() != spec.mode.as_str());
        if changes && self.slots_of(&spec.name).any(|(_, slot)| !slot.placements.is_empty()) {
            return Err(Refusal::ModeOfPlaced(spec.name.clone()));
        }
        if changes && self.job(&spec.name).is_some_and(|job| !job.queue.is_empty()) {
            let why = format!(
                "the job has unfinished runs, so its mode cannot change; use 'musterctl job cancel {}'",
                spec.name
            );
            return Err(Refusal::Job { service: spec.name.clone(), why });
        }
        self.check_can_be_pinned(spec)?;
        self.check_restore_change(spec)?;
        self.check_replication_change(spec)
    }

    fn put_service(&mut self, spec: &ServiceSpec, events: &mut Vec<Event>) -> Declared {
        let declared = match self.services.get(&spec.name) {
            Some(_) if self.has_spec(spec) => return Declared::Unchanged,
            Some(_) => Declared::Changed,
            None => Declared::Created,
        };
        self.declare(spec.clone(), self.runs_since(spec));
        let message = format!("service {} was {}", spec.name, declared.as_str());
        events.push(self.service_event(EventKind::ServiceApplied, &spec.name, message));
        declared
    }

    /// Makes `spec` the current spec of its service, and starts a rollout if the change requires one. For `runs_since`, see
    /// [`Self::runs_since`].
    #[expect(clippy::too_many_lines, reason = "each part of the state follows the spec in turn")]
    pub(super) fn declare(&mut self, spec: ServiceSpec, runs_since: Option<Revision>) {
        let spec = ServiceSpec { mode: self.with_present_count(&spec).mode, ..spec };
        let previous = self.last_spec(&spec.name).cloned();
        self.keep_certificates_of_service(&spec.name, Some(&spec));
        self.declare_replica_set(&spec);
        self.declare_volumes(&spec);
        let at = self.revision;
        let now = self.now;
        // Older agents do not record the revision that created a spec, and the state must match theirs.
        let keeps = |made: Revision| {
            if self.has_rules(Rules::V0_1B) { made } else { Revision(0) }
        };
        let made = keeps(at);
        let made_before = self.services.get(&spec.name).map(|s| keeps(s.made()));
        let name = spec.name.clone();
        let pins = self.inherited_pins(&spec);
        let fallback = self.fallback_before(&spec);
        // A finished rollout must not fall back later, for example because a canary count is added.
        let unfinished = self.services.get(&name).and_then(|service| self.unfinished_fallback(service));
        let Some(service) = self.services.get_mut(&name).map(Arc::make_mut) else {
            let service = Service {
                spec: Arc::new(spec),
                pins,
                resolved: None,
                declared: at,
                rollout: at,
                progress: Progress::default(),
                wanted: true,
                removing: false,
                is_scaling_paused: false,
                job: None,
                pinning: Pinning::default(),
                made,
                former: Vec::new(),
                annotations: imbl::OrdMap::new(),
                created: now,
            };
            self.services.insert(name.clone(), Arc::new(service));
            self.follow_job_spec(&name, None);
            self.lower_derived_count(&name, &mut Vec::new());
            return self.follow_data_spec(&name, previous.as_deref());
        };
        let rollout = service.spec.needs_rollout(&spec);
        let before = Arc::clone(&service.spec);
        let pins = std::mem::replace(&mut service.pins, pins);
        service.former.push(Former {
            spec: Arc::clone(&before),
            pins,
            made: made_before.unwrap_or_default(),
            left: false,
        });
        service.is_scaling_paused &= spec.scale.is_some();
        service.spec = Arc::new(spec);
        service.declared = at;
        service.made = made;
        service.progress.fallback = unfinished;
        let fallback = if rollout { fallback } else { unfinished };
        let unreleased = if rollout { service.progress.release.take() } else { None };
        service.forget_unreleased(unreleased.as_ref());
        // The instances have seen nothing of a version that never started, so the new rollout leaves the one before it.
        let leaves = if runs_since.is_none() { service.progress.leaves } else { None };

        self.forget_former(&name, fallback);
        self.follow_job_spec(&name, Some(&before));
        self.keep_homes_of_pinning(&name);
        self.follow_pinned_spec(&name);
        if rollout {
            self.begin_rollout(&name, runs_since, true);
            if unreleased.is_some()
                && let Ok(service) = self.existing_service_mut(&name)
            {
                service.progress.leaves = leaves;
            }
            self.set_fallback(&name, fallback);
            // The failures belong to the previous spec, so the new one may be tried on every node.
            self.forget_failures(&name);
        }
        self.follow_data_spec(&name, previous.as_deref());
    }

    /// Enforces the limit on retained previous specs. Specs that were rolled back are dropped first. Specs that still run are
    /// dropped last, because their instances would then appear to run the current one. The rollout's `fallback` counts as
    /// running.
    fn forget_former(&mut self, name: &ServiceName, fallback: Option<Revision>) {
        let mut running: BTreeSet<Revision> = fallback.into_iter().collect();
        if self.has_rules(Rules::V0_1B) {
            let placements = self.slots_of(name).flat_map(|(_, slot)| &slot.placements);
            running.extend(placements.map(|placement| placement.made).filter(|made| made.0 > 0));
        }

        let Some(service) = self.services.get_mut(name).map(Arc::make_mut) else { return };
        if service.former.len() > KEPT_DECLARATIONS {
            let former = service.former.iter().enumerate();
            let first = former.min_by_key(|(_, former)| (running.contains(&former.made), !former.left));
            let place = first.map_or(0, |(place, _)| place);
            service.former.remove(place);
        }
    }

    pub(super) fn remove_service(&mut self, name: &ServiceName, events: &mut Vec<Event>) -> Applied {
        let service = self.existing_service_mut(name)?;
        if service.removing {
            return Ok(Effect::NONE);
        }
        service.removing = true;
        service.wanted = false;
        events.push(self.service_event(
            EventKind::ServiceStopped,
            name,
            format!("service {name} is being removed"),
        ));
        self.cancel_runs(name, None, "the job is being removed", events);
        self.drop_vacant_slots(name);
        self.finish_removal(name, events);
        Ok(Effect::TOPOLOGY)
    }

    /// Drops a service that is being removed once it has no slots left.
    pub(super) fn finish_removal(&mut self, name: &ServiceName, events: &mut Vec<Event>) {
        let removing = self.services.get(name).is_some_and(|s| s.removing);
        if removing && self.slots_of(name).next().is_none() {
            self.remember_data(name, events);
            self.keep_certificates_of_service(name, None);
            self.services.remove(name);
            self.replica_sets.remove(name);
            self.forget_backups_of(name);
            self.remove_from_scopes(name);
            events.push(self.service_event(
                EventKind::ServiceRemoved,
                name,
                format!("service {name} was removed"),
            ));
        }
    }

    /// Calls [`Self::finish_removal`] for all services, because a last instance may have been lost with its node.
    pub(super) fn finish_removals(&mut self, events: &mut Vec<Event>) {
        if !self.has_rules(Rules::V0_1B) {
            return;
        }
        let removing = self.services.iter().filter(|(_, service)| service.removing);
        for name in removing.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.finish_removal(&name, events);
        }
    }

    pub(super) fn drop_vacant_slots(&mut self, name: &ServiceName) {
        let vacant: Vec<SlotId> =
            self.slots_of(name).filter(|(_, s)| s.placements.is_empty()).map(|(id, _)| id.clone()).collect();
        for slot in vacant {
            self.slots.remove(&slot);
        }
    }

    pub(super) fn set_wanted(
        &mut self,
        name: &ServiceName,
        wanted: bool,
        events: &mut Vec<Event>,
    ) -> Applied {
        if wanted {
            self.check_may_start(name)?;
        }
        let service = self.existing_service_mut(name)?;
        if service.removing {
            return Err(Refusal::BeingRemoved(name.clone()));
        }
        if service.wanted == wanted {
            return Ok(Effect::NONE);
        }
        service.wanted = wanted;
        let (kind, verb) = if wanted {
            (EventKind::ServiceStarted, "started")
        } else {
            (EventKind::ServiceStopped, "stopped")
        };
        if !wanted {
            self.cancel_runs(name, None, "the job was stopped", events);
            self.drop_vacant_slots(name);
        }
        events.push(self.service_event(kind, name, format!("service {name} is being {verb}")));
        Ok(Effect::TOPOLOGY)
    }

    pub(super) fn restart_service(&mut self, name: &ServiceName, events: &mut Vec<Event>) -> Applied {
        self.check_is_no_job(name, "restarted")?;
        let service = self.existing_service(name)?;
        let is_unfinished = service.awaits_release() || self.unfinished_fallback(service).is_some();
        let unfinished = is_unfinished.then(|| service.progress.clone());
        self.begin_rollout(name, None, false);
        // A restart in the middle of an update neither approves the canaries nor removes the fallback version.
        if let Some(mut progress) = unfinished {
            // Nor does it repeat a release command that has failed.
            if progress.release.is_none() {
                progress.halt = None;
            }
            progress.evidence = Evidence::Absent;
            progress.failed = None;
            self.existing_service_mut(name)?.progress = progress;
        }
        self.forget_failed_conversion(name);
        self.forget_failures(name);
        events.push(self.service_event(
            EventKind::ServiceRestarted,
            name,
            format!("service {name} is being restarted"),
        ));
        self.evaluate_needs_of(name, events);
        Ok(Effect::TOPOLOGY)
    }

    pub(super) fn scale_service(
        &mut self,
        name: &ServiceName,
        count: u32,
        events: &mut Vec<Event>,
    ) -> Applied {
        let service = self.existing_service(name)?;
        let (old, mode) = match service.spec.mode {
            Mode::Replicated { count: old } => (old, Mode::Replicated { count }),
            Mode::Promotable(replication) => {
                (replication.count, Mode::Promotable(self.scaled(replication, count)))
            }
            Mode::Exclusive | Mode::Everywhere | Mode::Job => {
                return Err(Refusal::NotReplicated(name.clone()));
            }
        };
        if count > MAX_COUNT {
            return Err(Refusal::Limit { resource: "instances of a service", limit: MAX_COUNT as usize });
        }
        // An operator's count also ends the growth of a database.
        let grows = matches!(service.spec.mode, Mode::Promotable(replication) if replication.grows);
        let spec = ServiceSpec { mode, ..(*service.spec).clone() };
        check_min_ready(&spec)?;
        let is_paused_now = self.pause_scaling(name, true, events);
        if old == count && !grows {
            return Ok(if is_paused_now { Effect::TOPOLOGY } else { Effect::NONE });
        }
        if spec.pinned || mode.is_promotable() {
            let invalid = |error: crate::spec::validate::SpecError| Refusal::InvalidService {
                service: name.clone(),
                why: error.to_string(),
            };
            crate::spec::validate::check(&spec).map_err(invalid)?;
        }
        self.declare_count(spec);
        self.follow_pinned_spec(name);
        let message = format!("service {name} was scaled from {old} to {count}");
        events.push(self.service_event(EventKind::ServiceScaled, name, message));
        Ok(Effect::TOPOLOGY)
    }

    fn scaled(&self, replication: Replication, count: u32) -> Replication {
        let scaled = Replication { grows: false, ..replication }.with_count(count);
        if self.has_rules(Rules::V0_6) {
            return scaled;
        }
        // Older agents keep the number that was in effect.
        scaled.with_bare_number(replication.confirmed_by())
    }

    pub(super) fn annotate_service(&mut self, name: &ServiceName, key: &str, value: Option<&str>) -> Applied {
        let limit = |limit| Refusal::AnnotationLimit { service: name.clone(), key: key.to_owned(), limit };
        if key.is_empty() || key.len() + value.map_or(0, str::len) > MAX_ANNOTATION_BYTES {
            return Err(limit("key and value: 1 to 4096 bytes together"));
        }
        let service = self.existing_service_mut(name)?;
        match value {
            Some(value) => {
                if service.annotations.len() >= MAX_ANNOTATIONS && !service.annotations.contains_key(key) {
                    return Err(limit("64 annotations"));
                }
                service.annotations.insert(key.to_owned(), value.into());
            }
            None if !service.annotations.contains_key(key) => return Ok(Effect::NONE),
            None => {
                service.annotations.remove(key);
            }
        }
        Ok(Effect::CHANGED)
    }

    pub(super) fn clear_failures(&mut self, name: &ServiceName) -> Applied {
        self.existing_service(name)?;
        Ok(if self.forget_failures(name) { Effect::TOPOLOGY } else { Effect::NONE })
    }

    pub(super) fn forget_failures(&mut self, name: &ServiceName) -> bool {
        let failed = self.slots_of(name).filter(|(_, s)| !s.failures.is_empty() || s.crashes.is_some());
        let failed: Vec<SlotId> = failed.map(|(id, _)| id.clone()).collect();
        for id in &failed {
            if let Some(slot) = self.slots.get_mut(id) {
                slot.failures.clear();
                slot.crashes = None;
                if slot.is_blank() {
                    self.slots.remove(id);
                }
            }
        }
        !failed.is_empty()
    }

    pub(super) fn existing_service(&self, name: &ServiceName) -> Result<&Service, Refusal> {
        self.services.get(name).map(Arc::as_ref).ok_or_else(|| Refusal::NoSuchService(name.clone()))
    }

    pub(super) fn existing_service_mut(&mut self, name: &ServiceName) -> Result<&mut Service, Refusal> {
        self.services.get_mut(name).map(Arc::make_mut).ok_or_else(|| Refusal::NoSuchService(name.clone()))
    }
}

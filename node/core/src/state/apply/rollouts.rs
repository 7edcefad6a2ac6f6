//! Updates a rollout when a new instance fails or an operator intervenes.
//!
//! Agents of different versions must agree, so nothing here happens before feature level 7 is active.

use std::sync::Arc;

use super::{Applied, Effect};
use crate::command::RolloutDecision;
use crate::event::{Event, EventKind};
use crate::id::{NodeId, Revision, ServiceName, SlotId};
use crate::problem::FailingInstance;
use crate::refusal::Refusal;
use crate::spec::{OnUpdateFailure, ServiceSpec};
use crate::state::State;
use crate::state::rules::Rules;
use crate::state::service::{Former, Halt, Progress, Service};
use crate::state::slot::Placement;
use crate::state::trial::{Evidence, FailedInstance};

impl State {
    /// Marks a service's instances for a restart: those placed before `from`, or all. `leaves`: a new spec caused the rollout.
    pub(super) fn begin_rollout(&mut self, name: &ServiceName, from: Option<Revision>, leaves: bool) {
        let at = self.revision;
        let remembers = self.has_rules(Rules::V0_1B);
        let began = self.has_rules(Rules::V0_6).then_some(self.now);
        let Some(service) = self.services.get_mut(name).map(Arc::make_mut) else { return };
        let former = std::mem::replace(&mut service.rollout, from.unwrap_or(at));
        if remembers {
            service.progress = Progress { leaves: leaves.then_some(former), began, ..Progress::default() };
        }
    }

    /// The placement revision of the oldest instance that already runs the tasks of `spec`, and so needs no restart. Also `None`
    /// if the version of a newer instance is unknown.
    pub(super) fn runs_since(&self, spec: &ServiceSpec) -> Option<Revision> {
        if !self.has_rules(Rules::V0_1B) {
            return None;
        }
        let service = self.services.get(&spec.name)?;

        let current = self.slots_of(&spec.name).filter_map(|(_, slot)| slot.current());
        let (same, others): (Vec<_>, Vec<_>) = current
            .map(|p| (p.started(), service.kept(p.made)))
            .partition(|(_, runs)| runs.is_some_and(|runs| !runs.needs_rollout(spec)));
        let since = same.into_iter().map(|(placed, _)| placed).min()?.max(self.restart_of(service, spec));
        others.iter().all(|(placed, runs)| runs.is_some() || *placed < since).then_some(since)
    }

    /// The revision from which instances are up to date, if `spec` is the one that this rollout replaced. That spec may have been
    /// in the middle of a restart.
    fn restart_of(&self, service: &Service, spec: &ServiceSpec) -> Revision {
        let left = service.former.iter().rfind(|former| former.spec.needs_rollout(&service.spec));
        let is_left = left.is_some_and(|left| !left.spec.needs_rollout(spec));
        if is_left && self.has_rules(Rules::V0_1B) {
            service.progress.leaves.unwrap_or_default()
        } else {
            Revision::default()
        }
    }

    /// Whether a new instance is on trial, so that its outcome decides whether the rollout continues. It is if it replaces an
    /// outdated instance, or fills a vacant slot (`None`) during a rollout.
    pub(super) fn is_trial(&self, service: &ServiceName, replaced: Option<&Placement>) -> bool {
        if !self.has_rules(Rules::V0_1B) {
            return false;
        }
        self.services.get(service).is_some_and(|service| match replaced {
            Some(replaced) => service.is_outdated(replaced),
            None => self.has_outdated(service),
        })
    }

    /// Handles a failed or unhealthy instance. If it is a new instance of an unfinished rollout, the rollout is halted. Returns
    /// whether it was.
    pub(super) fn evaluate_rollout(
        &mut self,
        slot: &SlotId,
        failed: &Placement,
        why: &str,
        events: &mut Vec<Event>,
    ) -> bool {
        if !self.has_rules(Rules::V0_1B) {
            return false;
        }
        let name = &slot.service;
        let Some(service) = self.services.get(name).filter(|s| s.wanted) else { return false };
        if !self.decides_rollout(service, failed) {
            return false;
        }
        let update = &service.spec.update;
        let is_paused = service.is_paused();
        let wants_back = update.on_failure == OnUpdateFailure::Revert;
        let why = format!("{slot} on {}: {why}", self.name_of(failed.node));
        if is_paused {
            // The rollout may be paused only because hosts lack a requirement. A faulty spec is still reverted.
            let takes_back = wants_back && self.has_rules(Rules::V0_1B);
            if !takes_back || self.take_back(name, Some(&why), events).is_err() {
                return false;
            }
        } else {
            self.halt_rollout(name, why, true, events);
        }

        if self.has_rules(Rules::V0_6)
            && let Ok(service) = self.existing_service_mut(name)
        {
            service.progress.failed =
                Some(FailedInstance { index: slot.index, node: failed.node, placed: failed.since });
        }
        true
    }

    /// Halts a rollout whose new instance fails the requests of an ingress. If an agent of 0.5.0 reports errors that may be
    /// chance, the instance's trial begins again instead. Returns whether either has happened.
    pub(super) fn evaluate_failing_instance(
        &mut self,
        ingress: NodeId,
        failing: &FailingInstance,
        events: &mut Vec<Event>,
    ) -> bool {
        let FailingInstance { slot, generation, suspect_errors } = failing;
        let placement = self.slots.get(slot).and_then(|slot| slot.placement(*generation));
        let Some(placement) = placement.filter(|placement| placement.is_running()).cloned() else {
            return false;
        };
        if suspect_errors.is_none() {
            let why = format!(
                "it fails clearly more requests than the previous version, as seen by the ingress on {}",
                self.name_of(ingress)
            );
            return self.evaluate_rollout(slot, &placement, &why, events);
        }
        let now = self.now;
        let service = self.services.get(&slot.service);
        let is_on_trial = placement.on_trial
            && service.is_some_and(|service| !placement.has_run_for(service.spec.update.min_healthy, now));
        if is_on_trial {
            self.edit_placement(slot, *generation, |placement| placement.observed.since = now);
        }
        is_on_trial
    }

    /// Whether the failure of a placement would halt a rollout.
    #[must_use]
    pub fn decides_rollout(&self, service: &Service, placement: &Placement) -> bool {
        let is_on_trial = service.is_on_trial(placement, self.now);
        !service.is_outdated(placement)
            && (is_on_trial || (!service.is_paused() && self.has_outdated(service)))
    }

    /// Halts a rollout according to its `on_failure`. `is_bad`: the cause justifies reverting the new spec.
    pub(super) fn halt_rollout(
        &mut self,
        name: &ServiceName,
        why: String,
        is_bad: bool,
        events: &mut Vec<Event>,
    ) {
        let update = self.services.get(name).map(|service| service.spec.update.on_failure);
        let wants_back = is_bad && update == Some(OnUpdateFailure::Revert);
        if wants_back && self.take_back(name, Some(&why), events).is_ok() {
            return;
        }
        let message = format!("the rollout of service {name} is paused: {why}");
        events.push(self.service_event(EventKind::RolloutPaused, name, message));
        if let Some(service) = self.services.get_mut(name).map(Arc::make_mut) {
            service.progress.halt = Some(Halt::Paused(why.into()));
            service.progress.failed = None;
        }
    }

    /// Whether an outdated instance still runs and must be replaced.
    pub(crate) fn has_outdated(&self, service: &Service) -> bool {
        self.slots_of(&service.spec.name).any(|(id, slot)| {
            let current = slot.current().filter(|p| p.session.is_some());
            current.is_some_and(|p| service.is_outdated(p)) && self.wants(id)
        })
    }

    pub(super) fn decide_rollout(
        &mut self,
        name: &ServiceName,
        decision: RolloutDecision,
        events: &mut Vec<Event>,
    ) -> Applied {
        let service = self.existing_service(name)?;
        if decision == RolloutDecision::Revert {
            // `rollout revert web worker` names a service that has just followed the first one.
            if self.was_reverted_with_leader(service) {
                return Ok(Effect::NONE);
            }
            return self.take_back(name, None, events);
        }
        if service.awaits_release() {
            return self.resume_release(name, events);
        }
        let was_paused = service.is_paused();
        let waits = was_paused || (service.spec.update.canary > 0 && !service.progress.approved);
        if !waits {
            return Ok(Effect::NONE);
        }
        let has_evidence = self.has_rules(Rules::V0_6);
        if let Some(service) = self.services.get_mut(name).map(Arc::make_mut) {
            // The operator has decided to continue despite the failure.
            if has_evidence && service.progress.failed.take().is_some() {
                service.progress.evidence = Evidence::Settled;
            }
            service.progress.halt = None;
            service.progress.approved = true;
        }
        if was_paused && self.may_lead(name) {
            self.resume_waiting_for(name);
        }
        // The new spec may be retried on the nodes where it failed.
        self.forget_failures(name);
        let message = format!("the rollout of service {name} was resumed");
        events.push(self.service_event(EventKind::RolloutResumed, name, message));
        self.evaluate_needs_of(name, events);
        Ok(Effect::TOPOLOGY)
    }

    /// Reverts to the previous spec, preferring the newest different one that still runs somewhere. Instances that run it are not
    /// restarted.
    pub(super) fn take_back(
        &mut self,
        name: &ServiceName,
        why: Option<&str>,
        events: &mut Vec<Event>,
    ) -> Applied {
        let service = self.existing_service(name)?;
        let nothing = || Refusal::NothingToRevert(name.clone());
        let leaves = service.progress.leaves.ok_or_else(nothing)?;
        let is_other = |former: &Former| former.spec.needs_rollout(&service.spec);
        let still_runs = |former: &Former| is_other(former) && self.oldest_of(name, former.made).is_some();
        let former = &service.former;
        let at = former.iter().rposition(still_runs).or_else(|| former.iter().rposition(is_other));
        let started = &former[at.ok_or_else(nothing)?];
        // Changes that needed no restart, such as a published port or a live file, are in effect too, and are not undone.
        let follows = self.has_rules(Rules::V0_2);
        let is_followed = |other: &Former| follows && !other.left && !other.spec.needs_rollout(&started.spec);
        let at = at.max(former.iter().rposition(is_followed)).ok_or_else(nothing)?;
        // The count and the pinning are not part of the rollout.
        let mut restored = ServiceSpec {
            mode: service.spec.mode,
            pinned: service.spec.pinned,
            ..(*former[at].spec).clone()
        };
        let has_other_mode = former[at].spec.mode.as_str() != restored.mode.as_str();
        if has_other_mode && self.has_rules(Rules::V0_6) {
            // Their defaults depend on the mode.
            restored.on_quorum_loss = service.spec.on_quorum_loss;
            restored.replace_after = service.spec.replace_after;
        }
        crate::spec::validate::check(&restored).map_err(|_| nothing())?;
        self.check_secrets(&restored)?;
        self.check_conflicts(std::slice::from_ref(&restored))?;
        let restored = self.with_present_count(&restored).into_owned();
        let restart = self.restart_of(service, &restored);
        let rollout = self.oldest_of(name, started.made).map_or(leaves, |oldest| oldest.max(restart));
        let now = self.revision;
        let began = self.has_rules(Rules::V0_6).then_some(self.now);
        let Some(service) = self.services.get_mut(name).map(Arc::make_mut) else { return Err(nothing()) };
        let made = service.made();
        let Former { made: restored_made, pins, .. } = service.former.remove(at);
        let pins = std::mem::replace(&mut service.pins, pins);
        service.is_scaling_paused &= restored.scale.is_some();
        let bad = std::mem::replace(&mut service.spec, Arc::new(restored));
        service.former.push(Former { spec: Arc::clone(&bad), pins, made, left: false });
        service.former.iter_mut().skip(at).for_each(|former| former.left = true);
        let unreleased = service.progress.release.take();
        service.forget_unreleased(unreleased.as_ref());
        service.declared = now;
        service.made = if restored_made.0 > 0 { restored_made } else { now };
        service.rollout = rollout;
        let halt = why.map(|why| Halt::Reverted(why.into()));
        service.progress = Progress { halt, began, ..Progress::default() };
        self.follow_job_spec(name, Some(&bad));
        self.forget_failures(name);
        let because = why.map(|why| format!(": {why}")).unwrap_or_default();
        let message = format!("service {name} was reverted to its previous version{because}");
        events.push(self.service_event(EventKind::ServiceRolledBack, name, message));
        self.revert_followers(name, made, why.is_some(), events);
        Ok(Effect::TOPOLOGY)
    }

    /// The placement revision of the oldest instance that runs the spec created at `made`.
    fn oldest_of(&self, name: &ServiceName, made: Revision) -> Option<Revision> {
        let runs_it =
            self.active_placements(name).filter(|p| made.0 > 0 && p.made == made && p.session.is_some());
        runs_it.map(Placement::started).min()
    }
}

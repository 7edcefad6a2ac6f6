//! Makes workers and jobs follow the services in their `placement.after`: they get a new version only after those have accepted
//! theirs, and are reverted with them.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::event::Event;
use crate::id::{Revision, ServiceName};
use crate::spec::ServiceSpec;
use crate::state::State;
use crate::state::rules::Rules;
use crate::state::service::Service;
use crate::state::slot::{InstanceState, Phase};

impl State {
    /// Whether new versions of other services follow the updates of this one. A database has no version that they share.
    pub(super) fn may_lead(&self, name: &ServiceName) -> bool {
        let is_application = |service: &Service| service.job.is_none() && !service.spec.mode.is_promotable();
        self.has_rules(Rules::V0_6) && self.services.get(name).is_some_and(|it| is_application(it))
    }

    /// Makes a new version wait for the unfinished updates of the services in its `placement.after`. A new service has no
    /// version to keep meanwhile, so it waits only for the updates among `versions`, which were applied together with it.
    pub(super) fn await_updates(&mut self, spec: &ServiceSpec, versions: &[&ServiceSpec]) {
        let is_new = self.services.get(&spec.name).is_some_and(|service| service.former.is_empty());
        let is_relevant = |leader: &&ServiceName| !is_new || versions.iter().any(|it| it.name == **leader);
        for leader in spec.placement.after.iter().filter(is_relevant) {
            let is_updating = self
                .services
                .get(leader)
                .is_some_and(|service| service.progress.leaves.is_some() && self.is_rolling_out(service));
            // The services of a cycle would wait for each other for ever.
            if self.may_lead(leader) && is_updating && !self.starts_after(leader, &spec.name) {
                self.extend_release_wait(&spec.name, |wait| {
                    wait.updates.insert(leader.clone());
                });
            }
        }
    }

    /// Whether `later` names `earlier` in `placement.after`, directly or through other services.
    fn starts_after(&self, later: &ServiceName, earlier: &ServiceName) -> bool {
        let mut visited = BTreeSet::new();
        let mut pending = vec![later];
        while let Some(name) = pending.pop() {
            if name == earlier {
                return true;
            }
            if let Some(service) = self.services.get(name)
                && visited.insert(name)
            {
                pending.extend(&service.spec.placement.after);
            }
        }
        false
    }

    /// Whether a failure could still halt the rollout of a service, or already has.
    fn is_rolling_out(&self, service: &Service) -> bool {
        let mut current = self.slots_of(&service.spec.name).filter_map(|(_, slot)| slot.current());
        let has_trial = current.any(|placement| {
            let is_active =
                placement.phase == Phase::Active && placement.observed.state != InstanceState::Stopped;
            is_active && service.is_on_trial(placement, self.now)
        });
        service.awaits_release() || service.is_paused() || has_trial || self.has_outdated(service)
    }

    /// Ends the waits of a service for updates that have finished, and halts its rollout while one of them is paused.
    pub(super) fn follow_updates(&mut self, name: &ServiceName, events: &mut Vec<Event>) {
        let Some(service) = self.services.get(name).cloned() else { return };
        let Some(wait) = &service.progress.release else { return };
        for leader in &wait.updates {
            let is_followed = service.spec.placement.after.contains(leader);
            let other = match self.services.get(leader) {
                Some(other) if is_followed && !other.removing => Arc::clone(other),
                _ => {
                    self.stop_waiting_for(name, leader);
                    continue;
                }
            };

            // The leader may have withdrawn the version that this one belongs to, so an operator must decide.
            if self.services.get(name).is_some_and(|service| service.is_paused()) {
                continue;
            }

            if other.is_paused() {
                return self.halt_rollout(name, format!("the update of {leader} is paused"), true, events);
            }
            if !self.is_rolling_out(&other) && (self.is_running(leader) || !other.wanted) {
                self.stop_waiting_for(name, leader);
            }
        }
    }

    fn stop_waiting_for(&mut self, name: &ServiceName, leader: &ServiceName) {
        self.edit_release_wait(name, |wait| {
            wait.updates.remove(leader);
        });
        // While it waits, only its leaders and its own release command can have paused it.
        if let Ok(service) = self.existing_service_mut(name)
            && !service.awaits_release()
        {
            service.progress.halt = None;
        }
    }

    /// `rollout resume` of a paused follower stops waiting for the updates that are not paused themselves.
    pub(super) fn abandon_withdrawn_updates(&mut self, name: &ServiceName) {
        let unfinished = self.service_names(|it| it.is_paused() || it.awaits_release());
        self.edit_release_wait(name, |wait| wait.updates.retain(|leader| unfinished.contains(leader)));
    }

    /// Pauses the services that wait for an update which a rollback has replaced. They are not reverted, because a script may roll
    /// each of them back next.
    pub(super) fn pause_followers(&mut self, leader: &ServiceName, events: &mut Vec<Event>) {
        let is_waiting =
            |it: &Service| it.progress.release.as_ref().is_some_and(|wait| wait.updates.contains(leader));
        for name in self.service_names(|it| is_waiting(it) && !it.is_paused()) {
            self.halt_rollout(&name, format!("{leader} has returned to an earlier version"), false, events);
        }
    }

    /// Reverts the services that wait for a reverted version, or were changed together with it at revision `made`.
    pub(super) fn revert_followers(
        &mut self,
        leader: &ServiceName,
        made: Revision,
        is_automatic: bool,
        events: &mut Vec<Event>,
    ) {
        if !self.may_lead(leader) {
            return;
        }
        let follows = |service: &Service| {
            let spec = &service.spec;
            let is_waiting = service.progress.release.as_ref().is_some_and(|wait| wait.includes(leader));
            // Once such a service has started its new version, it may have migrated its own data.
            let has_data = spec.pinned || (service.job.is_none() && spec.mode.needs_lease());
            let has_new_tasks = service.former.last().is_some_and(|former| former.spec.needs_rollout(spec));
            let has_started = service.made() == made && has_new_tasks;
            spec.placement.after.contains(leader) && (is_waiting || (has_started && !has_data))
        };

        let why = format!("{leader} was reverted");
        for name in self.service_names(follows) {
            let is_reverted = self.take_back(&name, is_automatic.then_some(&why), events).is_ok();
            // A new service has no previous version.
            let must_pause =
                self.services.get(&name).is_some_and(|it| it.awaits_release() && !it.is_paused());
            if !is_reverted && must_pause {
                self.halt_rollout(&name, why.clone(), false, events);
            }
        }
    }

    /// Whether the latest change of a service was its revert together with one of its leaders.
    pub(super) fn was_reverted_with_leader(&self, service: &Service) -> bool {
        let was_reverted = |it: &Service| it.progress.leaves.is_none() && it.made() != it.declared;
        let mut leaders = service.spec.placement.after.iter().filter(|leader| self.may_lead(leader));
        was_reverted(service)
            && leaders.any(|leader| {
                self.services
                    .get(leader)
                    .is_some_and(|it| it.declared == service.declared && was_reverted(it))
            })
    }
}

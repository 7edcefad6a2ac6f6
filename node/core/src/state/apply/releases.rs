//! Runs release commands, and lets new versions start when they have succeeded.
//!
//! Each command is a run of a generated job, so the job's exclusive slot keeps two runs from overlapping (LEASES.md R23). A run
//! that has a node is never stopped for another version, because an interrupted migration may be worse than a complete one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::{Applied, Effect, MAX_SERVICES};
use crate::event::{Event, EventKind};
use crate::id::{ServiceName, SlotId};
use crate::refusal::Refusal;
use crate::spec::ServiceSpec;
use crate::spec::driver::postgres::{alternate_role, extensions_marker};
use crate::spec::release::{DEFAULT_TIMEOUT, job_name};
use crate::state::State;
use crate::state::job::{Job, Run, RunOutcome};
use crate::state::release::ReleaseWait;
use crate::state::rules::Rules;
use crate::state::service::{Halt, Service};
use crate::time::Timestamp;

/// The pause after a lost run. The lease ends its process, but PostgreSQL executes its statement for up to 17 s more.
const LOST_RUN_PAUSE: Duration = Duration::from_secs(30);

impl State {
    /// Refuses an operation on the job of a release command.
    pub(super) fn check_is_no_release_job(&self, name: &ServiceName) -> Result<(), Refusal> {
        self.services.get(name).and_then(|job| job.spec.release_of()).map_or(Ok(()), |service| {
            let why = format!(
                "Muster generates this job from the key release of service {service}; to repeat a failed run, use \
                 'musterctl service rollout resume {service}'"
            );
            Err(Refusal::Job { service: name.clone(), why })
        })
    }

    /// Checks the names of the jobs that these specs need, and returns how many of them do not exist yet.
    pub(super) fn check_release_jobs(&self, specs: &[ServiceSpec]) -> Result<usize, Refusal> {
        let mut missing = 0;
        for spec in specs {
            self.check_is_no_release_job(&spec.name)?;
            let invalid = |why: String| Err(Refusal::InvalidService { service: spec.name.clone(), why });
            if spec.release_of().is_some() {
                return invalid("only Muster generates the job of a release command".to_owned());
            }
            if spec.release_task().is_some() && self.release_job(&spec.name).is_none() {
                let job = job_name(&spec.name);
                if self.services.contains_key(&job) || specs.iter().any(|other| other.name == job) {
                    return invalid(format!("its release command needs the name {job}; rename that service"));
                }
                missing += 1;
            }
        }
        Ok(missing)
    }

    /// Whether `spec` has other tasks than the service has, runs or falls back to. Call it before `spec` is declared.
    pub(super) fn is_new_version(&self, spec: &ServiceSpec) -> bool {
        let Some(service) = self.services.get(&spec.name) else { return true };
        let placed = self.slots_of(&spec.name).flat_map(|(_, slot)| &slot.placements);
        let fallback = self.unfinished_fallback(service).and_then(|made| service.kept(made));
        let mut known = placed.map(|p| service.declaration_of(p)).chain(fallback).chain([&service.spec]);
        known.all(|known| known.needs_rollout(spec))
    }

    /// Makes these versions, which this entry has declared, wait for release commands.
    pub(super) fn await_releases(&mut self, versions: &[&ServiceSpec]) {
        for spec in versions {
            if spec.release_task().is_some() {
                self.await_release(&spec.name, &spec.name);
            }
            if spec.release_task().is_some() || self.may_lead(&spec.name) {
                self.resume_waiting_for(&spec.name);
            }
        }
        for spec in versions.iter().filter(|spec| !spec.mode.is_promotable()) {
            for other in &spec.placement.after {
                if self.services.get(other).is_some_and(|other| other.awaits_own_release()) {
                    self.await_release(&spec.name, other);
                }
            }
            self.await_updates(spec, versions);
        }
    }

    fn await_release(&mut self, name: &ServiceName, of: &ServiceName) {
        self.extend_release_wait(name, |wait| {
            wait.services.insert(of.clone());
        });
    }

    /// Adds to the wait of a service, which begins if there is none.
    pub(super) fn extend_release_wait(&mut self, name: &ServiceName, add: impl FnOnce(&mut ReleaseWait)) {
        let empty = ReleaseWait {
            since: self.revision,
            services: BTreeSet::new(),
            updates: BTreeSet::new(),
            run: None,
        };
        if let Ok(service) = self.existing_service_mut(name) {
            add(service.progress.release.get_or_insert(empty));
        }
    }

    /// Changes the wait of a service, and ends it if nothing is left to wait for.
    pub(super) fn edit_release_wait(&mut self, name: &ServiceName, edit: impl FnMut(&mut ReleaseWait)) {
        let Ok(service) = self.existing_service_mut(name) else { return };
        service.progress.release.iter_mut().for_each(edit);
        let is_over = |wait: &mut ReleaseWait| wait.services.is_empty() && wait.updates.is_empty();
        let has_ended = service.progress.release.take_if(is_over).is_some();

        // Only the previous version ran during the wait. Its crashes must not delay the new one, which may correct them.
        if has_ended && self.has_rules(Rules::V0_6) {
            self.forget_failures(name);
        }
    }

    pub(super) fn service_names(&self, is_selected: impl Fn(&Service) -> bool) -> Vec<ServiceName> {
        self.services.iter().filter(|(_, it)| is_selected(it)).map(|(name, _)| name.clone()).collect()
    }

    fn waiting_for(&self, of: &ServiceName) -> Vec<ServiceName> {
        self.service_names(|it| it.progress.release.as_ref().is_some_and(|wait| wait.includes(of)))
    }

    /// Resumes the rollouts that wait for a command which is about to run again, or for an update that continues.
    pub(super) fn resume_waiting_for(&mut self, of: &ServiceName) {
        for name in self.waiting_for(of) {
            let was_paused =
                self.existing_service_mut(&name).is_ok_and(|it| it.progress.halt.take().is_some());
            // Their own followers were paused with them.
            if was_paused && name != *of && self.may_lead(&name) {
                self.resume_waiting_for(&name);
            }
        }
    }

    /// `rollout resume` during a wait: repeats the service's own command, and stops waiting for versions that were withdrawn. It
    /// approves no canaries, because none has started.
    pub(super) fn resume_release(&mut self, name: &ServiceName, events: &mut Vec<Event>) -> Applied {
        if !self.existing_service(name)?.is_paused() {
            return Ok(Effect::NONE);
        }
        self.existing_service_mut(name)?.progress.halt = None;
        let pending = self.service_names(Service::awaits_own_release);
        self.edit_release_wait(name, |wait| wait.services.retain(|other| pending.contains(other)));
        self.abandon_withdrawn_updates(name);
        if pending.contains(name) || self.may_lead(name) {
            self.resume_waiting_for(name);
        }
        let message = format!("the rollout of service {name} was resumed");
        events.push(self.service_event(EventKind::RolloutResumed, name, message));
        self.evaluate_needs_of(name, events);
        Ok(Effect::TOPOLOGY)
    }

    /// Follows the change that an entry has made. Returns whether that has changed a service.
    pub(super) fn advance_releases(&mut self, events: &mut Vec<Event>) -> bool {
        let names = self.service_names(|it| it.awaits_release() || it.spec.release_of().is_some());
        if names.is_empty() || self.is_held() {
            return false;
        }
        let before = self.services.clone();
        // Each step depends on the result of the previous one for other services.
        for step in [
            Self::settle_release,
            Self::follow_releases,
            Self::follow_updates,
            Self::retire_release_job,
            Self::start_release,
        ] {
            for name in &names {
                step(self, name, events);
            }
        }
        !self.services.ptr_eq(&before)
    }

    /// Acts on the end of the run for the service's current version.
    fn settle_release(&mut self, name: &ServiceName, events: &mut Vec<Event>) {
        let Some(service) = self.services.get(name) else { return };
        let Some(id) = service.progress.release.as_ref().and_then(|wait| wait.run) else { return };
        let run = self.latest_release_run(name).filter(|run| run.id == id).cloned();
        if run
            .as_ref()
            .is_some_and(|run| run.end.is_none() && (service.wanted || run.open_attempt().is_some()))
        {
            return;
        }
        self.edit_release_wait(name, |wait| wait.run = None);
        // A stopped service gives up a run that has not begun, and gets another one when it is started.
        let Some((run, end)) = run.as_ref().and_then(|run| Some((run, run.end.as_ref()?))) else { return };
        let verb = match end.result.outcome {
            RunOutcome::Succeeded => {
                for waiting in self.waiting_for(name) {
                    self.edit_release_wait(&waiting, |wait| wait.services.retain(|other| other != name));
                }
                return;
            }
            RunOutcome::Failed | RunOutcome::TimedOut => "failed",
            RunOutcome::Lost => "was lost",
            RunOutcome::Cancelled => "was cancelled",
        };
        let on = run.attempts.last().map(|attempt| format!(" on {}", attempt.node)).unwrap_or_default();
        let cause = &end.result.message;
        let job = job_name(name);
        let why = format!("its release command {verb}{on}: {cause}; see 'musterctl job logs {job} {id}'");
        self.halt_rollout(name, why, true, events);
    }

    /// Halts the rollout of a service if the command of another one, for which it waits, will not succeed by itself.
    fn follow_releases(&mut self, name: &ServiceName, events: &mut Vec<Event>) {
        let Some(service) = self.services.get(name).cloned() else { return };
        let Some(wait) = &service.progress.release else { return };
        let is_named = |other: &ServiceName| other == name || service.spec.placement.after.contains(other);
        if !wait.services.iter().all(is_named) {
            self.edit_release_wait(name, |wait| wait.services.retain(is_named));
            if let Ok(service) = self.existing_service_mut(name)
                && !wait.services.contains(name)
            {
                service.progress.halt = None;
            }
        }

        let is_pending = |other: &Arc<Service>| other.awaits_own_release() && !other.is_paused();
        let mut others = wait.services.iter().filter(|other| *other != name && is_named(other));
        let failed = others.find(|other| !self.services.get(*other).is_some_and(is_pending));
        if let Some(other) = failed
            && self.services.get(name).is_some_and(|it| !it.is_paused())
        {
            self.halt_rollout(
                name,
                format!("the release command of {other} has not succeeded"),
                true,
                events,
            );
        }
    }

    /// Cancels a queued run that no version waits for, and removes a job that is no longer needed.
    fn retire_release_job(&mut self, name: &ServiceName, events: &mut Vec<Event>) {
        let Some(job) = self.services.get(name).filter(|job| !job.removing) else { return };
        let Some(owner) = job.spec.release_of() else { return };
        let service = self.services.get(owner).filter(|service| !service.removing);
        let run = self.job(name).and_then(Job::current);
        let is_placed = run.and_then(Run::open_attempt).is_some();
        // After a revert, the job's log has the cause.
        let is_needed = service.is_some_and(|it| {
            is_placed
                || it.spec.release_task().is_some()
                || matches!(it.progress.halt, Some(Halt::Reverted(_)))
        });
        let awaited = service.and_then(|service| service.progress.release.as_ref()?.run);
        let wanted = service.and_then(|service| service.spec.release_job());
        let is_misplaced = wanted.is_some_and(|wanted| wanted.placement != job.spec.placement);
        let is_repetition = self.undone_release(owner).is_some();
        let owner = owner.clone();
        if !is_needed {
            let _exists = self.remove_service(name, &mut Vec::new());
        } else if !is_placed && !is_repetition && run.is_some_and(|run| Some(run.id) != awaited) {
            self.cancel_runs(name, None, "its version was replaced or stopped", events);
        } else if !is_placed && run.is_some() && is_misplaced {
            // The next step queues another run with the corrected rules.
            self.edit_release_wait(&owner, |wait| wait.run = None);
            self.cancel_runs(name, None, "the placement of its service has changed", events);
        }
    }

    /// Queues the run for the service's current version, once the earlier run and the commands of other services have ended.
    fn start_release(&mut self, name: &ServiceName, events: &mut Vec<Event>) {
        let Some(service) = self.services.get(name).filter(|it| it.wanted && !it.is_paused()) else { return };
        let is_due = |wait: &ReleaseWait| {
            wait.run.is_none() && wait.services.iter().eq([name]) && wait.updates.is_empty()
        };
        if !service.progress.release.as_ref().is_some_and(is_due) || self.release_obstacle(name).is_some() {
            return;
        }
        let job = if self.has_rules(Rules::V0_6) {
            service.spec.with_ports(&service.spec.release_ports()).release_job()
        } else {
            service.spec.release_job()
        };
        let Some(mut spec) = job else { return };
        if self.has_rules(Rules::V0_6)
            && let Some(job) = &mut spec.job
        {
            job.timeout.get_or_insert(DEFAULT_TIMEOUT);
        }
        let job = spec.name.clone();
        let id = self.revision;
        if self.release_job(name).is_some() {
            if self.job(&job).is_some_and(|job| !job.queue.is_empty()) {
                return;
            }
        } else if self.services.contains_key(&job) || self.services.len() >= MAX_SERVICES {
            let why =
                format!("the job {job} cannot be created: its name is taken, or there are too many services");
            return self.halt_rollout(name, why, false, events);
        }
        self.declare(spec, None);
        if let Ok(job) = self.existing_service_mut(&job) {
            job.former.clear();
            job.wanted = true;
        }
        if self.queue_run(&job, None, None, events).is_ok() {
            self.edit_release_wait(name, |wait| wait.run = Some(id));
            self.pin_release_job(name);
        }
    }

    /// The reason why the release command of a service may not start now.
    #[must_use]
    pub fn release_obstacle(&self, name: &ServiceName) -> Option<String> {
        let is_level_19 = self.has_rules(Rules::V0_6);
        let is_unready = |other: &&ServiceName| {
            self.is_preparing_databases(other) || (is_level_19 && self.would_fail_migration(other))
        };
        if let Some(database) = self.services.get(name)?.spec.placement.after.iter().find(is_unready) {
            return Some(format!(
                "service {database} is being started or updated; see 'musterctl service show {database}'"
            ));
        }

        let lost = self.lost_release(name)?;
        let is_too_soon = is_level_19 && lost <= self.now && self.now < lost.plus(LOST_RUN_PAUSE);
        is_too_soon.then(|| "the database may still be executing the statement of a lost run".to_owned())
    }

    /// A new primary accepts connections before it has created its declared databases. It reports itself as a source afterwards.
    /// A primary that is about to be updated may lack databases of the new spec.
    fn is_preparing_databases(&self, name: &ServiceName) -> bool {
        let service = self.services.get(name).filter(|service| service.wanted);
        service.zip(self.replica_sets.get(name)).is_some_and(|(service, set)| {
            let Some(index) = set.primary().map(|primary| primary.member) else { return true };
            let slot = self.slots.get(&SlotId { service: name.clone(), index });
            let is_old = slot.and_then(|slot| slot.current()).is_some_and(|it| service.runs_former(it));
            (is_old && !service.is_paused()) || !set.members.get(&index).is_some_and(|it| it.report.is_source)
        })
    }

    /// When the latest run of a service's release command was lost, if it was.
    pub(super) fn lost_release(&self, name: &ServiceName) -> Option<Timestamp> {
        let end = self.release_job(name)?.job.as_ref()?.last_run.as_ref()?.end.as_ref()?;
        (end.result.outcome == RunOutcome::Lost).then_some(end.at)
    }

    /// Whether a database is about to change its primary, or has yet to create a declared database, role or extension.
    fn would_fail_migration(&self, name: &ServiceName) -> bool {
        let Some((service, set)) = self.services.get(name).zip(self.replica_sets.get(name)) else {
            return false;
        };
        let Some(primary) = set.primary() else { return false };
        if primary.switchover.is_some() || primary.is_stopping {
            return true;
        }

        let slot = self.slots.get(&SlotId { service: name.clone(), index: primary.member });
        let placement = slot.and_then(|slot| slot.current());
        let postgres = placement.and_then(|placement| service.declaration_of(placement).postgres());
        let existing = set.primary_report().and_then(|report| report.declared_roles.as_ref());
        let Some((postgres, existing)) = postgres.zip(existing) else { return false };

        let alternates = postgres.alternate_passwords.keys().map(|database| alternate_role(database));
        let extensions = postgres
            .settings
            .extensions
            .iter()
            .filter_map(|(database, names)| extensions_marker(database, names));
        let owners =
            postgres.databases.keys().map(|database| postgres.settings.owner_of(database).to_owned());
        owners.chain(alternates).chain(extensions).any(|entry| !existing.contains(&entry))
    }

    /// Gives a run that has not begun the images of the version that waits for it.
    pub(super) fn pin_release_job(&mut self, name: &ServiceName) {
        let Some(service) = self.services.get(name).filter(|it| it.awaits_own_release()) else { return };
        let pins = service.pins.clone();
        let resolved = service.resolved;
        if self.latest_release_run(name).is_some_and(|run| run.end.is_none() && run.attempts.is_empty())
            && let Ok(job) = self.existing_service_mut(&job_name(name))
        {
            job.pins = pins;
            job.resolved = resolved;
        }
    }
}

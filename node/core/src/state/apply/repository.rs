//! Applies the commands of the backup repository, and the reports of its jobs.

mod lineages;
mod recovery;
mod restore_requests;
mod restores;

use std::sync::Arc;

use super::{Applied, Effect};
use crate::event::{Event, EventKind};
use crate::id::{Generation, NodeId, Revision, SecretName, ServiceName};
use crate::refusal::Refusal;
use crate::repository::{
    JobKind, JobOutcome, JobReport, Location, PassedTest, Repository, RepositoryCommand,
};
use crate::spec::ServiceSpec;
use crate::state::State;
use crate::state::backup::{MAX_RESULT_BYTES, MAX_SCHEDULE_BYTES};
use crate::state::job::RunOutcome;
use crate::state::rules::Rules;

/// Shortens a text from a host to the length that the state stores, and removes control characters.
fn stored(text: &str) -> String {
    let kept = text.char_indices().take_while(|(at, c)| at + c.len_utf8() <= MAX_RESULT_BYTES);
    kept.map(|(_, c)| if c.is_control() { ' ' } else { c }).collect()
}

impl State {
    pub(super) fn change_repository(
        &mut self,
        command: &RepositoryCommand,
        events: &mut Vec<Event>,
    ) -> Applied {
        match command {
            RepositoryCommand::Enable { location, recipient } => {
                self.enable_repository(location, recipient, events)
            }
            RepositoryCommand::Disable => self.disable_repository(events),
            RepositoryCommand::StateSaved(revision) => self.record_saved_state(*revision),
            RepositoryCommand::Failed(cause) => self.record_repository_failure(cause, events),
            RepositoryCommand::Deleted { service, created } => Ok(self.forget_lineage(service, *created)),
            RepositoryCommand::Advance => {
                let due: Vec<_> = self.due_backup_jobs(self.now).cloned().collect();
                Ok(self.queue_backup_runs(&due, events))
            }
            RepositoryCommand::Report { node, job, generation, report } => {
                Ok(self.record_job_report(job, *node, *generation, report, events))
            }
            RepositoryCommand::DismissGap(service) => self.dismiss_gap(service),
            RepositoryCommand::Restore { service, request } => {
                self.request_data_restore(service, request, events)
            }
        }
    }

    /// Follows the change that an entry has made. Returns whether that has changed a service.
    pub(super) fn advance_data_backups(&mut self, is_topology: bool, events: &mut Vec<Event>) -> bool {
        let tables = &self.data_backups;
        let is_unused = tables.repository.is_none() && tables.restores.is_empty() && tables.jobs.is_empty();
        if self.is_held() || is_unused {
            return false;
        }

        // A clone shares the root of its map until either is changed, so `ptr_eq` detects a change.
        let services_before = self.services.clone();
        let restores_before = self.data_backups.restores.clone();

        self.advance_restores(events);
        let has_restore_changed = !self.data_backups.restores.ptr_eq(&restores_before);

        if is_topology || has_restore_changed {
            self.advance_lineages(events);
            self.retire_backup_jobs(events);
        }

        has_restore_changed || !self.services.ptr_eq(&services_before)
    }

    fn queue_backup_runs(&mut self, jobs: &[ServiceName], events: &mut Vec<Event>) -> Effect {
        let mut effect = Effect::NONE;
        for job in jobs {
            if self.queue_run(job, None, None, events).is_ok() {
                effect = Effect::TOPOLOGY;
            }
        }
        effect
    }

    fn edit_repository(&mut self, edit: impl FnOnce(&mut Repository)) -> Applied {
        match &mut self.data_backups.repository {
            Some(repository) if repository.is_enabled => {
                edit(Arc::make_mut(repository));
                Ok(Effect::CHANGED)
            }
            Some(_) | None => {
                Err(Refusal::Backup("backups are not enabled; run 'musterctl backup enable'".to_owned()))
            }
        }
    }

    /// Checks that backups can be enabled with these settings.
    ///
    /// # Errors
    /// If they are invalid, or would replace a repository that is in use.
    pub fn check_repository(&self, location: &Location, recipient: &str) -> Result<(), Refusal> {
        self.require_rules(Rules::V0_5)?;
        location.store().map_err(|why| Refusal::InvalidSetting { object: "backup repository", why })?;
        if recipient.len() > MAX_SCHEDULE_BYTES {
            return Err(Refusal::Limit { resource: "bytes in a recipient", limit: MAX_SCHEDULE_BYTES });
        }

        if let Some(known) = self.data_backups.repository.as_deref() {
            if known.is_same(location, recipient) {
                return Ok(());
            }
            if known.location.store() == location.store() {
                return Err(Refusal::Backup(format!(
                    "the backups in {} belong to another recovery kit; use that kit, or disable backups and enable them with another path",
                    location.url
                )));
            }
            if known.is_enabled {
                return Err(Refusal::Backup(format!(
                    "backups already go to {}; use that URL and its recovery kit, or run 'musterctl backup disable' first",
                    known.location.url
                )));
            }
        }

        // Another repository replaces the keys and the lineages that a running restore may use.
        match self.data_backups.restores.iter().find(|(_, restore)| restore.stage.is_running()) {
            Some((service, _)) => Err(Refusal::Backup(format!(
                "service {service} is being restored; wait until that has ended"
            ))),
            None => Ok(()),
        }
    }

    fn enable_repository(
        &mut self,
        location: &Location,
        recipient: &str,
        events: &mut Vec<Event>,
    ) -> Applied {
        self.check_repository(location, recipient)?;
        if !self.secrets.contains_key(&SecretName::repository()) {
            return Err(Refusal::NoSuchSecret(SecretName::repository()));
        }

        if self.data_backups.enabled().is_some_and(|known| known.location == *location) {
            // The operator may have repaired the store or its keys, so failed runs need not wait for their retries.
            let failed = self.failed_backup_jobs();
            return Ok(self.queue_backup_runs(&failed, events));
        }

        let tables = &mut self.data_backups;
        let is_same_repository =
            tables.repository.as_ref().is_some_and(|known| known.is_same(location, recipient));
        if !is_same_repository {
            tables.lineages.clear();
        }
        tables.repository = Some(Arc::new(Repository {
            location: location.clone(),
            recipient: recipient.to_owned(),
            is_enabled: true,
            since: self.now,
            state_saved: None,
            failure: None,
        }));

        let message = format!("backups go to {}", location.url);
        events.push(self.event(EventKind::BackupRepositoryChanged, message));
        Ok(Effect::TOPOLOGY)
    }

    /// The backup and test jobs whose last run has not succeeded.
    fn failed_backup_jobs(&self) -> Vec<ServiceName> {
        let mut failed = Vec::new();
        for (name, (_, kind)) in &self.data_backups.jobs {
            if *kind != JobKind::Restore
                && let Some(job) = self.job(name)
                && let Some(run) = &job.last_run
                && let Some(end) = &run.end
                && end.result.outcome != RunOutcome::Succeeded
            {
                failed.push(name.clone());
            }
        }
        failed
    }

    fn disable_repository(&mut self, events: &mut Vec<Event>) -> Applied {
        if self.data_backups.enabled().is_none() {
            return Ok(Effect::NONE);
        }

        self.edit_repository(|repository| repository.is_enabled = false)?;
        events.push(self.event(EventKind::BackupRepositoryChanged, "backups were disabled".to_owned()));
        Ok(Effect::TOPOLOGY)
    }

    fn record_saved_state(&mut self, revision: Revision) -> Applied {
        let saved = Some((self.revision.min(revision), self.now));
        self.edit_repository(|repository| {
            // A late report about an earlier revision does not replace that of a later one.
            repository.state_saved = repository.state_saved.max(saved);
            repository.failure = None;
        })
    }

    fn record_repository_failure(&mut self, cause: &str, events: &mut Vec<Event>) -> Applied {
        let cause = stored(cause);

        // The leader retries, so only the first failure of a series is an event.
        if self.data_backups.enabled().is_some_and(|repository| repository.failure.is_none()) {
            let message = format!("the backup repository fails: {cause}");
            events.push(self.event(EventKind::BackupFailed, message).with("error", &cause));
        }

        self.edit_repository(|repository| repository.failure = Some(cause))
    }

    /// Drops a closed lineage that the leader has deleted from the store.
    fn forget_lineage(&mut self, service: &ServiceName, created: Revision) -> Effect {
        let key = (service.clone(), created);
        let is_closed = self.data_backups.lineages.get(&key).is_some_and(|lineage| lineage.closed.is_some());
        if !is_closed {
            return Effect::NONE;
        }

        self.data_backups.lineages.remove(&key);
        // The lineage is gone even if backups were disabled meanwhile.
        self.edit_repository(|repository| repository.failure = None).unwrap_or(Effect::CHANGED)
    }

    fn record_job_report(
        &mut self,
        job: &ServiceName,
        node: NodeId,
        generation: Generation,
        report: &JobReport,
        events: &mut Vec<Event>,
    ) -> Effect {
        let Some((service, kind)) = self.current_backup_job(job, node, generation) else {
            return Effect::NONE;
        };
        let service = service.clone();

        match (kind, report) {
            (JobKind::Restore, _) => self.record_restore(&service, node, report, events),
            (_, JobReport::Ended(outcome)) => self.record_outcome(&service, kind, node, outcome),
            // The state keeps the progress of restores only.
            (_, JobReport::Progress(_)) => return Effect::NONE,
        }

        match report {
            JobReport::Ended(_) => Effect::TOPOLOGY,
            JobReport::Progress(_) => Effect::CHANGED,
        }
    }

    fn record_outcome(&mut self, service: &ServiceName, kind: JobKind, node: NodeId, outcome: &JobOutcome) {
        let revision = self.revision;
        let time = self.now;
        let has_gap = self.open_gap(service).is_some();
        // Up to version 0.5.0, the only problem is a failed expiry, and jobs report only its cause.
        let subject = if self.has_rules(Rules::V0_6) {
            ""
        } else {
            "cannot delete expired backups; check that the store's key may delete: "
        };

        let node = self.node_name(node);
        let Some(lineage) = self.data_backups.open_lineage_mut(service) else { return };
        let Some(node) = node else { return };
        match (kind, outcome) {
            (JobKind::Backup, JobOutcome::BackedUp { backup, oldest, problem })
                if backup.text_bytes() <= MAX_RESULT_BYTES =>
            {
                let until = match lineage.window {
                    None => backup.time,
                    // Only the primary can tell whether the backup follows an open gap.
                    Some((_, until)) if has_gap => until,
                    Some((_, until)) => until.max(backup.time),
                };
                lineage.window = Some((*oldest, until.max(*oldest)));
                lineage.gaps.retain(|(_, end)| end > oldest);

                lineage.first_backup.get_or_insert(revision);
                lineage.backup = Some(backup.clone());
                lineage.backup_failure = problem
                    .as_ref()
                    .map(|text| stored(&format!("it has stored the data, but {subject}{text}")));
            }
            (JobKind::Backup, JobOutcome::Failed(cause)) => lineage.backup_failure = Some(stored(cause)),
            (JobKind::Test, JobOutcome::Tested { label, duration_ms }) => {
                lineage.test =
                    Some(PassedTest { label: stored(label), time, duration_ms: *duration_ms, node });
                lineage.test_failure = None;
                lineage.test_obstacle = None;
            }
            (JobKind::Test, JobOutcome::Untested(cause)) => {
                lineage.test_obstacle = Some(stored(&format!("{node}: {cause}")))
            }
            (JobKind::Test, JobOutcome::Failed(cause)) => {
                lineage.test_failure = Some(stored(&format!("{node}: {cause}")))
            }
            _ => {}
        }
    }

    /// Refuses a change of a job that Muster has generated.
    pub(super) fn check_not_generated(&self, name: &ServiceName) -> Result<(), Refusal> {
        self.check_is_no_release_job(name)?;

        match self.data_backups.jobs.get(name) {
            Some((service, _)) => Err(Refusal::Backup(format!(
                "Muster generates the job {name}; change the key backup of service {service} instead"
            ))),
            None => Ok(()),
        }
    }

    /// A4: refuses a second service with the same pgBackRest stanza. Services that share one already can still be changed.
    pub(super) fn check_stanzas(&self, new: &[ServiceSpec]) -> Result<(), Refusal> {
        if !self.has_rules(Rules::V0_5) {
            return Ok(());
        }

        let stanza_of = |spec: &ServiceSpec| spec.postgres()?.settings.copy.pgbackrest.clone();
        let declared_spec = |name| self.services.get(name).map(|service| &*service.spec);

        for spec in new {
            let Some(own) = stanza_of(spec) else { continue };
            let has_it_already = declared_spec(&spec.name).and_then(stanza_of).as_ref() == Some(&own);
            if has_it_already {
                continue;
            }

            // The specs that all databases have after this command.
            let unchanged =
                self.replica_sets.keys().filter(|name| new.iter().all(|changed| changed.name != **name));
            for other in unchanged.filter_map(declared_spec).chain(new) {
                if other.name != spec.name && stanza_of(other).as_ref() == Some(&own) {
                    let why = format!(
                        "pgbackrest: service {} archives to the stanza {}, and a restore could return the data of either; use another stanza",
                        other.name, own.stanza
                    );
                    return Err(Refusal::InvalidService { service: spec.name.clone(), why });
                }
            }
        }
        Ok(())
    }
}

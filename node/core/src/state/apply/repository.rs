//! Applies the commands of the backup repository, and the reports of its jobs.

mod lineages;
mod recovery;
mod restore_requests;
mod restores;

use std::sync::Arc;

use super::{Applied, Effect};
use crate::event::{Event, EventKind};
use crate::id::{NodeId, SecretName, ServiceName};
use crate::refusal::Refusal;
use crate::repository::{
    JobKind, JobOutcome, JobReport, Location, PassedTest, Repository, RepositoryCommand,
};
use crate::spec::ServiceSpec;
use crate::state::backup::MAX_RESULT_BYTES;
use crate::state::job::RunOutcome;
use crate::state::{State, features};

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
        let now = self.now;
        match command {
            RepositoryCommand::Enable { location, recipient } => {
                self.enable_repository(location, recipient, events)
            }
            RepositoryCommand::Disable if self.data_backups.enabled().is_none() => Ok(Effect::NONE),
            RepositoryCommand::Disable => {
                self.edit_repository(|repository| repository.is_enabled = false)?;
                events
                    .push(self.event(EventKind::BackupRepositoryChanged, "backups were disabled".to_owned()));
                Ok(Effect::TOPOLOGY)
            }
            RepositoryCommand::StateSaved(revision) => {
                let saved = Some((self.revision.min(*revision), now));
                self.edit_repository(|it| (it.state_saved, it.failure) = (it.state_saved.max(saved), None))
            }
            RepositoryCommand::Failed(cause) => {
                if self.data_backups.enabled().is_some_and(|it| it.failure.is_none()) {
                    let message = format!("the backup repository fails: {}", stored(cause));
                    events.push(self.event(EventKind::BackupFailed, message).with("error", stored(cause)));
                }
                self.edit_repository(|repository| repository.failure = Some(stored(cause)))
            }
            RepositoryCommand::Deleted { service, created } => {
                let key = (service.clone(), *created);
                let lineages = &mut self.data_backups.lineages;
                let is_removed = lineages.get(&key).is_some_and(|it| it.closed.is_some())
                    && lineages.remove(&key).is_some();
                Ok(if is_removed {
                    self.edit_repository(|it| it.failure = None).unwrap_or(Effect::CHANGED)
                } else {
                    Effect::NONE
                })
            }
            RepositoryCommand::Advance => {
                let due: Vec<_> = self.due_backup_jobs(now).cloned().collect();
                Ok(self.queue_backup_runs(&due, events))
            }
            RepositoryCommand::Report { node, job, generation, report } => {
                let Some((service, kind)) = self.current_backup_job(job, *node, *generation) else {
                    return Ok(Effect::NONE);
                };
                let service = service.clone();
                match (kind, report) {
                    (JobKind::Restore, _) => self.record_restore(&service, *node, report, events),
                    (_, JobReport::Ended(outcome)) => self.record_outcome(&service, kind, *node, outcome),
                    (_, JobReport::Progress(_)) => return Ok(Effect::NONE),
                }
                Ok(if matches!(report, JobReport::Ended(_)) { Effect::TOPOLOGY } else { Effect::CHANGED })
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
        if self.is_held()
            || (tables.repository.is_none() && tables.restores.is_empty() && tables.jobs.is_empty())
        {
            return false;
        }
        let before = (self.services.clone(), self.data_backups.restores.clone());
        self.advance_restores(events);
        let has_switched = !self.data_backups.restores.ptr_eq(&before.1);
        if is_topology || has_switched {
            self.advance_lineages(events);
            self.retire_backup_jobs(events);
        }
        has_switched || !self.services.ptr_eq(&before.0)
    }

    fn queue_backup_runs(&mut self, jobs: &[ServiceName], events: &mut Vec<Event>) -> Effect {
        let queued = jobs.iter().filter(|job| self.queue_run(job, None, None, events).is_ok()).count();
        if queued > 0 { Effect::TOPOLOGY } else { Effect::NONE }
    }

    fn edit_repository(&mut self, edit: impl FnOnce(&mut Repository)) -> Applied {
        let repository = self.data_backups.repository.as_mut().filter(|it| it.is_enabled);
        let disabled =
            || Refusal::Backup("backups are not enabled; run 'musterctl backup enable'".to_owned());
        edit(Arc::make_mut(repository.ok_or_else(disabled)?));
        Ok(Effect::CHANGED)
    }

    /// Checks that backups can be enabled with these settings.
    ///
    /// # Errors
    /// If they are invalid, or would replace a repository that is in use.
    pub fn check_repository(&self, location: &Location, recipient: &str) -> Result<(), Refusal> {
        self.require_features(features::LEVEL_17_REPOSITORY)?;
        location.store().map_err(|why| Refusal::InvalidSetting { object: "backup repository", why })?;
        if recipient.len() > crate::state::backup::MAX_SCHEDULE_BYTES {
            return Err(Refusal::Limit {
                resource: "bytes in a recipient",
                limit: crate::state::backup::MAX_SCHEDULE_BYTES,
            });
        }
        let known = self.data_backups.repository.as_deref();
        if known.is_some_and(|known| known.is_same(location, recipient)) {
            return Ok(());
        } else if known.is_some_and(|known| known.location.store() == location.store()) {
            return Err(Refusal::Backup(format!(
                "the backups in {} belong to another recovery kit; use that kit, or disable backups and enable them with another path",
                location.url
            )));
        } else if let Some(known) = known.filter(|known| known.is_enabled) {
            return Err(Refusal::Backup(format!(
                "backups already go to {}; use that URL and its recovery kit, or run 'musterctl backup disable' first",
                known.location.url
            )));
        }
        match self.data_backups.restores.iter().find(|(_, it)| it.stage.is_running()) {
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
        } else if self.data_backups.enabled().is_some_and(|known| known.location == *location) {
            // The operator may have repaired the store or its keys, so failed runs need not wait for their retries.
            let has_failed = |job| {
                self.job(job)
                    .and_then(|job| job.last_run.as_ref()?.end.as_ref())
                    .is_some_and(|end| end.result.outcome != RunOutcome::Succeeded)
            };
            let jobs = self
                .data_backups
                .jobs
                .iter()
                .filter(|(job, (_, kind))| *kind != JobKind::Restore && has_failed(*job));
            let failed: Vec<_> = jobs.map(|(job, _)| job.clone()).collect();
            return Ok(self.queue_backup_runs(&failed, events));
        }
        let tables = &mut self.data_backups;
        if !tables.repository.as_ref().is_some_and(|known| known.is_same(location, recipient)) {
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
        events
            .push(self.event(EventKind::BackupRepositoryChanged, format!("backups go to {}", location.url)));
        Ok(Effect::TOPOLOGY)
    }

    fn record_outcome(&mut self, service: &ServiceName, kind: JobKind, node: NodeId, outcome: &JobOutcome) {
        let revision = self.revision;
        let time = self.now;
        let has_gap = self.open_gap(service).is_some();
        // Up to version 0.5.0, the only problem is a failed expiry, and jobs report only its cause.
        let subject = match self.has_features(features::LEVEL_19_SAFE_RESTORES) {
            true => "",
            false => "cannot delete expired backups; check that the store's key may delete: ",
        };
        let Some((node, lineage)) = self.node_name(node).zip(self.data_backups.open_lineage_mut(service))
        else {
            return;
        };
        match (kind, outcome) {
            (JobKind::Backup, JobOutcome::BackedUp { backup, oldest, problem })
                if backup.text_bytes() <= MAX_RESULT_BYTES =>
            {
                // Only the primary can tell whether the backup follows an open gap.
                let until = lineage
                    .window
                    .map_or(backup.time, |(_, until)| if has_gap { until } else { until.max(backup.time) });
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
        self.data_backups.jobs.get(name).map_or(Ok(()), |(service, _)| {
            Err(Refusal::Backup(format!(
                "Muster generates the job {name}; change the key backup of service {service} instead"
            )))
        })
    }

    /// A4: refuses a second service with the same pgBackRest stanza. Services that share one already can still be changed.
    pub(super) fn check_stanzas(&self, new: &[ServiceSpec]) -> Result<(), Refusal> {
        let stanza = |spec: &ServiceSpec| spec.postgres()?.settings.copy.pgbackrest.clone();
        let declared = |name| self.services.get(name).map(|service| &*service.spec);
        for spec in new.iter().filter(|_| self.has_features(features::LEVEL_17_REPOSITORY)) {
            let Some(own) =
                stanza(spec).filter(|own| declared(&spec.name).and_then(stanza).as_ref() != Some(own))
            else {
                continue;
            };
            let unchanged = self.replica_sets.keys().filter(|name| new.iter().all(|it| it.name != **name));
            let mut others =
                unchanged.filter_map(declared).chain(new).filter(|other| other.name != spec.name);
            if let Some(other) = others.find(|other| stanza(other).as_ref() == Some(&own)) {
                let why = format!(
                    "pgbackrest: service {} archives to the stanza {}, and a restore could return the data of either; use another stanza",
                    other.name, own.stanza
                );
                return Err(Refusal::InvalidService { service: spec.name.clone(), why });
            }
        }
        Ok(())
    }
}

//! The part of the repository that one task may use (B4). This is the only place where that access is decided.

use serde::Serialize;

use super::{Access, DataSource, JobKind, JobOrder, Keys, Lineage, Location, RestoreStage, Work};
use crate::id::{Generation, NodeId, SecretName, ServiceName, SlotId, TaskName};
use crate::spec::ServiceSpec;
use crate::spec::replication::NODE_PLACEHOLDER;
use crate::state::State;

/// The right to use one lineage.
#[derive(Debug)]
pub struct Grant {
    /// The secret that holds the [`Keys`].
    pub secret: SecretName,
    location: Location,
    path: String,
    /// `None` for a database.
    job: Option<GrantedJob>,
}

/// A [`JobOrder`] without its credentials.
#[derive(Debug)]
struct GrantedJob {
    service: String,
    data: DataSource,
    work: Work,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Opened {
    Database(Access),
    Job(Box<JobOrder>),
}

impl Grant {
    /// The [`JobOrder`] of a generated job, or the [`Access`] of a database.
    #[must_use]
    pub fn open(self, keys: &Keys) -> impl Serialize + use<> {
        let access = keys.lineage_access(&self.location, &self.path);
        match self.job {
            Some(GrantedJob { service, data, work }) => {
                Opened::Job(Box::new(JobOrder { service, access, data, work }))
            }
            None => Opened::Database(access),
        }
    }
}

/// The data of a service on one node.
fn data_source(state: &State, spec: &ServiceSpec, node: NodeId) -> DataSource {
    let node_name = state.name_of(node);
    let fill_in_node = |path: &mut String| *path = path.replace(NODE_PLACEHOLDER, &node_name);

    if let Some(postgres) = spec.postgres() {
        let mut postgres = postgres.clone();
        fill_in_node(&mut postgres.data);
        if let Some(wal) = &mut postgres.directories.wal {
            fill_in_node(wal);
        }
        return DataSource::Postgres(Box::new(postgres));
    }

    if let Some(task) = spec.replicated_task()
        && let Some(role) = &task.role
        && let Some(exec) = task.driver.as_exec()
    {
        let mut role = role.clone();
        fill_in_node(&mut role.data);
        return DataSource::Role { role, secret_variables: exec.secrets.keys().cloned().collect() };
    }

    DataSource::Volumes(state.volume_data(spec, node))
}

impl State {
    /// The grant for a task of a placement that this node holds, if it uses the repository.
    #[must_use]
    pub fn repository_grant(
        &self,
        node: NodeId,
        slot: &SlotId,
        generation: Generation,
        task: &TaskName,
    ) -> Option<Grant> {
        let placement = self.slots.get(slot)?.placement(generation)?;
        if placement.node != node || placement.is_revoking() {
            return None;
        }

        // A database uses its own lineage, for its WAL.
        let tasks = &self.services.get(&slot.service)?.declaration_of(placement).tasks;
        let driver = &tasks.iter().find(|declared| declared.name == *task)?.driver;
        if driver.as_postgres().is_some() {
            return self.lineage_grant(&slot.service, None);
        }

        // Any other task must be the current attempt of a generated job.
        let (service, kind) = self.current_backup_job(&slot.service, node, generation)?;
        let spec = &self.services.get(service)?.spec;
        let data = data_source(self, spec, node);
        let work = match kind {
            JobKind::Restore => return self.restore_grant(service, node, data),
            JobKind::Test => Work::Test(self.data_backups.open_lineage(service)?.backup.clone()?),
            JobKind::Backup => self.backup_work(&slot.service, service, spec)?,
        };
        self.lineage_grant(service, Some(GrantedJob { service: service.to_string(), data, work }))
    }

    /// The work of the current run of a service's backup job.
    fn backup_work(&self, job: &ServiceName, service: &ServiceName, spec: &ServiceSpec) -> Option<Work> {
        let lineage = self.data_backups.open_lineage(service)?;

        // B9: a run without a tick counts as an operator's, unless the archive has a reason for it.
        let is_scheduled = self.job(job)?.current()?.tick.is_some();
        let archive_needs_backup = self.open_gap(service).is_some()
            || self.archive_report(service).is_some_and(|report| report.needs_backup);

        Some(Work::Backup {
            keep: spec.backup.keep_or_default(),
            tested: lineage.test.as_ref().map(|test| test.label.clone()),
            is_regular: is_scheduled || !archive_needs_backup,
            is_independent: lineage.test_failure.is_some(),
        })
    }

    /// The purpose of an attempt of a generated job, unless it was begun for an earlier lineage or restore.
    pub(crate) fn current_backup_job(
        &self,
        job: &ServiceName,
        node: NodeId,
        generation: Generation,
    ) -> Option<(&ServiceName, JobKind)> {
        let (service, kind) = self.data_backups.jobs.get(job)?;
        let slot = self.slots.get(&SlotId { service: job.clone(), index: 0 })?;
        if slot.placement(generation)?.node != node {
            return None;
        }

        let begun = match kind {
            JobKind::Backup | JobKind::Test => self.data_backups.open_lineage(service)?.created,
            JobKind::Restore => {
                let restore = self.data_backups.restores.get(service)?;
                if restore.stage != RestoreStage::Preparing || restore.prepared.is_some() {
                    return None;
                }
                restore.request
            }
        };

        // The ID of a run is the revision that queued it.
        let run = self.job(job)?.current()?;
        (run.id >= begun).then_some((service, *kind))
    }

    fn lineage_grant(&self, service: &ServiceName, job: Option<GrantedJob>) -> Option<Grant> {
        let repository = self.data_backups.enabled()?;
        let lineage = self.data_backups.open_lineage(service)?;
        Some(Grant {
            secret: SecretName::repository(),
            location: repository.location.clone(),
            path: lineage.path.clone(),
            job,
        })
    }

    fn restore_grant(&self, service: &ServiceName, node: NodeId, data: DataSource) -> Option<Grant> {
        let restore = self.data_backups.restores.get(service)?;
        let source = restore.source.clone();

        // Beside the primary that writes the lineage, the job can archive the latest commits first (B14).
        let primary = if let Some(lineage) = self.written_lineage(&source.path)
            && self.primary_node(&lineage.spec.name) == Some(node)
            && let DataSource::Postgres(spec) = data_source(self, &lineage.spec, node)
        {
            Some(spec)
        } else {
            None
        };
        let work = Work::Restore {
            data: restore.data.clone(),
            to: restore.to,
            accept_loss: restore.accept_loss,
            is_copy: restore.is_copy,
            primary,
            wal_end: source.wal_end,
        };

        let secret =
            if source.is_foreign { SecretName::foreign_repository() } else { SecretName::repository() };
        let job = GrantedJob { service: service.to_string(), data, work };
        Some(Grant { secret, location: source.location, path: source.path, job: Some(job) })
    }

    /// The lineage with this path, if it is open.
    pub(crate) fn written_lineage(&self, path: &str) -> Option<&Lineage> {
        let mut lineages = self.data_backups.lineages.values().map(AsRef::as_ref);
        lineages.find(|lineage| lineage.path == path && lineage.closed.is_none())
    }
}

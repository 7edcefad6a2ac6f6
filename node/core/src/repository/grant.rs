//! The part of the repository that one task may use (B4). This is the only place where that access is decided.

use serde::Serialize;

use super::{Access, DataSource, JobKind, JobOrder, Keys, Location, RestoreStage, Work};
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
    job: Option<(String, DataSource, Work)>,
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
            Some((service, data, work)) => Opened::Job(Box::new(JobOrder { service, access, data, work })),
            None => Opened::Database(access),
        }
    }
}

fn data_source(state: &State, spec: &ServiceSpec, node: NodeId) -> DataSource {
    let fill = |path: &mut String| *path = path.replace(NODE_PLACEHOLDER, &state.name_of(node));
    let task = spec.replicated_task();
    if let Some(mut postgres) = spec.postgres().cloned() {
        std::iter::once(&mut postgres.data).chain(&mut postgres.directories.wal).for_each(fill);
        DataSource::Postgres(Box::new(postgres))
    } else if let Some((mut role, exec)) = task.and_then(|task| task.role.clone().zip(task.driver.as_exec()))
    {
        fill(&mut role.data);
        DataSource::Role { role, secret_variables: exec.secrets.keys().cloned().collect() }
    } else {
        DataSource::Volumes(state.volume_data(spec, node))
    }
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
        let placement =
            self.slots.get(slot)?.placement(generation).filter(|it| it.node == node && !it.is_revoking())?;
        let tasks = &self.services.get(&slot.service)?.declaration_of(placement).tasks;
        let driver = &tasks.iter().find(|it| it.name == *task)?.driver;
        if driver.as_postgres().is_some() {
            return self.lineage_grant(&slot.service, None);
        }
        let (service, kind) = self.current_backup_job(&slot.service, node, generation)?;
        let spec = &self.services.get(service)?.spec;
        let data = data_source(self, spec, node);
        let lineage = self.data_backups.open_lineage(service);
        let work = match kind {
            JobKind::Restore => return self.restore_grant(service, node, data),
            JobKind::Test => Work::Test(lineage?.backup.clone()?),
            JobKind::Backup => Work::Backup {
                keep: spec.backup.keep_or_default(),
                tested: lineage?.test.as_ref().map(|test| test.label.clone()),
                is_regular: self.job(&slot.service)?.current()?.tick.is_some()
                    || (self.open_gap(service).is_none()
                        && self.archive_report(service).is_none_or(|it| !it.needs_backup)),
                is_independent: lineage?.test_failure.is_some(),
            },
        };
        self.lineage_grant(service, Some((service.to_string(), data, work)))
    }

    /// The purpose of an attempt of a generated job, unless it was begun for an earlier lineage or restore.
    pub(crate) fn current_backup_job(
        &self,
        job: &ServiceName,
        node: NodeId,
        generation: Generation,
    ) -> Option<(&ServiceName, JobKind)> {
        let (service, kind) = self.data_backups.jobs.get(job)?;
        self.slots
            .get(&SlotId { service: job.clone(), index: 0 })?
            .placement(generation)
            .filter(|it| it.node == node)?;
        let begun = match kind {
            JobKind::Backup | JobKind::Test => self.data_backups.open_lineage(service)?.created,
            JobKind::Restore => {
                self.data_backups
                    .restores
                    .get(service)
                    .filter(|it| it.stage == RestoreStage::Preparing && it.prepared.is_none())?
                    .request
            }
        };
        (self.job(job)?.current()?.id >= begun).then_some((service, *kind))
    }

    fn lineage_grant(&self, service: &ServiceName, job: Option<(String, DataSource, Work)>) -> Option<Grant> {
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
        let writer =
            self.written_lineage(&source.path).filter(|it| self.primary_node(&it.spec.name) == Some(node));
        let primary = writer.and_then(|lineage| {
            let DataSource::Postgres(spec) = data_source(self, &lineage.spec, node) else { return None };
            Some(spec)
        });
        let work = Work::Restore {
            data: restore.data.clone(),
            to: restore.to,
            accept_loss: restore.accept_loss,
            is_copy: restore.is_copy,
            primary,
            wal_end: source.wal_end,
        };
        Some(Grant {
            secret: if source.is_foreign {
                SecretName::foreign_repository()
            } else {
                SecretName::repository()
            },
            location: source.location,
            path: source.path,
            job: Some((service.to_string(), data, work)),
        })
    }

    /// The lineage with this path, if it is open.
    pub(crate) fn written_lineage(&self, path: &str) -> Option<&super::Lineage> {
        self.data_backups
            .lineages
            .values()
            .map(AsRef::as_ref)
            .find(|it| it.path == path && it.closed.is_none())
    }
}

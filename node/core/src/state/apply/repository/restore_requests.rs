//! Checks and records the requests of `service restore`, and refuses other changes that would conflict with a restore.

use std::sync::Arc;

use crate::calendar::UtcTime;
use crate::event::Event;
use crate::id::ServiceName;
use crate::promotion::upgrade::Stage;
use crate::refusal::Refusal;
use crate::repository::{DataRestore, JobKind, RestoreRequest, RestoreSource, RestoreStage};
use crate::spec::ServiceSpec;
use crate::state::State;
use crate::state::apply::{Applied, Effect};
use crate::time::Timestamp;

fn refusal(name: &ServiceName, why: impl std::fmt::Display) -> Refusal {
    Refusal::Backup(format!("service {name}: {why}"))
}

fn check_can_switch(name: &ServiceName, obstacle: Option<String>) -> Result<(), Refusal> {
    match obstacle {
        Some(obstacle) => {
            Err(refusal(name, format!("it cannot be stopped for other data, because {obstacle}")))
        }
        None => Ok(()),
    }
}

impl State {
    pub(super) fn request_data_restore(
        &mut self,
        name: &ServiceName,
        request: &RestoreRequest,
        events: &mut Vec<Event>,
    ) -> Applied {
        if self.is_held() {
            return Err(Refusal::Restore("finish it before you restore a service".to_owned()));
        }
        let last = self.data_backups.restores.get(name).cloned();
        let RestoreRequest::Start { source, to, accept_loss, copy } = request else {
            self.existing_service(name)?;
            let accepts_loss = *request == RestoreRequest::FinishAcceptingLoss;
            let is_finish = accepts_loss || *request == RestoreRequest::Finish;
            // Kept volumes outlive the removal of their service, and with it the record of its restore.
            if is_finish && last.is_none() && self.volumes.parked.contains_key(name) {
                return self
                    .discard_kept_volumes(name, accepts_loss, events)
                    .map(|()| Effect::TOPOLOGY)
                    .map_err(|why| refusal(name, why));
            }
            let last =
                last.ok_or_else(|| refusal(name, "it has not been restored; see 'musterctl backup status'"))?;

            return if is_finish {
                self.finish_data_restore(name, &last, accepts_loss, events)
            } else {
                self.roll_back_restore(name, &last, events)
            };
        };
        let is_repeated = |last: &DataRestore| match copy {
            Some(_) => last.is_copy && last.source.path == source.path && last.stage != RestoreStage::Failed,
            None => matches!(
                last.stage,
                RestoreStage::Preparing | RestoreStage::Stopping | RestoreStage::Restored
            ),
        };
        if last.as_ref().is_some_and(|last| last.to == *to && is_repeated(last)) {
            return Ok(Effect::NONE);
        }
        self.check_no_restore(name).map_err(|why| refusal(name, why))?;
        self.check_target(source, *to, *accept_loss).map_err(|why| refusal(name, why))?;
        if let Some(spec) =
            copy.as_ref().or(self.services.get(name).map(|it| &it.spec)).filter(|it| !it.volumes.is_empty())
        {
            self.check_volume_restore(spec).map_err(|why| refusal(name, why))?;
        }
        match copy {
            None => self.check_in_place(name, source)?,
            Some(_) if last.as_ref().is_some_and(|last| last.is_copy && last.lacks_data) => {}
            Some(spec)
                if spec.name != *name
                    || self.services.contains_key(name)
                    || self.volumes.sets.contains_key(name) =>
            {
                return Err(refusal(
                    name,
                    "a service or volumes of that name exist; choose another name for the copy",
                ));
            }
            Some(spec) => drop(self.put_services(std::slice::from_ref(spec), None, events)?),
        }
        let mut restore = DataRestore {
            to: *to,
            accept_loss: *accept_loss,
            is_copy: copy.is_some(),
            ..self.new_restore(name, source.clone())
        };
        restore.lacks_data |= copy.is_some();
        if let Some(last) = last {
            restore.discarded.clone_from(&last.discarded);
            restore.lacks_data |= last.lacks_data;
            restore.is_copy |= last.lacks_data && last.is_copy;
            restore.starts_service |= last.lacks_data && last.starts_service;
        }
        self.data_backups.restores.insert(name.clone(), Arc::new(restore));
        self.enter_restore_stage(name, RestoreStage::Preparing, "waiting for a host", events);
        Ok(Effect::TOPOLOGY)
    }

    /// A restore of the latest data, in place.
    pub(super) fn new_restore(&self, name: &ServiceName, source: RestoreSource) -> DataRestore {
        DataRestore {
            request: self.revision,
            since: self.now,
            stage: RestoreStage::Preparing,
            source,
            to: None,
            accept_loss: false,
            is_copy: false,
            lacks_data: self.replica_sets.get(name).is_some_and(|set| !set.is_initialized()),
            starts_service: self.services.get(name).is_some_and(|service| service.wanted),
            data: format!("{name}-restored-{}-{}", self.revision, self.now.0),
            prepared: None,
            waiting_since: None,
            message: String::new(),
            kept: None,
            discarded: Vec::new(),
        }
    }

    /// Refuses to replace a service's data while a restore runs or keeps data.
    pub(in crate::state::apply) fn check_no_restore(&self, name: &ServiceName) -> Result<(), String> {
        match self.data_backups.restores.get(name).map(|restore| restore.stage) {
            Some(stage) if stage.is_running() => Err(format!(
                "a restore is in progress; wait for it, or cancel it with 'musterctl service restore {name} --rollback'"
            )),
            Some(RestoreStage::Restored) => Err(format!(
                "it keeps its data from before its last restore; delete that with 'musterctl service restore {name} \
                 --finish', or if that restore was wrong, use --rollback first"
            )),
            Some(RestoreStage::RolledBack) => Err(format!(
                "it keeps unused data of its last restore; delete that with 'musterctl service restore {name} --finish'"
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Refuses a spec in which a restore or its rollback would not find the data.
    pub(in crate::state::apply) fn check_restore_change(&self, spec: &ServiceSpec) -> Result<(), Refusal> {
        self.check_not_generated(&spec.name)?;
        let Some(old) =
            self.services.get(&spec.name).filter(|_| self.data_backups.restores.contains_key(&spec.name))
        else {
            return Ok(());
        };
        let layout = |spec: &ServiceSpec| {
            let postgres =
                spec.postgres().map(|it| (it.data.clone(), it.directories.clone(), it.programs.version));
            let role = spec.replicated_task().and_then(|task| Some(task.role.as_ref()?.data.clone()));
            (postgres, role, spec.volumes.iter().map(|volume| volume.name.clone()).collect::<Vec<_>>())
        };
        if layout(&old.spec) == layout(spec) {
            return Ok(());
        }
        self.check_no_restore(&spec.name).map_err(|why| {
            refusal(&spec.name, format!("its directories and volumes cannot change, because {why}"))
        })
    }

    /// Refuses to start a service that a restore keeps stopped.
    pub(in crate::state::apply) fn check_may_start(&self, name: &ServiceName) -> Result<(), Refusal> {
        if !self.is_held_for_restore(name) {
            return Ok(());
        }
        let why = self.check_no_restore(name).err();
        Err(refusal(name, why.as_deref().unwrap_or("it has no data; repeat 'musterctl service restore', or remove the service and apply its file to start it empty")))
    }

    /// The job decides from the archive's listing. These are the refusals that the state alone justifies.
    fn check_target(
        &self,
        source: &RestoreSource,
        to: Option<Timestamp>,
        accept_loss: bool,
    ) -> Result<(), String> {
        source.location.store()?;
        if let Some(to) = to.filter(|to| *to > self.now) {
            return Err(format!("{} is in the future; check the time zone, or omit --to", UtcTime(to.0)));
        }
        let has_gap = self.data_backups.gaps.values().any(|gap| gap.archive == source.path && !gap.is_closed);
        let lineage =
            self.data_backups.lineages.values().find(|it| it.path == source.path && has_gap && !accept_loss);
        match lineage.and_then(|it| it.window).filter(|_| to.is_none()) {
            Some((_, until)) => Err(format!(
                "its WAL archive has a gap after {}; wait for the next backup, or add --accept-loss",
                UtcTime(until.0)
            )),
            None => Ok(()),
        }
    }

    fn check_in_place(&self, name: &ServiceName, source: &RestoreSource) -> Result<(), Refusal> {
        let service = self.existing_service(name)?;
        let format = |spec: &ServiceSpec| {
            (spec.backup_method(), spec.postgres().map(|it| it.programs.directory().to_owned()))
        };
        let lineage = self.data_backups.lineages_of(name).find(|it| it.path == source.path);
        let upgrade = self.replica_sets.get(name).and_then(|set| set.upgrade.as_ref()).map(|it| it.stage);
        if service.removing {
            Err(Refusal::BeingRemoved(name.clone()))
        } else if service.spec.backup_method().is_none()
            || lineage.is_some_and(|it| format(&it.spec) != format(&service.spec))
        {
            Err(refusal(
                name,
                "that backup is of another kind of data or another version of PostgreSQL; restore a copy with --as",
            ))
        } else if upgrade
            .is_some_and(|stage| stage.is_offline() || matches!(stage, Stage::Checking | Stage::Upgraded))
        {
            Err(refusal(
                name,
                "its major upgrade is unfinished; run 'musterctl service upgrade' with --finish or --rollback, or restore a copy with --as",
            ))
        } else {
            check_can_switch(name, self.data_switch_obstacle(name, None))
        }
    }

    fn roll_back_restore(
        &mut self,
        name: &ServiceName,
        last: &DataRestore,
        events: &mut Vec<Event>,
    ) -> Applied {
        match last.stage {
            RestoreStage::Preparing | RestoreStage::Stopping => {
                self.cancel_backup_jobs(name, &[JobKind::Restore], "the restore was cancelled", events);
                self.enter_restore_stage(name, RestoreStage::Failed, "it was cancelled", events);
            }
            RestoreStage::Restored => {
                if last.kept.is_none() {
                    self.check_volume_rollback(name).map_err(|why| refusal(name, why))?;
                }
                check_can_switch(name, self.rollback_obstacle(name))?;
                self.enter_restore_stage(name, RestoreStage::Reverting, "", events);
            }
            RestoreStage::Reverting | RestoreStage::RolledBack | RestoreStage::Failed => {
                return Ok(Effect::NONE);
            }
            RestoreStage::Finished => {
                return Err(refusal(
                    name,
                    "it keeps no previous data; restore it to a time before its last restore",
                ));
            }
        }
        Ok(Effect::TOPOLOGY)
    }

    fn finish_data_restore(
        &mut self,
        name: &ServiceName,
        last: &DataRestore,
        accepts_loss: bool,
        events: &mut Vec<Event>,
    ) -> Applied {
        if !last.stage.keeps_data() {
            return self.check_no_restore(name).map(|()| Effect::NONE).map_err(|why| refusal(name, why));
        } else if !self.replica_sets.contains_key(name) {
            self.discard_kept_volumes(name, accepts_loss, events).map_err(|why| refusal(name, why))?;
        } else if self.primary_node(name).is_none() && !accepts_loss {
            return Err(refusal(
                name,
                format!(
                    "the unused data is kept while it has no primary; if you will restore it again, delete that data with \
                     'musterctl service restore {name} --finish --accept-loss'"
                ),
            ));
        }
        self.enter_restore_stage(name, RestoreStage::Finished, "", events);
        Ok(Effect::TOPOLOGY)
    }
}

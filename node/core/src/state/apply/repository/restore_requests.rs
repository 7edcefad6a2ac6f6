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

/// Whether a request repeats the one that began `last`.
fn is_repeated(last: &DataRestore, source: &RestoreSource, to: Option<Timestamp>, is_copy: bool) -> bool {
    if last.to != to {
        return false;
    }
    if is_copy {
        return last.is_copy && last.source.path == source.path && last.stage != RestoreStage::Failed;
    }
    matches!(last.stage, RestoreStage::Preparing | RestoreStage::Stopping | RestoreStage::Restored)
}

/// Whether two specs have their data in the same directories and volumes, for the same version of PostgreSQL.
fn has_same_layout(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let postgres_layout = |spec: &ServiceSpec| {
        let postgres = spec.postgres()?;
        Some((postgres.data.clone(), postgres.directories.clone(), postgres.programs.version))
    };
    let role_directory = |spec: &ServiceSpec| Some(spec.replicated_task()?.role.as_ref()?.data.clone());
    let old_volumes = old.volumes.iter().map(|volume| &volume.name);
    let new_volumes = new.volumes.iter().map(|volume| &volume.name);

    postgres_layout(old) == postgres_layout(new)
        && role_directory(old) == role_directory(new)
        && old_volumes.eq(new_volumes)
}

/// Whether two specs have the same kind of data, and the same programs of PostgreSQL.
fn has_same_format(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let old_programs = old.postgres().map(|postgres| postgres.programs.directory());
    let new_programs = new.postgres().map(|postgres| postgres.programs.directory());
    old.backup_method() == new.backup_method() && old_programs == new_programs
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

        match request {
            RestoreRequest::Start { source, to, accept_loss, copy } => {
                self.start_data_restore(name, source, *to, *accept_loss, copy.as_ref(), events)
            }
            RestoreRequest::RollBack => self.roll_back_restore(name, events),
            RestoreRequest::Finish | RestoreRequest::FinishAcceptingLoss => {
                let accepts_loss = *request == RestoreRequest::FinishAcceptingLoss;
                self.finish_data_restore(name, accepts_loss, events)
            }
        }
    }

    fn start_data_restore(
        &mut self,
        name: &ServiceName,
        source: &RestoreSource,
        to: Option<Timestamp>,
        accept_loss: bool,
        copy: Option<&Arc<ServiceSpec>>,
        events: &mut Vec<Event>,
    ) -> Applied {
        let last = self.data_backups.restores.get(name).cloned();
        if last.as_ref().is_some_and(|last| is_repeated(last, source, to, copy.is_some())) {
            return Ok(Effect::NONE);
        }

        self.check_no_restore(name).map_err(|why| refusal(name, why))?;
        self.check_target(source, to, accept_loss).map_err(|why| refusal(name, why))?;
        if let Some(spec) = copy.or(self.services.get(name).map(|service| &service.spec))
            && !spec.volumes.is_empty()
        {
            self.check_volume_restore(spec).map_err(|why| refusal(name, why))?;
        }

        match copy {
            None => self.check_in_place(name, source)?,
            // An earlier request has created the copy, but its restore has failed.
            Some(_) if last.as_ref().is_some_and(|last| last.is_copy && last.lacks_data) => {}
            Some(spec) => self.create_restore_copy(name, spec, events)?,
        }

        let mut restore = DataRestore { to, accept_loss, ..self.new_restore(name, source.clone()) };
        if copy.is_some() {
            restore.is_copy = true;
            restore.lacks_data = true;
        }
        if let Some(last) = last {
            restore.discarded.clone_from(&last.discarded);
            // The service still waits for its data, so this restore takes the place of the failed one.
            if last.lacks_data {
                restore.lacks_data = true;
                restore.is_copy = restore.is_copy || last.is_copy;
                restore.starts_service = restore.starts_service || last.starts_service;
            }
        }

        self.data_backups.restores.insert(name.clone(), Arc::new(restore));
        self.enter_restore_stage(name, RestoreStage::Preparing, "waiting for a host", events);
        Ok(Effect::TOPOLOGY)
    }

    /// Creates the service for `--as` (B16).
    fn create_restore_copy(
        &mut self,
        name: &ServiceName,
        spec: &Arc<ServiceSpec>,
        events: &mut Vec<Event>,
    ) -> Result<(), Refusal> {
        if self.data.unused(name).is_some() && !self.services.contains_key(name) {
            let why = format!(
                "the data of a removed service has this name; choose another one, or run 'musterctl service delete-data {name}'"
            );
            return Err(refusal(name, why));
        }
        if spec.name != *name || self.services.contains_key(name) || self.volumes.sets.contains_key(name) {
            let why = "a service or volumes of that name exist; choose another name for the copy";
            return Err(refusal(name, why));
        }

        self.put_services(std::slice::from_ref(spec), None, events).map(drop)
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

        let Some(old) = self.services.get(&spec.name) else { return Ok(()) };
        if !self.data_backups.restores.contains_key(&spec.name) || has_same_layout(&old.spec, spec) {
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
        self.check_no_restore(name).map_err(|why| refusal(name, why))?;

        // No restore is running, so the last one has failed.
        let why = "it has no data; repeat 'musterctl service restore', or remove the service and apply its \
                   file to start it empty";
        Err(refusal(name, why))
    }

    /// The job decides from the archive's listing. These are the refusals that the state alone justifies.
    fn check_target(
        &self,
        source: &RestoreSource,
        to: Option<Timestamp>,
        accept_loss: bool,
    ) -> Result<(), String> {
        source.location.store()?;

        match to {
            Some(to) if to > self.now => {
                Err(format!("{} is in the future; check the time zone, or omit --to", UtcTime(to.0)))
            }
            None if !accept_loss => self.check_reaches_latest_data(source),
            Some(_) | None => Ok(()),
        }
    }

    /// Refuses a lineage whose latest commits follow an open gap.
    fn check_reaches_latest_data(&self, source: &RestoreSource) -> Result<(), String> {
        let tables = &self.data_backups;
        let has_gap = tables.gaps.values().any(|gap| gap.archive == source.path && !gap.is_closed);

        if has_gap
            && let Some(lineage) = tables.lineages.values().find(|lineage| lineage.path == source.path)
            && let Some((_, until)) = lineage.window
        {
            return Err(format!(
                "its WAL archive has a gap after {}; wait for the next backup, or add --accept-loss",
                UtcTime(until.0)
            ));
        }
        Ok(())
    }

    fn check_in_place(&self, name: &ServiceName, source: &RestoreSource) -> Result<(), Refusal> {
        let service = self.existing_service(name)?;
        if service.removing {
            return Err(Refusal::BeingRemoved(name.clone()));
        }

        let lineage = self.data_backups.lineages_of(name).find(|lineage| lineage.path == source.path);
        let has_other_format = lineage.is_some_and(|lineage| !has_same_format(&lineage.spec, &service.spec));
        if service.spec.backup_method().is_none() || has_other_format {
            let why = "that backup is of another kind of data or another version of PostgreSQL; restore a \
                       copy with --as";
            return Err(refusal(name, why));
        }

        if let Some(set) = self.replica_sets.get(name)
            && let Some(upgrade) = &set.upgrade
            && (upgrade.stage.is_offline() || matches!(upgrade.stage, Stage::Checking | Stage::Upgraded))
        {
            let why = "its major upgrade is unfinished; run 'musterctl service upgrade' with --finish or \
                       --rollback, or restore a copy with --as";
            return Err(refusal(name, why));
        }

        check_can_switch(name, self.data_switch_obstacle(name, None))
    }

    fn last_restore(&self, name: &ServiceName) -> Result<&DataRestore, Refusal> {
        match self.data_backups.restores.get(name) {
            Some(restore) => Ok(restore),
            None => Err(refusal(name, "it has not been restored; see 'musterctl backup status'")),
        }
    }

    fn roll_back_restore(&mut self, name: &ServiceName, events: &mut Vec<Event>) -> Applied {
        self.existing_service(name)?;
        let last = self.last_restore(name)?;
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
        accepts_loss: bool,
        events: &mut Vec<Event>,
    ) -> Applied {
        self.existing_service(name)?;

        // Kept volumes outlive the removal of their service, and with it the record of its restore.
        if !self.data_backups.restores.contains_key(name) && self.volumes.parked.contains_key(name) {
            self.discard_kept_volumes(name, accepts_loss, events).map_err(|why| refusal(name, why))?;
            return Ok(Effect::TOPOLOGY);
        }

        if !self.last_restore(name)?.stage.keeps_data() {
            self.check_no_restore(name).map_err(|why| refusal(name, why))?;
            return Ok(Effect::NONE);
        }

        if !self.replica_sets.contains_key(name) {
            self.discard_kept_volumes(name, accepts_loss, events).map_err(|why| refusal(name, why))?;
        } else if self.primary_node(name).is_none() && !accepts_loss {
            let why = format!(
                "the unused data is kept while it has no primary; if you will restore it again, delete that data with \
                 'musterctl service restore {name} --finish --accept-loss'"
            );
            return Err(refusal(name, why));
        }

        self.enter_restore_stage(name, RestoreStage::Finished, "", events);
        Ok(Effect::TOPOLOGY)
    }
}

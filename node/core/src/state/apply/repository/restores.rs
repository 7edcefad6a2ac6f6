//! The stages of `service restore` (B14 to B16).

use std::sync::Arc;

use super::stored;
use crate::calendar::UtcTime;
use crate::event::{Event, EventKind};
use crate::id::{NodeId, SecretName, ServiceName};
use crate::promotion::ReplicaSet;
use crate::promotion::upgrade::Stage;
use crate::refusal::Refusal;
use crate::repository::{
    DataRestore, JobKind, JobOutcome, JobReport, RestoreRequest, RestoreSource, RestoreStage,
};
use crate::spec::ServiceSpec;
use crate::spec::job::Overlap;
use crate::state::State;
use crate::state::apply::{Applied, Effect};
use crate::time::Timestamp;

/// The number of discarded copies that a host which was away is still told to delete.
const KEPT_DISCARDED: usize = 16;

fn refusal(name: &ServiceName, why: impl std::fmt::Display) -> Refusal {
    Refusal::Backup(format!("service {name}: {why}"))
}

impl DataRestore {
    fn discard(&mut self, data: String) {
        self.discarded.push(data);
        if self.discarded.len() > KEPT_DISCARDED {
            self.discarded.remove(0);
        }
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
            let is_finish = *request == RestoreRequest::Finish;
            // Kept volumes outlive the removal of their service, and with it the record of its restore.
            if is_finish && last.is_none() && self.volumes.parked.contains_key(name) {
                return self
                    .discard_kept_volumes(name, events)
                    .map(|()| Effect::TOPOLOGY)
                    .map_err(|why| refusal(name, why));
            }
            let last =
                last.ok_or_else(|| refusal(name, "it has not been restored; see 'musterctl backup status'"))?;

            return if is_finish {
                self.finish_data_restore(name, &last, events)
            } else {
                self.roll_back_restore(name, &last, events)
            };
        };
        let is_repeated = |last: &DataRestore| match copy {
            Some(_) => last.is_copy && last.source == *source && last.stage != RestoreStage::Failed,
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
                "it keeps its data from before its last restore; if that restore was wrong, run 'musterctl service restore \
                 {name} --rollback' first; then delete the unused data with --finish"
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
        // A gap at the end of the archive is not visible in its listing.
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
            Ok(())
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
        events: &mut Vec<Event>,
    ) -> Applied {
        if !last.stage.keeps_data() {
            return self.check_no_restore(name).map(|()| Effect::NONE).map_err(|why| refusal(name, why));
        } else if !self.replica_sets.contains_key(name) {
            self.discard_kept_volumes(name, events).map_err(|why| refusal(name, why))?;
        } else if self.primary_node(name).is_none() {
            return Err(refusal(
                name,
                "the unused data is kept while it has no primary; see 'musterctl service show'",
            ));
        }
        self.enter_restore_stage(name, RestoreStage::Finished, "", events);
        Ok(Effect::TOPOLOGY)
    }

    /// The keys of another cluster's repository are kept only while a job reads it.
    fn forget_foreign_keys(&mut self) {
        if !self
            .data_backups
            .restores
            .values()
            .any(|it| it.source.is_foreign && it.stage == RestoreStage::Preparing)
        {
            self.secrets.remove(&SecretName::foreign_repository());
            self.forget_unused_secret_keys();
        }
    }

    /// Drops the records of a removed service. Its lineages stay until they expire.
    pub(in crate::state::apply) fn forget_backups_of(&mut self, name: &ServiceName) {
        self.data_backups.gaps.remove(name);
        self.data_backups.jobs.remove(name);
        if self.data_backups.restores.remove(name).is_some_and(|restore| restore.source.is_foreign) {
            self.forget_foreign_keys();
        }
    }

    fn restore_mut(&mut self, name: &ServiceName) -> Option<&mut DataRestore> {
        self.data_backups.restores.get_mut(name).map(Arc::make_mut)
    }

    /// Begins a stage, and stops or starts the service as that stage requires.
    pub(super) fn enter_restore_stage(
        &mut self,
        name: &ServiceName,
        stage: RestoreStage,
        message: &str,
        events: &mut Vec<Event>,
    ) {
        let is_wanted = self.services.get(name).is_some_and(|service| service.wanted);
        let Some(restore) = self.restore_mut(name) else { return };
        let was_held = restore.holds_service();
        (restore.stage, restore.message) = (stage, stored(message));
        if stage == RestoreStage::Failed {
            restore.discard(restore.data.clone());
        } else if stage == RestoreStage::Finished {
            restore.lacks_data = false;
            restore.kept.take().into_iter().for_each(|kept| restore.discard(kept.id.clone()));
        }
        let (is_held, starts) = (restore.holds_service(), restore.starts_service);
        if is_held && !was_held {
            restore.starts_service = is_wanted;
        }
        let point = UtcTime(restore.prepared.map_or(0, |(_, point)| point.0));
        let text = match stage {
            RestoreStage::Preparing => "is being restored from a backup".to_owned(),
            RestoreStage::Stopping => format!("switches to its data of {point}"),
            RestoreStage::Restored => format!("has its data of {point}, and keeps the previous data"),
            RestoreStage::Reverting => "switches back to its previous data".to_owned(),
            RestoreStage::RolledBack => "has its previous data again, and keeps the restored data".to_owned(),
            RestoreStage::Finished => "has finished its restore".to_owned(),
            RestoreStage::Failed => format!("was not restored: {}", restore.message),
        };
        if restore.source.is_foreign {
            self.forget_foreign_keys();
        }
        let event =
            self.service_event(EventKind::ServiceRestoreChanged, name, format!("service {name} {text}"));
        events.push(event.with("stage", stage.as_str()));
        if is_held {
            self.cancel_backup_jobs(
                name,
                &[JobKind::Backup, JobKind::Test],
                "the service is being restored",
                events,
            );
        }
        if is_held || (was_held && starts) {
            let _is_being_removed = self.set_wanted(name, !is_held, events);
        }
    }

    pub(super) fn record_restore(
        &mut self,
        name: &ServiceName,
        node: NodeId,
        report: &JobReport,
        events: &mut Vec<Event>,
    ) {
        let Some(restore) = self.restore_mut(name) else { return };
        match report {
            JobReport::Progress(text) => restore.message = stored(text),
            JobReport::Ended(JobOutcome::Restored { point }) => {
                restore.prepared = Some((node, *point));
                self.enter_restore_stage(name, RestoreStage::Stopping, "", events);
            }
            JobReport::Ended(JobOutcome::Failed(cause) | JobOutcome::Untested(cause)) => {
                self.enter_restore_stage(name, RestoreStage::Failed, cause, events);
            }
            JobReport::Ended(JobOutcome::BackedUp { .. } | JobOutcome::Tested { .. }) => {}
        }
    }

    pub(super) fn advance_restores(&mut self, events: &mut Vec<Event>) {
        for (name, restore) in
            self.data_backups.restores.clone().iter().filter(|(_, it)| it.stage.is_running())
        {
            let result = match restore.stage == RestoreStage::Preparing {
                true => self.run_restore_job(name, restore, events),
                false => self.switch_data(name, restore, events),
            };
            if let Err(cause) = result {
                let is_rollback = restore.stage == RestoreStage::Reverting;
                self.enter_restore_stage(
                    name,
                    if is_rollback { RestoreStage::Restored } else { RestoreStage::Failed },
                    &cause,
                    events,
                );
            }
        }
    }

    /// Queues the one attempt of a restore. A second one could leave different data under the same ID on another host.
    fn run_restore_job(
        &mut self,
        name: &ServiceName,
        restore: &DataRestore,
        events: &mut Vec<Event>,
    ) -> Result<(), String> {
        let job = JobKind::Restore.job_name(name);
        if let Some(run) = self.job(&job).and_then(|job| job.runs().find(|run| run.id >= restore.request)) {
            return run.end.as_ref().map_or(Ok(()), |end| {
                Err(format!("the job {job} has ended early ({}); repeat the restore", end.result.message))
            });
        }
        let spec = self.services.get(name).map(|service| Arc::clone(&service.spec));
        if !spec.is_some_and(|spec| self.generate_job(&spec, JobKind::Restore)) {
            return Err(format!(
                "the job {job} cannot be created; remove the service of that name, or any other if the cluster is full"
            ));
        }
        self.set_wanted(&job, true, events).map_err(|refusal| refusal.to_string())?;
        self.queue_run(&job, None, Some(Overlap::Replace), events)
            .map_err(|reason| reason.describe().to_owned())
    }

    /// Exchanges the data once nothing uses it. A primary has then stopped, or its lease has expired (P3).
    fn switch_data(
        &mut self,
        name: &ServiceName,
        restore: &DataRestore,
        events: &mut Vec<Event>,
    ) -> Result<(), String> {
        let users = [name.clone(), JobKind::Backup.job_name(name), JobKind::Restore.job_name(name)];
        let placements =
            users.iter().flat_map(|user| self.slots_of(user)).flat_map(|(_, slot)| &slot.placements);
        let (set, is_rollback) =
            (self.replica_sets.get(name).cloned(), restore.stage == RestoreStage::Reverting);
        let is_used = placements.into_iter().any(|it| it.session.is_some());
        if is_used || set.as_ref().is_some_and(|set| set.primary().is_some()) {
            return Ok(());
        }
        let node = restore
            .prepared
            .map(|(node, _)| node)
            .filter(|node| is_rollback || self.session_of(*node).is_some());
        let node = node.ok_or("the host with the restored data was lost; repeat the restore")?;
        let has_switched = match set {
            Some(set) => {
                let next = match restore.kept.as_deref().filter(|_| is_rollback) {
                    // Neither the numbers of timelines nor those of members are used twice (P2, P11).
                    Some(kept) => ReplicaSet {
                        timeline: set.timeline.max(kept.timeline),
                        next_member: set.next_member,
                        is_paused: set.is_paused,
                        ..kept.clone()
                    },
                    None => self.restored_set(&set, &restore.data, node),
                };
                self.replica_sets.insert(name.clone(), Arc::new(next));
                self.restore_mut(name).into_iter().for_each(|restore| restore.kept = Some(Arc::clone(&set)));
                self.drop_vacant_slots(name);
                true
            }
            None if is_rollback => self.switch_to_kept_volumes(name, events)?,
            None => self.switch_to_restored_volumes(name, node, &restore.data, events)?,
        };
        let stage = match (is_rollback, restore.lacks_data) {
            (true, _) => RestoreStage::RolledBack,
            (false, true) => RestoreStage::Finished,
            (false, false) => RestoreStage::Restored,
        };
        if has_switched {
            self.enter_restore_stage(name, stage, "", events);
        }
        Ok(())
    }

    /// A set on the same nodes that adopts the restored data. Its members have new numbers, so that an old standby on a lost host
    /// can never confirm one of its commits (P11).
    fn restored_set(&self, old: &ReplicaSet, id: &str, first: NodeId) -> ReplicaSet {
        let mut set = ReplicaSet {
            next_member: old.next_member,
            timeline: old.timeline,
            is_paused: old.is_paused,
            ..ReplicaSet::new(id.to_owned(), self.now)
        };
        let staying = old.members.values().filter(|member| !member.is_retiring && member.read_only.is_none());
        let others = staying.filter_map(|member| member.node).filter(|node| *node != first);
        for node in std::iter::once(first).chain(others) {
            set.add_member(Some(node));
        }
        set
    }
}

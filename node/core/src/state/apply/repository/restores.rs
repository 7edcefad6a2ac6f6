//! The stages of `service restore` (B14 to B16, B18).

use std::sync::Arc;
use std::time::Duration;

use super::stored;
use crate::calendar::UtcTime;
use crate::event::{Event, EventKind};
use crate::id::{NodeId, SecretName, ServiceName};
use crate::promotion::ReplicaSet;
use crate::repository::{DataRestore, JobKind, JobOutcome, JobReport, RestoreStage};
use crate::spec::job::Overlap;
use crate::state::{State, features};

/// The number of discarded copies that a host which was away is still told to delete.
const KEPT_DISCARDED: usize = 16;
/// How long prepared data waits for an obstacle. A later switch would surprise the operator, and give up every write since.
const OBSTACLE_LIMIT: Duration = Duration::from_secs(3600);
/// How much longer than its `stop_timeout` a service may take to stop, before it is started again with its present data.
const STOP_MARGIN: Duration = Duration::from_secs(60);

const HOST_LOST: &str = "the host with the restored data was lost; repeat the restore";

impl DataRestore {
    fn discard(&mut self, data: String) {
        self.discarded.push(data);
        if self.discarded.len() > KEPT_DISCARDED {
            self.discarded.remove(0);
        }
    }
}

impl State {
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
        // One obstacle after another is a single wait.
        if restore.stage != stage {
            restore.waiting_since = None;
        }
        restore.stage = stage;
        restore.message = stored(message);
        if stage == RestoreStage::Failed {
            restore.discard(restore.data.clone());
        } else if stage == RestoreStage::Finished {
            restore.lacks_data = false;
            restore.kept.take().into_iter().for_each(|kept| restore.discard(kept.id.clone()));
        }
        let is_held = restore.holds_service();
        let starts = restore.starts_service;
        if is_held && !was_held {
            restore.starts_service = is_wanted;
        }
        let point = UtcTime(restore.prepared.map_or(0, |(_, point)| point.0));
        let text = match stage {
            RestoreStage::Preparing if restore.prepared.is_some() => {
                format!("keeps its present data, because its restore is {}", restore.message)
            }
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
                self.begin_switch(name, events);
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
            let result = match (restore.stage == RestoreStage::Preparing, restore.prepared) {
                (true, None) => self.run_restore_job(name, restore, events),
                (true, Some((node, _))) => self.await_obstacle(name, node, events),
                (false, _) => self.switch_data(name, restore, events),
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

    /// The obstacle to a switch to the prepared data. A service without data has nothing to lose by waiting for its hosts.
    fn switch_obstacle(&self, name: &ServiceName) -> Option<String> {
        let restore = self.data_backups.restores.get(name).filter(|restore| !restore.lacks_data)?;
        if restore.stage == RestoreStage::Reverting {
            return self.rollback_obstacle(name);
        }
        self.data_switch_obstacle(name, restore.prepared.map(|(node, _)| node))
    }

    /// Stops the service for the prepared data, or lets it serve for as long as the switch could not finish.
    fn begin_switch(&mut self, name: &ServiceName, events: &mut Vec<Event>) {
        let Some(obstacle) = self.switch_obstacle(name) else {
            return self.enter_restore_stage(name, RestoreStage::Stopping, "", events);
        };
        let message = stored(&format!("waiting: {obstacle}"));
        let Some(restore) = self.data_backups.restores.get(name) else { return };
        if restore.stage != RestoreStage::Preparing || restore.message != message {
            self.enter_restore_stage(name, RestoreStage::Preparing, &message, events);
        }
    }

    fn await_obstacle(
        &mut self,
        name: &ServiceName,
        node: NodeId,
        events: &mut Vec<Event>,
    ) -> Result<(), String> {
        if self.session_of(node).is_none() {
            return Err(HOST_LOST.to_owned());
        }
        self.begin_switch(name, events);
        match self.switch_obstacle(name) {
            Some(obstacle) if self.has_waited(name, OBSTACLE_LIMIT) => {
                Err(format!("it has waited for an hour, because {obstacle}; then repeat the restore"))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Whether the present wait has lasted so long. The first call in a stage begins it.
    fn has_waited(&mut self, name: &ServiceName, limit: Duration) -> bool {
        let now = self.now;
        match self.data_backups.restores.get(name).and_then(|restore| restore.waiting_since) {
            Some(since) if since <= now => now.since(since) >= limit,
            // The cluster time may have been set back.
            Some(_) | None => {
                self.restore_mut(name).into_iter().for_each(|restore| restore.waiting_since = Some(now));
                false
            }
        }
    }

    /// Gives up a switch whose service does not stop.
    fn await_stop(&mut self, name: &ServiceName) -> Result<(), String> {
        let stop_timeout =
            self.services.get(name).map(|service| service.spec.stop_timeout).unwrap_or_default();
        if !self.has_features(features::LEVEL_19_SAFE_RESTORES)
            || !self.has_waited(name, stop_timeout + STOP_MARGIN)
        {
            return Ok(());
        }
        let host = self.users_of_data(name).first().map(|it| format!(" on {}", self.name_of(it.node)));
        Err(format!(
            "its instance{} has not stopped in time; repair that host or switch it off, and repeat the command",
            host.unwrap_or_default()
        ))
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
        let set = self.replica_sets.get(name).cloned();
        let is_rollback = restore.stage == RestoreStage::Reverting;
        let is_used =
            !self.users_of_data(name).is_empty() || set.as_ref().is_some_and(|set| set.primary().is_some());

        // The exchange of volumes takes several entries, and cannot be withdrawn once it has begun.
        if (is_used || set.is_some())
            && let Some(obstacle) = self.switch_obstacle(name)
        {
            if is_rollback {
                return Err(format!("the rollback was given up, because {obstacle}"));
            }
            self.begin_switch(name, events);
            return Ok(());
        }
        if is_used {
            return self.await_stop(name);
        }

        let node = restore
            .prepared
            .map(|(node, _)| node)
            .filter(|node| is_rollback || self.session_of(*node).is_some());
        let node = node.ok_or(HOST_LOST)?;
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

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
use crate::state::State;
use crate::state::rules::Rules;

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

    /// Describes the present stage for an event. The subject of the text is the service.
    fn describe_stage(&self) -> String {
        let point = UtcTime(self.prepared.map_or(0, |(_, point)| point.0));
        match self.stage {
            RestoreStage::Preparing if self.prepared.is_some() => {
                format!("keeps its present data, because its restore is {}", self.message)
            }
            RestoreStage::Preparing => "is being restored from a backup".to_owned(),
            RestoreStage::Stopping => format!("switches to its data of {point}"),
            RestoreStage::Restored => format!("has its data of {point}, and keeps the previous data"),
            RestoreStage::Reverting => "switches back to its previous data".to_owned(),
            RestoreStage::RolledBack => "has its previous data again, and keeps the restored data".to_owned(),
            RestoreStage::Finished => "has finished its restore".to_owned(),
            RestoreStage::Failed => format!("was not restored: {}", self.message),
        }
    }
}

impl State {
    /// The keys of another cluster's repository are kept only while a job reads it.
    fn forget_foreign_keys(&mut self) {
        let mut restores = self.data_backups.restores.values();
        if restores.any(|restore| restore.source.is_foreign && restore.stage == RestoreStage::Preparing) {
            return;
        }

        self.secrets.remove(&SecretName::foreign_repository());
        self.forget_unused_secret_keys();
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
            if let Some(kept) = restore.kept.take() {
                restore.discard(kept.id.clone());
            }
        }

        // The end of a hold starts the service only if it was wanted when the hold began.
        let is_held = restore.holds_service();
        if is_held && !was_held {
            restore.starts_service = is_wanted;
        }
        let starts_now = was_held && !is_held && restore.starts_service;

        let text = format!("service {name} {}", restore.describe_stage());
        if restore.source.is_foreign {
            self.forget_foreign_keys();
        }
        let event = self.service_event(EventKind::ServiceRestoreChanged, name, text);
        events.push(event.with("stage", stage.as_str()));

        if is_held {
            let why = "the service is being restored";
            self.cancel_backup_jobs(name, &[JobKind::Backup, JobKind::Test], why, events);
            let _is_being_removed = self.set_wanted(name, false, events);
        } else if starts_now {
            let _is_being_removed = self.set_wanted(name, true, events);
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
        for (name, restore) in &self.data_backups.restores.clone() {
            let result = match restore.stage {
                RestoreStage::Preparing => match restore.prepared {
                    None => self.run_restore_job(name, restore, events),
                    Some((node, _)) => self.await_obstacle(name, node, events),
                },
                RestoreStage::Stopping | RestoreStage::Reverting => self.switch_data(name, restore, events),
                RestoreStage::Restored
                | RestoreStage::RolledBack
                | RestoreStage::Finished
                | RestoreStage::Failed => continue,
            };

            if let Err(cause) = result {
                // After a failed rollback, the service still has the restored data.
                let is_rollback = restore.stage == RestoreStage::Reverting;
                let stage = if is_rollback { RestoreStage::Restored } else { RestoreStage::Failed };
                self.enter_restore_stage(name, stage, &cause, events);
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

        // This runs again and again during the wait, and only a new obstacle is worth an event.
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

        if let Some(obstacle) = self.switch_obstacle(name)
            && self.has_waited(name, OBSTACLE_LIMIT)
        {
            return Err(format!("it has waited for an hour, because {obstacle}; then repeat the restore"));
        }
        Ok(())
    }

    /// Whether the present wait has lasted so long. The first call in a stage begins it.
    fn has_waited(&mut self, name: &ServiceName, limit: Duration) -> bool {
        let now = self.now;
        match self.data_backups.restores.get(name).and_then(|restore| restore.waiting_since) {
            Some(since) if since <= now => now.since(since) >= limit,
            // The cluster time may have been set back.
            Some(_) | None => {
                if let Some(restore) = self.restore_mut(name) {
                    restore.waiting_since = Some(now);
                }
                false
            }
        }
    }

    /// Gives up a switch whose service does not stop.
    fn await_stop(&mut self, name: &ServiceName) -> Result<(), String> {
        if !self.has_rules(Rules::V0_6) {
            return Ok(());
        }

        let stop_timeout =
            self.services.get(name).map(|service| service.spec.stop_timeout).unwrap_or_default();
        if !self.has_waited(name, stop_timeout + STOP_MARGIN) {
            return Ok(());
        }

        let on_host = match self.users_of_data(name).first() {
            Some(placement) => format!(" on {}", self.name_of(placement.node)),
            None => String::new(),
        };
        Err(format!(
            "its instance{on_host} has not stopped in time; repair that host or switch it off, and repeat the command"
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
            let Some(end) = &run.end else { return Ok(()) };
            // A reported outcome would have ended the preparation.
            return Err(format!(
                "the job {job} has ended early ({}); repeat the restore",
                end.result.message
            ));
        }

        let spec = self.services.get(name).map(|service| Arc::clone(&service.spec));
        let is_generated = match spec {
            Some(spec) => self.generate_job(&spec, JobKind::Restore),
            None => false,
        };
        if !is_generated {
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
        let can_withdraw = is_used || set.is_some();
        if can_withdraw && let Some(obstacle) = self.switch_obstacle(name) {
            if is_rollback {
                return Err(format!("the rollback was given up, because {obstacle}"));
            }
            self.begin_switch(name, events);
            return Ok(());
        }
        if is_used {
            return self.await_stop(name);
        }

        let node = match restore.prepared {
            // A rollback does not need the host with the restored data.
            Some((node, _)) if is_rollback || self.session_of(node).is_some() => node,
            Some(_) | None => return Err(HOST_LOST.to_owned()),
        };

        let has_switched = match set {
            Some(set) => {
                self.switch_replica_set(name, set, restore, node);
                true
            }
            None if is_rollback => self.switch_to_kept_volumes(name, events)?,
            None => self.switch_to_restored_volumes(name, node, &restore.data, events)?,
        };
        if !has_switched {
            return Ok(());
        }

        let stage = if is_rollback {
            RestoreStage::RolledBack
        } else if restore.lacks_data {
            // There is no previous data to keep.
            RestoreStage::Finished
        } else {
            RestoreStage::Restored
        };
        self.enter_restore_stage(name, stage, "", events);
        Ok(())
    }

    /// Replaces the `present` set of a database by one with the restored data, or in a rollback by the kept one, and keeps it.
    fn switch_replica_set(
        &mut self,
        name: &ServiceName,
        present: Arc<ReplicaSet>,
        restore: &DataRestore,
        node: NodeId,
    ) {
        let next = match restore.kept.as_deref() {
            // Neither the numbers of timelines nor those of members are used twice (P2, P11).
            Some(kept) if restore.stage == RestoreStage::Reverting => ReplicaSet {
                timeline: present.timeline.max(kept.timeline),
                next_member: present.next_member,
                is_paused: present.is_paused,
                ..kept.clone()
            },
            Some(_) | None => self.restored_set(&present, &restore.data, node),
        };

        self.replica_sets.insert(name.clone(), Arc::new(next));
        if let Some(restore) = self.restore_mut(name) {
            restore.kept = Some(present);
        }
        self.drop_vacant_slots(name);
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

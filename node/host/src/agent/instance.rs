//! One slot on this node: its desired state, the placement that this host runs for it, and its next step. This module
//! reads no clock and performs no I/O; the reconcile loop supplies the inputs and executes the steps. The core's life
//! cycle makes the decisions, and this module combines them with the guard, its lease and the state.

mod attempt;
mod drain;
mod life;
mod role;
mod steps;
mod suspension;
mod unhealthy;
mod update;
mod wanted;

use std::net::IpAddr;

use muster_core::command::{Observation, StopCause, Stopped};
use muster_core::id::{BootId, Generation, NodeId, SessionId, SlotId, TaskName};
use muster_core::lifecycle::{Report as Seen, TaskEvent, TaskState};
use muster_core::promotion::{self, Activity};
use muster_core::state::slot::InstanceState;
use muster_core::state::task_update::UpdateStage;
use muster_guard::protocol::{Event, ExitHow, TaskReport};
use tokio::time::Instant;

use self::life::Life;
pub(super) use self::steps::{Next, Step, StepResult};
pub(super) use self::unhealthy::Holds;
use self::wanted::PriorStatus;
pub(super) use self::wanted::{Placed, Wanted};
use super::health::{HealthChecks, HealthReport, Target, Verdict};
use super::replica::Runner;
use super::report::Report;
use super::view::GuardView;
use crate::driver::TaskId;

/// An instance as this host sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalInstance {
    pub slot: SlotId,
    /// The generation of its placement.
    pub generation: Generation,
    /// Whether it must never run on two nodes at once.
    pub is_exclusive: bool,
    pub state: InstanceState,
    /// Restarts on this node under this placement.
    pub restarts: u32,
    /// A status message, if there is one.
    pub message: Option<String>,
    /// The process IDs of its running tasks, where the guard has reported them.
    pub pids: Vec<(TaskName, i32)>,
    /// Its `exec` tasks that have a sandbox.
    pub sandboxed: Vec<TaskName>,
    /// Whether its tasks may be frozen (R29). `state` is then that from before the suspension.
    pub is_suspended: bool,
    /// Promotable: the session of its primary role, while clients may be sent to it.
    pub primary_session: Option<SessionId>,
    /// Promotable: whether it is a standby that replicates from a primary.
    pub is_streaming: bool,
    /// The node's address, if it is a loopback address. Other nodes may then run on this machine and use the same ports.
    pub loopback_address: Option<IpAddr>,
}

/// The reconciliation state of one slot.
pub(super) struct Instance {
    slot: SlotId,
    wanted: Wanted,
    guard_boot: Option<BootId>,
    /// Whether `life` is in sync with the guard; false while disconnected.
    is_known: bool,
    life: Option<Life>,
    /// A step is in progress.
    is_busy: bool,
    /// The earliest time of the next step, after the previous one was temporarily refused.
    retry_at: Option<Instant>,
    wake: Option<Instant>,
    /// When the next unhealthy task is restarted.
    restart_at: Option<Instant>,
    holds: Holds,
    /// The lowest [`Holds::ahead`] since a task became unhealthy, and when it was first seen.
    shortest_queue: Option<(u32, Instant)>,
    /// When a task began to wait for a path on the host.
    waits_since: Option<Instant>,
    /// The latest status from the life cycle, and the last status and stop that were reported to the cluster.
    seen: Option<Seen>,
    reported: Option<Seen>,
    reported_stopped: Option<Generation>,
    /// The reason why the guard's clean-up fails.
    unclean: Option<String>,
    /// The latest report of its database.
    replica: Option<(Runner, promotion::Report)>,
    /// The step that starts its database is in progress.
    is_starting_database: bool,
    /// The timeline whose primary was reported to have exited.
    reported_exit: Option<u64>,
}

impl Instance {
    /// Creates a slot for which the guard has no tasks. `guard_boot` is the guard's boot ID while it is connected.
    pub fn new(slot: SlotId, guard_boot: Option<BootId>) -> Self {
        Self {
            slot,
            wanted: Wanted::default(),
            guard_boot,
            is_known: guard_boot.is_some(),
            life: None,
            is_busy: false,
            retry_at: None,
            wake: None,
            restart_at: None,
            holds: Holds::default(),
            shortest_queue: None,
            waits_since: None,
            seen: None,
            reported: None,
            reported_stopped: None,
            unclean: None,
            replica: None,
            is_starting_database: false,
            reported_exit: None,
        }
    }

    /// When to evaluate the slot again, unless an event arrives first.
    pub fn wake(&self) -> Option<Instant> {
        self.wake.into_iter().chain(self.restart_at).min()
    }

    /// Applies the desired state. Returns whether that may require a step.
    pub fn take_state(&mut self, wanted: Wanted) -> bool {
        let old = self.wanted.placed.as_ref();
        let new = wanted.placed.as_ref();

        if old.and_then(|placed| placed.recorded.as_ref()) != new.and_then(|placed| placed.recorded.as_ref())
        {
            // The next status is compared with the new record instead of the last report.
            self.reported = None;
        }

        if let Some(life) = &mut self.life
            && let Some(placed) = new
            && life.generation == placed.generation
        {
            life.follow(&placed.spec, placed.prior_status());
        }

        let goal = |placed: &Placed| (placed.generation, placed.is_revoked);
        if old.map(goal) != new.map(goal) {
            // The retry delay of a start must not delay a stop.
            self.retry_at = None;
        }

        let conditions = |wanted: &Wanted| (wanted.is_paused, wanted.is_held, wanted.is_drilled);
        // An unwanted instance is stopped only once the state is recent enough, so every new state may matter to it.
        let may_matter = new.is_none() || old != new || conditions(&self.wanted) != conditions(&wanted);

        self.wanted = wanted;
        may_matter
    }

    /// Applies the task reports that a newly connected guard has for this slot.
    pub fn take_tasks(&mut self, boot: BootId, reports: &[TaskReport], now: Instant) {
        if self.guard_boot != Some(boot) {
            // All tasks of the previous guard exited with it.
            self.life = None;
            self.reported_stopped = None;
        }
        self.guard_boot = Some(boot);
        self.is_known = true;
        self.retry_at = None;

        let newest = reports.iter().map(|report| report.generation).max();
        if let Some(life) = &mut self.life
            && newest.is_none_or(|generation| generation <= life.generation)
        {
            life.compare(reports, now);
        } else if let Some(generation) = newest {
            self.adopt(reports, generation, now);
        }
    }

    fn adopt(&mut self, reports: &[TaskReport], generation: Generation, now: Instant) {
        let placed = self.wanted.placed.as_ref().filter(|placed| placed.generation == generation);
        let life = match placed {
            Some(placed) if placed.was_failing_checks() => {
                let prior = PriorStatus { was_running: true, ..placed.prior_status() };
                Life::adopted(reports, generation, placed.spec.clone(), prior, now).with_failed_checks(now)
            }
            Some(placed) => {
                Life::adopted(reports, generation, placed.spec.clone(), placed.prior_status(), now)
            }
            None => {
                Life::leftover(&self.slot.service, self.wanted.declared.as_ref(), reports, generation, now)
            }
        };

        self.life = Some(life);
        self.seen = None;
    }

    /// Handles the loss of the connection to the guard.
    pub fn take_guard_lost(&mut self) {
        self.is_known = false;
        self.wake = None;
        self.restart_at = None;
    }

    /// Handles an event about one of the slot's tasks.
    pub fn take_event(&mut self, event: &Event, view: &GuardView, now: Instant) {
        let (Event::TaskStarted { task, generation, .. } | Event::TaskExited { task, generation, .. }) =
            event
        else {
            return;
        };
        let Some(life) = self.life.as_mut().filter(|life| life.generation == *generation) else { return };
        let Some(index) = life.index_of(task) else { return };

        // Either event implies that the clean-up has finished.
        self.unclean = None;
        life.attempt.invalidate();

        match event {
            Event::TaskStarted { pid, .. } => life.started(index, Some(*pid), now),
            Event::TaskExited { lapsed: true, at_boottime_ns, .. } => {
                life.lapsed(index, *at_boottime_ns, now)
            }
            Event::TaskExited { how, at_boottime_ns, killed, out_of_memory, .. } => {
                let placed = self.wanted.placed.as_ref().filter(|placed| placed.generation == *generation);
                let has_lost_lease =
                    placed.is_some_and(|placed| placed.may_end_with_lease() && !placed.has_lease(view));
                // A task that completed just before the freeze must not run again after the resume.
                let has_completed = view.is_suspended() && *how == ExitHow::Code(0);
                if has_lost_lease && !has_completed {
                    // A task that was killed because the lease ended has not failed.
                    life.expect_end(index, now);
                }

                life.ended(index, *how, killed.clone(), *at_boottime_ns, now);
                life.tasks[index].out_of_memory = *out_of_memory;
            }
            Event::LeasePhase { .. } | Event::ReleaseRequested { .. } => {}
        }
    }

    /// Handles a change of a task's health.
    pub fn take_health(&mut self, report: &HealthReport, now: Instant) {
        let Some(life) = &mut self.life else { return };
        let Some(index) = life.index_of(&report.id.task) else { return };
        if life.tasks[index].run != report.run {
            return;
        }

        let happened = match report.verdict.clone() {
            Verdict::CutOff(_) => return,
            Verdict::Healthy => TaskEvent::Health(index, true),
            Verdict::NotYet(why) => TaskEvent::NotYet(index, life.not_yet(index, why)),
            Verdict::Unhealthy(why) => {
                // The life cycle learns of the failure only when the restart is due.
                life.tasks[index].unhealthy = Some(why);
                life.tasks[index].unhealthy_since = Some(now);
                self.shortest_queue = None;
                return;
            }
        };

        life.tasks[index].unhealthy = None;
        life.on(happened, now);
    }

    /// Records why the guard cannot clean up after one of the tasks, or clears that reason. Returns whether it changed.
    pub fn take_unclean(&mut self, why: Option<&String>) -> bool {
        let has_changed = self.unclean.as_ref() != why;
        self.unclean = why.cloned();
        has_changed
    }

    /// The status to report. The instance counts as stopping until its clean-up has succeeded.
    fn seen(&self) -> Option<Seen> {
        let seen = self.with_role(self.seen.clone()?);
        if let Some(why) = &self.unclean {
            return Some(Seen { state: InstanceState::Stopping, message: Some(why.clone()), ..seen });
        }

        let is_up = matches!(seen.state, InstanceState::Starting | InstanceState::Running);
        match self.deferral_message() {
            Some(message) if is_up => {
                Some(Seen { state: InstanceState::Unhealthy, message: Some(message), ..seen })
            }
            _ => Some(seen),
        }
    }

    /// Whether it keeps running only because a disaster recovery holds the cluster: it is not exclusive, and the state
    /// either does not have this placement or has orphaned and revoked it.
    pub fn is_spared(&self) -> bool {
        let is_unknown = self.placed_now().is_none_or(|placed| placed.is_revoked && placed.session.is_none());
        let runs_freely = |life: &Life| !life.is_exclusive && !life.cycle.is_stopped();
        self.wanted.is_held && is_unknown && self.life.as_ref().is_some_and(runs_freely)
    }

    /// Runs health checks for the tasks that should be healthy now.
    pub fn watch_health(&self, checks: &mut HealthChecks) {
        let Some(life) = &self.life else { return };
        let is_service = |placed: &Placed| !placed.is_revoked && placed.spec.job.is_none();
        let is_wanted = self.placed_now().is_some_and(is_service) && life.given_up.is_none();

        for ((task, known), state) in life.spec.tasks.iter().zip(&life.tasks).zip(life.cycle.tasks()) {
            let id = TaskId { slot: self.slot.clone(), task: task.name.clone() };
            match (checks.spec_of(task), state) {
                (Some(health), TaskState::Running { healthy }) if is_wanted => {
                    let target = Target::of(&health.check, task, &life.spec, self.wanted.service_address);
                    let verdict = if known.unhealthy.is_some() { Some(false) } else { *healthy };
                    checks.watch(&id, known.run, &health, &target, verdict);
                    checks.set_suspended(&id, self.is_suspended());
                }
                _ => checks.forget(&id),
            }
        }
    }

    /// The placement in the state, if it is the one that this host has.
    fn placed_now(&self) -> Option<&Placed> {
        let generation = self.life.as_ref()?.generation;
        self.wanted.placed.as_ref().filter(|placed| placed.generation == generation)
    }

    /// The next report for the cluster, unless it has already been sent.
    pub fn report(&mut self, node: NodeId) -> Option<Report> {
        let life = self.life.as_ref()?;
        if life.is_revoked || life.attempt.cause.is_some() {
            self.report_stop(node).map(Report::Stopped)
        } else {
            self.report_status(node).map(Report::Observed)
        }
    }

    /// Reports the stop once for each generation.
    fn report_stop(&mut self, node: NodeId) -> Option<Stopped> {
        let life = self.life.as_ref()?;
        let placed = self.placed_now()?;
        if self.reported_stopped == Some(placed.generation) {
            return None;
        }

        let stopped = Stopped {
            slot: self.slot.clone(),
            node,
            session: placed.session,
            generation: placed.generation,
            guard_boot: self.guard_boot,
            why: stop_cause(life, placed),
        };
        self.reported_stopped = Some(stopped.generation);
        Some(stopped)
    }

    /// Reports the status if the cluster does not have it yet.
    fn report_status(&mut self, node: NodeId) -> Option<Observation> {
        let life = self.life.as_ref()?;
        let placed = self.placed_now()?;
        let updated = self.confirmed_update()?;
        let recorded = placed.recorded.clone()?;
        let recorded = Seen { state: recorded.state, restarts: recorded.restarts, message: recorded.message };
        let seen = self.seen()?;

        // An update of some tasks waits for a report, even for one that repeats the recorded status.
        let is_awaited = placed.update.as_ref().is_some_and(|update| update.stage == UpdateStage::Stopping);
        let is_repetition = match &self.reported {
            Some(reported) => *reported == seen,
            None => !is_awaited && recorded == seen,
        };
        if is_repetition {
            return None;
        }

        let observation = Observation {
            slot: self.slot.clone(),
            node,
            generation: placed.generation,
            state: seen.state,
            restarts: seen.restarts,
            message: seen.message.clone(),
            restarted_for: life.restarted_for.clone(),
            updated,
        };
        self.reported = Some(seen);
        Some(observation)
    }

    /// The instance's status, for `status` and the health endpoints of this host.
    pub fn local(&self) -> Option<LocalInstance> {
        let placed = self.wanted.placed.as_ref()?;

        // The host may still run another generation, whose status and processes are not those of this placement.
        let mut seen = None;
        let mut pids = Vec::new();
        if let Some(life) = &self.life
            && life.generation == placed.generation
        {
            seen = self.seen();
            let tasks = life.spec.tasks.iter().zip(&life.tasks);
            pids = tasks.filter_map(|(spec, known)| Some((spec.name.clone(), known.pid?))).collect();
        }

        let tasks = self.life.iter().flat_map(|life| life.spec.tasks.iter());
        let sandboxed = tasks.filter(|task| task.driver.as_exec().is_some_and(|exec| exec.sandbox.is_some()));
        let is_suspended = self.is_suspended();
        let is_streaming = !placed.is_revoked
            && self.replica_report().is_some_and(|report| report.activity == Activity::Streaming);

        Some(LocalInstance {
            slot: self.slot.clone(),
            generation: placed.generation,
            is_exclusive: placed.is_exclusive(),
            state: seen.as_ref().map_or(InstanceState::Placed, |seen| seen.state),
            restarts: seen.as_ref().map_or(0, |seen| seen.restarts),
            message: seen.and_then(|seen| seen.message),
            pids,
            sandboxed: sandboxed.map(|task| task.name.clone()).collect(),
            is_suspended,
            primary_session: if is_suspended { None } else { self.open_primary() },
            is_streaming,
            loopback_address: self.wanted.loopback_address,
        })
    }
}

/// Why a placement has stopped. A failure counts only if the cluster has not revoked the placement itself.
fn stop_cause(life: &Life, placed: &Placed) -> StopCause {
    if let Some(cause) = &life.attempt.cause {
        return cause.clone();
    }
    if let Some(message) = &life.given_up
        && !placed.is_revoked
    {
        return StopCause::Failed { message: message.clone(), restarts: life.cycle.restart_count() };
    }

    let timeouts: Vec<String> = [life.drain.timeout_message(), life.killed()].into_iter().flatten().collect();
    if timeouts.is_empty() { StopCause::Revoked } else { StopCause::Killed { message: timeouts.join("; ") } }
}

#[cfg(test)]
mod tests;

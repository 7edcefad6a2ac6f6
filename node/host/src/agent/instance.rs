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
        let recorded = |w: &Wanted| w.placed.as_ref().and_then(|p| p.recorded.clone());
        if recorded(&self.wanted) != recorded(&wanted) {
            self.reported = None;
        }
        if let (Some(life), Some(placed)) = (&mut self.life, &wanted.placed)
            && life.generation == placed.generation
        {
            life.follow(&placed.spec, placed.before());
        }
        let ends = |w: &Wanted| w.placed.as_ref().map(|placed| (placed.generation, placed.is_revoked));
        if ends(&self.wanted) != ends(&wanted) {
            // The retry delay of a start must not delay a stop.
            self.retry_at = None;
        }
        // An unwanted instance is stopped only once the state is recent enough, so every new state may matter to it.
        let conditions = |w: &Wanted| (w.is_paused, w.is_held, w.is_drilled);
        let may_matter = wanted.placed.is_none()
            || self.wanted.placed != wanted.placed
            || conditions(&self.wanted) != conditions(&wanted);
        self.wanted = wanted;
        may_matter
    }

    /// Applies the task reports that a newly connected guard has for this slot.
    pub fn take_tasks(&mut self, boot: BootId, reports: &[TaskReport], now: Instant) {
        if self.guard_boot.replace(boot) != Some(boot) {
            // All tasks of the previous guard exited with it.
            self.life = None;
            self.reported_stopped = None;
        }
        self.is_known = true;
        self.retry_at = None;
        let newest = reports.iter().map(|report| report.generation).max();
        match (&mut self.life, newest) {
            (Some(life), newest) if newest.is_none_or(|generation| generation <= life.generation) => {
                life.compare(reports, now);
            }
            (_, None) => {}
            (_, Some(generation)) => self.adopt(reports, generation, now),
        }
    }

    fn adopt(&mut self, reports: &[TaskReport], generation: Generation, now: Instant) {
        let placed = self.wanted.placed.as_ref().filter(|placed| placed.generation == generation);
        let declared = self.wanted.declared.as_ref();
        self.life = Some(match placed {
            Some(placed) if placed.was_failing_checks() => {
                Life::adopted(reports, generation, placed.spec.clone(), (placed.before().0, true), now)
                    .with_failed_checks(now)
            }
            Some(placed) => Life::adopted(reports, generation, placed.spec.clone(), placed.before(), now),
            None => Life::leftover(&self.slot.service, declared, reports, generation, now),
        });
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
                // A task that completed just before the freeze must not run again after the resume.
                let has_completed = view.is_suspended() && *how == ExitHow::Code(0);
                if !has_completed
                    && placed.is_some_and(|placed| placed.may_end_with_lease() && !placed.has_lease(view))
                {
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
        let is_news = self.unclean.as_ref() != why;
        self.unclean = why.cloned();
        is_news
    }

    /// The status to report. The instance counts as stopping until its clean-up has succeeded.
    fn seen(&self) -> Option<Seen> {
        let seen = self.with_role(self.seen.clone()?);
        if let Some(why) = &self.unclean {
            return Some(Seen { state: InstanceState::Stopping, message: Some(why.clone()), ..seen });
        }
        let is_up = matches!(seen.state, InstanceState::Starting | InstanceState::Running);
        let deferred = self.deferral_message().filter(|_| is_up);
        Some(if deferred.is_some() {
            Seen { state: InstanceState::Unhealthy, message: deferred, ..seen }
        } else {
            seen
        })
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
        let placed = self.placed_now()?.clone();
        if life.is_revoked || life.attempt.cause.is_some() {
            if self.reported_stopped.replace(placed.generation) == Some(placed.generation) {
                return None;
            }
            let late = [life.drain.timeout_message(), life.killed()].into_iter().flatten();
            let why = match (&life.given_up, late.reduce(|first, second| format!("{first}; {second}"))) {
                (Some(message), _) if !placed.is_revoked => {
                    StopCause::Failed { message: message.clone(), restarts: life.cycle.restart_count() }
                }
                (_, Some(message)) => StopCause::Killed { message },
                (_, None) => StopCause::Revoked,
            };
            return Some(Report::Stopped(Stopped {
                slot: self.slot.clone(),
                node,
                session: placed.session,
                generation: placed.generation,
                guard_boot: self.guard_boot,
                why: life.attempt.cause.clone().unwrap_or(why),
            }));
        }
        let restarted_for = life.restarted_for.clone();
        let updated = self.confirmed_update()?;
        let is_awaited = placed.update.is_some_and(|update| update.stage == UpdateStage::Stopping);
        let recorded = placed.recorded?;
        let recorded = Seen { state: recorded.state, restarts: recorded.restarts, message: recorded.message };
        let seen = self.seen()?;
        if self.reported.as_ref().or((!is_awaited).then_some(&recorded)) == Some(&seen) {
            return None;
        }
        self.reported = Some(seen.clone());
        Some(Report::Observed(Observation {
            slot: self.slot.clone(),
            node,
            generation: placed.generation,
            state: seen.state,
            restarts: seen.restarts,
            message: seen.message,
            restarted_for,
            updated,
        }))
    }

    /// The instance's status, for `status` and the health endpoints of this host.
    pub fn local(&self) -> Option<LocalInstance> {
        let placed = self.wanted.placed.as_ref()?;
        let life = self.life.as_ref().filter(|life| life.generation == placed.generation);
        let seen = self.seen().filter(|_| life.is_some());
        let pids = life.into_iter().flat_map(|life| life.spec.tasks.iter().zip(&life.tasks));
        let tasks = self.life.iter().flat_map(|life| life.spec.tasks.iter());
        let sandboxed = tasks.filter(|task| task.driver.as_exec().is_some_and(|exec| exec.sandbox.is_some()));
        Some(LocalInstance {
            slot: self.slot.clone(),
            generation: placed.generation,
            is_exclusive: placed.is_exclusive(),
            state: seen.as_ref().map_or(InstanceState::Placed, |seen| seen.state),
            restarts: seen.as_ref().map_or(0, |seen| seen.restarts),
            message: seen.and_then(|seen| seen.message),
            pids: pids.filter_map(|(spec, known)| Some((spec.name.clone(), known.pid?))).collect(),
            sandboxed: sandboxed.map(|task| task.name.clone()).collect(),
            is_suspended: self.is_suspended(),
            primary_session: self.open_primary().filter(|_| !self.is_suspended()),
            is_streaming: !placed.is_revoked
                && self.replica_report().is_some_and(|report| report.activity == Activity::Streaming),
            loopback_address: self.wanted.loopback_address,
        })
    }
}

#[cfg(test)]
mod tests;

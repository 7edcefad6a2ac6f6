//! The role of an instance of a promotable service, as far as it concerns the life cycle of its tasks.

use muster_core::command::Command;
use muster_core::id::{NodeId, SessionId};
use muster_core::lifecycle::{Report as Seen, TaskEvent, TaskState};
use muster_core::promotion::{Activity, Data, Report};
use muster_core::spec::TaskSpec;
use muster_core::state::replica_sets::PromotionCommand;
use muster_core::state::slot::InstanceState;
use tokio::time::Instant;

use super::Instance;
use crate::agent::replica::Runner;
use crate::agent::view::GuardView;
use crate::driver::TaskId;

impl Instance {
    /// The runner of its database, once the start has been completed.
    pub fn runner(&self) -> Option<Runner> {
        if self.is_starting_database {
            return None;
        }

        let life = self.life.as_ref()?;
        let index = life.spec.tasks.iter().position(TaskSpec::is_replicated)?;
        let id = TaskId { slot: self.slot.clone(), task: life.spec.tasks[index].name.clone() };
        let known = &life.tasks[index];
        Some(Runner { id, generation: life.generation, start: known.run, pid: known.pid? })
    }

    /// Handles a report from a runner.
    pub fn take_replica_report(&mut self, runner: Runner, report: Report) {
        if self.runner().as_ref() == Some(&runner) {
            self.replica = Some((runner, report));
        }
    }

    /// The latest report of the runner that is running now.
    pub(super) fn replica_report(&self) -> Option<&Report> {
        let (runner, report) = self.replica.as_ref()?;
        (self.runner().as_ref() == Some(runner)).then_some(report)
    }

    /// The session of the primary, if this run is the primary and clients may be sent to it (P9).
    pub(super) fn open_primary(&self) -> Option<SessionId> {
        let placed = self.placed_now()?;
        let report = self.replica_report()?;
        let primary = placed.primary?;

        let is_elected_run = primary.run == report.run && report.activity == Activity::Primary;
        (is_elected_run && primary.is_open && !placed.is_revoked).then_some(primary.session)
    }

    /// A runner whose disk hangs ends its run without exiting. Its task counts as failed, so that the tasks of the primary are stopped.
    pub(super) fn stop_tasks_of_ended_run(&mut self, now: Instant) {
        let Some(primary) = self.placed_now().and_then(|placed| placed.primary) else { return };
        let has_ended = self.replica_report().is_some_and(|report| report.run != primary.run);
        if !has_ended {
            return;
        }

        let Some(life) = &mut self.life else { return };
        let mut tasks = life.spec.tasks.iter().zip(life.cycle.tasks());
        let runs_primary_task =
            tasks.any(|(task, state)| task.only_primary && matches!(state, TaskState::Running { .. }));
        if runs_primary_task && let Some(index) = life.spec.tasks.iter().position(TaskSpec::is_replicated) {
            life.tasks[index].unhealthy = Some("its server was killed".to_owned());
            life.on(TaskEvent::Health(index, false), now);
        }
    }

    /// P3: reports once that the run which was elected has exited, with every task of the primary.
    pub fn primary_exit(&mut self, node: NodeId, view: &GuardView) -> Option<Command> {
        let life = self.life.as_ref()?;
        let primary = self.placed_now()?.primary?;

        // Only the guard that holds the primary's session knows whether its tasks have exited.
        let is_holder = self.is_known && view.session == Some(primary.session);
        if !is_holder || self.reported_exit == Some(primary.timeline) {
            return None;
        }

        let is_other_run = self.replica_report().is_some_and(|report| report.run != primary.run);
        let has_exited = |(task, state): (&TaskSpec, &TaskState)| match state {
            TaskState::Stopped | TaskState::Over { .. } => true,
            // A run that has not been executed yet cannot have been elected.
            TaskState::Starting => !task.only_primary,
            TaskState::Running { .. } | TaskState::Stopping { .. } => {
                !task.only_primary && (is_other_run || !task.is_replicated())
            }
        };
        if life.spec.replicated_task().is_none()
            || !life.spec.tasks.iter().zip(life.cycle.tasks()).all(has_exited)
        {
            return None;
        }

        self.reported_exit = Some(primary.timeline);
        let command = PromotionCommand::PrimaryExited {
            node,
            timeline: primary.timeline,
            guard_boot: self.guard_boot?,
        };
        Some(Command::Promotion { service: self.slot.service.clone(), command })
    }

    /// An instance whose tasks run counts as running only while its database is the primary or replicates from it.
    pub(super) fn with_role(&self, seen: Seen) -> Seen {
        let has_database = self.life.as_ref().is_some_and(|life| life.spec.replicated_task().is_some());
        if !has_database || seen.state != InstanceState::Running {
            return seen;
        }

        let report = self.replica_report();
        if let Some(problem) = report.and_then(|report| report.problem.clone()) {
            return Seen { state: InstanceState::Unhealthy, message: Some(problem), ..seen };
        }

        let lacks_data = report.is_some_and(|report| !matches!(report.data, Data::Unknown | Data::Present));
        let message = match report.map(|report| report.activity) {
            Some(Activity::Primary | Activity::Streaming) => return seen,
            // A restarted agent reconnects within milliseconds, and restarts a runner that stays silent.
            None if self.runner().is_some_and(|runner| runner.start == 0) => return seen,
            Some(Activity::Starting) if lacks_data => "waiting for a primary to copy from",
            None | Some(Activity::Starting) => "the database is starting",
            Some(Activity::Detached) => "waiting for the election of a primary",
            Some(Activity::Copying) => "preparing the data",
            Some(Activity::Connecting) => "connecting to the primary",
            Some(Activity::Promoting) => "being promoted",
        };
        Seen { state: InstanceState::Starting, message: Some(message.to_owned()), ..seen }
    }
}

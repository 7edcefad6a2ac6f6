//! Runs this node's load balancer under the guard. Its processes are tasks of the slot [`SlotId::balancer`], and are not bound
//! to the lease.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use muster_core::id::{Generation, SessionId, SlotId, TaskName};
use muster_guard::protocol::{
    Binding, ExitHow, LogLines, LogSpec, Refusal, Reply, Request, StartTask, TaskSpec, TaskState,
};

use super::AgentHandle;
use crate::guard_link::GuardError;

const ORDER_TIME: Duration = Duration::from_secs(5);
/// A start may have to read the program from a slow disk.
const START_TIME: Duration = Duration::from_secs(30);
const LOG_BYTES_MAX: u64 = 4 << 20;
const LOG_FILES_KEPT: u32 = 2;
const DEFAULT_USER: &str = "nobody";
/// Guards of earlier protocol versions ignore [`TaskSpec::low_ports`].
const LOW_PORTS_VERSION: u32 = 3;

/// The load balancer's tasks, as the guard lists them.
#[derive(Clone, Debug, Default)]
pub struct BalancerTasks {
    /// The tasks that have not exited, with their process IDs; 0 while there is no process.
    pub alive: BTreeMap<TaskName, i32>,
    /// The tasks that have exited.
    pub exited: BTreeMap<TaskName, ExitHow>,
}

/// A load balancer process to be started.
#[derive(Clone, Debug)]
pub struct BalancerCommand {
    /// Its task, which must not be alive.
    pub task: TaskName,
    /// The program and its arguments.
    pub argv: Vec<String>,
    /// Its environment.
    pub env: BTreeMap<String, String>,
    /// The configured user.
    pub user: Option<String>,
    /// The time between SIGTERM and SIGKILL when the guard stops.
    pub stop_grace_ms: u64,
    /// Whether its log also goes to the journal.
    pub journal: bool,
}

impl AgentHandle {
    /// The log file of the load balancer.
    #[must_use]
    pub fn balancer_log(&self) -> PathBuf {
        self.data_dir.join("logs/balancer.log")
    }

    /// Lists the load balancer's tasks. The guard forgets them once all have exited.
    ///
    /// # Errors
    /// If the guard does not respond.
    pub async fn balancer_tasks(&self) -> Result<BalancerTasks, GuardError> {
        let Reply::Tasks(reports) = self.guard.call(Request::ListTasks, ORDER_TIME).await? else {
            return Err(GuardError::Unexpected);
        };
        let mut tasks = BalancerTasks::default();
        for report in reports.into_iter().filter(|report| report.slot.is_balancer()) {
            match report.state {
                TaskState::Exited { how, .. } => tasks.exited.extend([(report.task, how)]),
                TaskState::Starting => tasks.alive.extend([(report.task, 0)]),
                TaskState::Running { pid } | TaskState::Stopping { pid } => {
                    tasks.alive.extend([(report.task, pid)]);
                }
            }
        }
        if tasks.alive.is_empty() && !tasks.exited.is_empty() {
            self.guard.order(Request::ForgetSlot { slot: SlotId::balancer() }, ORDER_TIME).await?;
        }
        Ok(tasks)
    }

    /// Starts a load balancer process. It gives up root's privileges, except for binding low ports, if the guard can do that.
    ///
    /// # Errors
    /// If the guard refuses or does not respond.
    pub async fn start_balancer(&self, command: &BalancerCommand) -> Result<(), GuardError> {
        let is_root = nix::unistd::geteuid().is_root();
        if command.user.is_some() || !is_root {
            return self.start_balancer_as(command, command.user.as_deref(), is_root).await;
        }
        if self.guard.version() < LOW_PORTS_VERSION {
            tracing::warn!(
                "the load balancer runs as root, because the guard is too old to let {DEFAULT_USER} bind low ports; \
                 upgrade the guard"
            );
            return self.start_balancer_as(command, None, false).await;
        }
        match self.start_balancer_as(command, Some(DEFAULT_USER), true).await {
            Err(GuardError::Refused(
                refusal @ (Refusal::NoSuchUser { .. }
                | Refusal::MayNotBecome { .. }
                | Refusal::CommandNotExecutable { .. }
                | Refusal::BadSpec { .. }),
            )) => {
                tracing::warn!(
                    "the load balancer runs as root, because it cannot run as {DEFAULT_USER}: {refusal}"
                );
                self.start_balancer_as(command, None, false).await
            }
            result => result,
        }
    }

    async fn start_balancer_as(
        &self,
        command: &BalancerCommand,
        user: Option<&str>,
        low_ports: bool,
    ) -> Result<(), GuardError> {
        let path = self.balancer_log().display().to_string();
        let journal = command.journal.then(|| ("SYSLOG_IDENTIFIER".to_owned(), "muster-balancer".to_owned()));
        let spec = TaskSpec {
            argv: command.argv.clone(),
            env: command.env.iter().map(|(name, value)| (name.clone(), value.as_str().into())).collect(),
            user: user.map(str::to_owned),
            low_ports,
            stop_grace_ms: command.stop_grace_ms,
            log: Some(LogSpec { path, max_bytes: LOG_BYTES_MAX, keep: LOG_FILES_KEPT }),
            log_lines: LogLines { times: true, journal: journal.into_iter().collect() },
            ..TaskSpec::default()
        };
        let start = StartTask {
            slot: SlotId::balancer(),
            task: command.task.clone(),
            // The guard runs several tasks of a slot only if they have the same generation.
            generation: Generation(1),
            session: SessionId::default(),
            binding: Binding::Free,
            stop_on_quorum_loss: false,
            spec,
        };
        match self.guard.call(Request::StartTask(Box::new(start)), START_TIME).await? {
            Reply::Started { .. } => Ok(()),
            _ => Err(GuardError::Unexpected),
        }
    }

    /// Kills a load balancer process.
    ///
    /// # Errors
    /// If it has already exited, or the guard does not respond.
    pub async fn kill_balancer(&self, task: TaskName) -> Result<(), GuardError> {
        self.guard.order(Request::StopTask { slot: SlotId::balancer(), task, grace_ms: 0 }, ORDER_TIME).await
    }
}

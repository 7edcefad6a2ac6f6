//! Runs Muster's own long-lived programs under the guard. Each has a slot of its own, and is not bound to the lease.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use muster_core::id::{Generation, ServiceName, SessionId, SlotId, TaskName};
use muster_guard::protocol::{
    Binding, ExitHow, KillMode, LogLines, LogSpec, Refusal, Reply, Request, StartTask, TaskSpec, TaskState,
};

use super::AgentHandle;
use crate::guard_link::GuardError;
use crate::task_logs;

const ORDER_TIME: Duration = Duration::from_secs(5);
/// A start may have to read the program from a slow disk.
const START_TIME: Duration = Duration::from_secs(30);
const LOG_BYTES_MAX: u64 = 4 << 20;
const LOG_FILES_KEPT: u32 = 2;
const DEFAULT_USER: &str = "nobody";

/// A program that outlives the agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Daemon {
    /// `muster balance`.
    Balancer,
    /// `muster run-ingress`.
    Ingress,
    /// `muster run-voter`.
    Voter,
}

impl Daemon {
    /// The slot of its tasks. No service has a slot with this index.
    #[must_use]
    pub fn slot(self) -> SlotId {
        match self {
            Self::Balancer => SlotId::balancer(),
            Self::Ingress => {
                SlotId { service: ServiceName::new("muster-ingress").expect("a valid name"), index: u64::MAX }
            }
            Self::Voter => {
                SlotId { service: ServiceName::new("muster-voter").expect("a valid name"), index: u64::MAX }
            }
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Balancer => "balancer",
            Self::Ingress => "ingress",
            Self::Voter => "voter",
        }
    }
}

/// The tasks of a [`Daemon`], as the guard lists them.
#[derive(Clone, Debug, Default)]
pub struct DaemonTasks {
    /// The tasks that have not exited, with their process IDs; 0 while there is no process.
    pub alive: BTreeMap<TaskName, i32>,
    /// The tasks that have exited.
    pub exited: BTreeMap<TaskName, ExitHow>,
}

/// A process to be started.
#[derive(Clone, Debug)]
pub struct DaemonCommand {
    /// Its kind.
    pub daemon: Daemon,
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
    /// The log file of a daemon.
    #[must_use]
    pub fn daemon_log(&self, daemon: Daemon) -> PathBuf {
        self.data_dir.join(format!("logs/{}.log", daemon.name()))
    }

    /// Whether a guard is connected.
    #[must_use]
    pub fn has_guard(&self) -> bool {
        self.view.borrow().boot.is_some()
    }

    /// Lists the tasks of a daemon. The guard forgets them once all have exited.
    ///
    /// # Errors
    /// If the guard does not respond.
    pub async fn daemon_tasks(&self, daemon: Daemon) -> Result<DaemonTasks, GuardError> {
        let Reply::Tasks(reports) = self.guard.call(Request::ListTasks, ORDER_TIME).await? else {
            return Err(GuardError::Unexpected);
        };
        let mut tasks = DaemonTasks::default();
        let slot = daemon.slot();
        for report in reports.into_iter().filter(|report| report.slot == slot) {
            match report.state {
                TaskState::Exited { how, .. } => tasks.exited.extend([(report.task, how)]),
                TaskState::Starting => tasks.alive.extend([(report.task, 0)]),
                TaskState::Running { pid } | TaskState::Stopping { pid } => {
                    tasks.alive.extend([(report.task, pid)]);
                }
            }
        }
        if tasks.alive.is_empty() && !tasks.exited.is_empty() {
            self.guard.order(Request::ForgetSlot { slot }, ORDER_TIME).await?;
        }
        Ok(tasks)
    }

    /// Starts a process. It gives up root's privileges, except for binding low ports, if the guard can do that.
    ///
    /// # Errors
    /// If the guard refuses or does not respond.
    pub async fn start_daemon(&self, command: &DaemonCommand) -> Result<(), GuardError> {
        let is_root = nix::unistd::geteuid().is_root();
        let name = command.daemon.name();
        if command.daemon == Daemon::Voter {
            // It raises its priority first, and then drops its privileges itself.
            return self.start_daemon_as(command, None, false).await;
        }
        if command.user.is_some() || !is_root {
            return self.start_daemon_as(command, command.user.as_deref(), is_root).await;
        }
        match self.start_daemon_as(command, Some(DEFAULT_USER), true).await {
            Err(GuardError::Refused(
                refusal @ (Refusal::NoSuchUser { .. }
                | Refusal::MayNotBecome { .. }
                | Refusal::CommandNotExecutable { .. }
                | Refusal::BadSpec { .. }),
            )) => {
                tracing::warn!("the {name} runs as root, because it cannot run as {DEFAULT_USER}: {refusal}");
                self.start_daemon_as(command, None, false).await
            }
            result => result,
        }
    }

    async fn start_daemon_as(
        &self,
        command: &DaemonCommand,
        user: Option<&str>,
        low_ports: bool,
    ) -> Result<(), GuardError> {
        let path = self.daemon_log(command.daemon).display().to_string();
        let journal = command
            .journal
            .then(|| ("SYSLOG_IDENTIFIER".to_owned(), format!("muster-{}", command.daemon.name())));
        // The log of the ingress includes the access logs.
        let (max_bytes, keep) = match command.daemon {
            Daemon::Ingress => (task_logs::LOG_BYTES_MAX, task_logs::LOG_FILES_KEPT),
            _ => (LOG_BYTES_MAX, LOG_FILES_KEPT),
        };
        let spec = TaskSpec {
            argv: command.argv.clone(),
            env: command.env.iter().map(|(name, value)| (name.clone(), value.as_str().into())).collect(),
            user: user.map(str::to_owned),
            low_ports,
            // The ingress stops its children itself.
            kill_mode: if command.daemon == Daemon::Ingress { KillMode::Main } else { KillMode::All },
            stop_grace_ms: command.stop_grace_ms,
            stops_last: command.daemon == Daemon::Voter,
            log: Some(LogSpec { path, max_bytes, keep }),
            log_lines: LogLines { times: true, journal: journal.into_iter().collect() },
            ..TaskSpec::default()
        };
        let start = StartTask {
            slot: command.daemon.slot(),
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

    /// Stops a process, and kills it after `grace_ms`.
    ///
    /// # Errors
    /// If it has already exited, or the guard does not respond.
    pub async fn stop_daemon(&self, daemon: Daemon, task: TaskName, grace_ms: u64) -> Result<(), GuardError> {
        self.guard.order(Request::StopTask { slot: daemon.slot(), task, grace_ms }, ORDER_TIME).await
    }
}

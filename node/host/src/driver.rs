//! The driver interface for running tasks. A driver only provides operations; the caller decides which to use and when.

pub(crate) mod backup;
pub mod calls;
mod claim;
mod container;
mod exec;
pub mod exec_session;
pub(crate) mod files;
mod mount;
mod ocf;
pub(crate) mod one_shot;
mod replica;
pub mod under_guard;
mod unit;
pub(crate) mod vip;

use std::time::Duration;

use futures::future::BoxFuture;
pub use muster_base::task::{NoSecrets, SecretSource, SecretValues, StartOrder, TaskId};
use muster_core::id::{Generation, NodeName, TaskName};
use muster_core::spec::{HealthSpec, HostPath, TaskSpec};
use muster_guard::protocol::ExitHow;

pub use self::files::current_task;
use crate::guard_link::GuardError;

/// A task driver. All operations are idempotent. The exit of a task arrives as an event from the guard.
pub trait Driver: Send + Sync {
    /// Starts the task; returns once it runs.
    fn start(&self, order: StartOrder) -> BoxFuture<'_, Result<(), DriverError>>;
    /// Asks the task to stop, and kills it after `grace`. Returns once the stop has been requested.
    fn stop(&self, id: TaskId, grace: Duration) -> BoxFuture<'_, Result<(), DriverError>>;
    /// Kills the task. Returns once the kill has been requested.
    fn kill(&self, id: TaskId) -> BoxFuture<'_, Result<(), DriverError>>;
    /// Runs a command alongside the task. Returns `None` if it timed out and was killed.
    fn check(
        &self,
        id: TaskId,
        argv: Vec<String>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Option<ExitHow>, DriverError>>;
    /// The addresses on which the processes of a task listen; none if they are unknown.
    fn listeners(&self, _id: TaskId) -> BoxFuture<'_, Vec<std::net::SocketAddr>> {
        Box::pin(async { Vec::new() })
    }
    /// The health check of a task. With `None`, a running task counts as healthy.
    fn health(&self, task: &TaskSpec) -> Option<HealthSpec> {
        task.check().cloned()
    }
    /// The description of a failed task's exit status, completed by the cause from its log; `None`: no cause is known.
    /// `order` identifies the task and its secrets, which the result does not contain.
    fn explain(&self, _order: StartOrder, _description: String) -> BoxFuture<'_, Option<String>> {
        Box::pin(async { None })
    }
    /// The remaining time of the host's lease, if it is still valid although most voters have stopped answering.
    fn unrenewed_lease(&self) -> BoxFuture<'_, Option<Duration>> {
        Box::pin(async { None })
    }
    /// Whether the task has reported that it is ready.
    fn is_ready(&self, id: TaskId) -> BoxFuture<'_, Result<bool, DriverError>>;
}

/// Why a driver operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DriverError {
    /// The outcome is unknown until the guard's next welcome.
    #[error(transparent)]
    Unknown(GuardError),
    /// The lease does not allow it now: there is none, or it is another session's.
    #[error("this host has no valid lease for it")]
    NoLease,
    /// This or a higher generation was permanently revoked on this host.
    #[error("generation {0} was permanently revoked on this host")]
    Revoked(Generation),
    /// A task of the slot is still running.
    #[error("generation {0} is still running")]
    Busy(Generation),
    #[error("the task is not running")]
    NotRunning,
    /// The task's secrets are not available now.
    #[error("its secrets are not available yet: {0}")]
    NoSecrets(NoSecrets),
    /// Its files list the members of a service whose instances are not all placed.
    #[error("the members in its files are not known yet: {0}")]
    NoMembers(String),
    /// A required path is missing, or cannot be probed.
    #[error(transparent)]
    NoPath(LookError),
    /// The task as declared can't run on this host.
    #[error(transparent)]
    Cannot(StartProblem),
}

/// Why a task can't be started yet.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LookError {
    /// The host does not meet a requirement of the task.
    #[error("it {0}")]
    Missing(HostPath),
    /// The check of this path or unit has no result yet.
    #[error("the check of {0} timed out")]
    TimedOut(String),
    /// The guard did not respond, or cannot probe now.
    #[error(transparent)]
    Guard(GuardError),
}

/// Why a task cannot be started on a host, as a message for the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot start task {task}: {cause}")]
pub struct StartProblem {
    pub task: TaskName,
    pub cause: Cause,
}

/// The reason why a task cannot start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Cause {
    /// The program does not exist.
    #[error("{0}: no such file")]
    NoSuchProgram(String),
    /// The program is not in PATH.
    #[error("{0}: not found in PATH")]
    NotInPath(String),
    /// The program lacks execute permission, or its file system forbids execution.
    #[error("{0}: not executable")]
    NotExecutable(String),
    #[error("user {user} does not exist on {node}")]
    NoSuchUser { user: String, node: NodeName },
    #[error("group {group} does not exist on {node}")]
    NoSuchGroup { group: String, node: NodeName },
    /// The working directory does not exist or is inaccessible.
    #[error("directory {0} does not exist or can't be entered")]
    NoSuchDirectory(String),
    /// The guard has no privileges.
    #[error("the guard on {node} lacks the privilege to switch to user {user}")]
    MayNotBecome { user: String, node: NodeName },
    /// The stop signal is not a signal.
    #[error("{0} is not a signal")]
    NoSuchSignal(String),
    /// A step of the start failed in the system.
    #[error("{step}: {error}")]
    System {
        /// The step, as a verb phrase.
        step: String,
        /// The operating system's error message.
        error: String,
    },
    /// A file of the task cannot be rendered, validated or written.
    #[error("{0}")]
    File(String),
    /// The guard refuses the start.
    #[error("{0}")]
    Guard(String),
}

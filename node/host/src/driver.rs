//! The driver interface for running tasks. A driver only provides operations; the caller decides which to use and when.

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
mod vip;

use std::time::Duration;

use futures::future::BoxFuture;
pub use muster_base::task::{NoSecrets, SecretSource, SecretValues, StartOrder, TaskId};
use muster_core::id::{Generation, NodeName, TaskName};
use muster_core::spec::{HealthSpec, HostPath, TaskSpec};
use muster_guard::protocol::ExitHow;

pub use self::files::current_task;
use crate::guard_link::GuardError;

/// A driver. All verbs are idempotent, and how a task ends comes as an event of the guard.
pub trait Driver: Send + Sync {
    /// Starts the task; returns once it runs.
    fn start(&self, order: StartOrder) -> BoxFuture<'_, Result<(), DriverError>>;
    /// Asks the task to stop, and kills it after `grace`; returns once it was asked.
    fn stop(&self, id: TaskId, grace: Duration) -> BoxFuture<'_, Result<(), DriverError>>;
    /// Kills the task; returns once the order was given.
    fn kill(&self, id: TaskId) -> BoxFuture<'_, Result<(), DriverError>>;
    /// Runs a command beside the task; `None`: it ran out of time and was killed.
    fn check(
        &self,
        id: TaskId,
        argv: Vec<String>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Option<ExitHow>, DriverError>>;
    /// How the health of a task is judged; none: running is healthy.
    fn health(&self, task: &TaskSpec) -> Option<HealthSpec> {
        task.check().cloned()
    }
    /// The description of a failed task's exit status, completed by the cause from its log; `None`: no cause is known.
    /// `order` identifies the task and its secrets, which the result does not contain.
    fn explain(&self, _order: StartOrder, _description: String) -> BoxFuture<'_, Option<String>> {
        Box::pin(async { None })
    }
    /// Whether the task has said that it is ready.
    fn is_ready(&self, id: TaskId) -> BoxFuture<'_, Result<bool, DriverError>>;
}

/// Why a driver did not do what it was told.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DriverError {
    /// Whether it was done is unknown; the guard's next welcome tells.
    #[error(transparent)]
    Unknown(GuardError),
    /// The lease does not allow it now: there is none, or it is another session's.
    #[error("this host has no valid lease for it")]
    NoLease,
    /// This or a higher generation was ended here for good.
    #[error("generation {0} was permanently revoked on this host")]
    Revoked(Generation),
    /// Something of the slot still runs.
    #[error("generation {0} is still running")]
    Busy(Generation),
    /// The task does not run.
    #[error("the task is not running")]
    NotRunning,
    /// The secrets that it names can't be had now.
    #[error("its secrets are not available yet: {0}")]
    NoSecrets(NoSecrets),
    /// Its files list the members of a service whose instances are not all placed.
    #[error("the members in its files are not known yet: {0}")]
    NoMembers(String),
    /// A path that it needs is missing, or nobody can look for it.
    #[error(transparent)]
    NoPath(LookError),
    /// The task as declared can't run on this host.
    #[error(transparent)]
    Cannot(StartProblem),
}

/// Why a task can't be started yet.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LookError {
    /// The host does not have what it needs.
    #[error("it {0}")]
    Missing(HostPath),
    /// The check of this path or unit has no result yet.
    #[error("the check of {0} timed out")]
    TimedOut(String),
    /// It can't look yet.
    #[error(
        "the guard is an older version that cannot probe paths; upgrade it in place: systemctl reload muster-guard"
    )]
    GuardTooOld,
    /// It did not answer, or can't look now.
    #[error(transparent)]
    Guard(GuardError),
}

/// Why a task can't be started on a host, in words for its operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot start task {task}: {cause}")]
pub struct StartProblem {
    /// Which task.
    pub task: TaskName,
    /// What is in the way.
    pub cause: Cause,
}

/// What is in the way of a task's start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Cause {
    /// The program is not there.
    #[error("{0}: no such file")]
    NoSuchProgram(String),
    /// The program is not in PATH.
    #[error("{0}: not found in PATH")]
    NotInPath(String),
    /// The program has no execute permission, or its file system none.
    #[error("{0}: not executable")]
    NotExecutable(String),
    /// The user is not there.
    #[error("user {user} does not exist on {node}")]
    NoSuchUser {
        /// The user.
        user: String,
        /// The host.
        node: NodeName,
    },
    /// The group is not there.
    #[error("group {group} does not exist on {node}")]
    NoSuchGroup {
        /// The group.
        group: String,
        /// The host.
        node: NodeName,
    },
    /// The directory is not there.
    #[error("directory {0} does not exist or can't be entered")]
    NoSuchDirectory(String),
    /// The guard has no privileges.
    #[error("the guard on {node} lacks the privilege to switch to user {user}")]
    MayNotBecome {
        /// The user.
        user: String,
        /// The host.
        node: NodeName,
    },
    /// The guard does not know all that the task declares.
    #[error(
        "the guard on {node} is an older version that does not support all settings of this task; \
         upgrade it in place on that host: systemctl reload muster-guard"
    )]
    GuardTooOld {
        /// The host.
        node: NodeName,
    },
    /// The stop signal is not a signal.
    #[error("{0} is not a signal")]
    NoSuchSignal(String),
    /// A step of the start failed in the system.
    #[error("{step}: {error}")]
    System {
        /// The step, as a verb phrase.
        step: String,
        /// What the system said.
        error: String,
    },
    /// A file of the task cannot be rendered, validated or written.
    #[error("{0}")]
    File(String),
    /// The guard does not do it.
    #[error("{0}")]
    Guard(String),
}

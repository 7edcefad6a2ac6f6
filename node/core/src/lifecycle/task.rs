//! The state of a task, and how it exited.

use std::time::Duration;

use crate::spec::Restart;

/// The known state of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskState {
    Stopped,
    Starting,
    Running {
        /// The result of the health check; `None` if the task has no check, or none has completed yet.
        healthy: Option<bool>,
    },
    /// It was requested to stop, or was killed.
    Stopping {
        /// When it will be killed.
        kill_at: Duration,
        /// When it was last killed.
        killed: Option<Duration>,
    },
    /// It has exited and is not restarted, unless a task that it depends on is.
    Over {
        /// Whether it succeeded.
        well: bool,
    },
}

impl TaskState {
    /// Whether the task is not running.
    pub(super) fn is_stopped(self) -> bool {
        matches!(self, Self::Stopped | Self::Over { .. })
    }
}

/// How a task exited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Exit {
    /// It exited with this status.
    Status(i32),
    /// It was terminated by this signal.
    Signal(i32),
    /// It could not be started: program not found, no such user, limits.
    NotStarted(String),
}

impl Exit {
    /// Returns whether the task succeeded, if this exit is final under `restart`. `None` means a failure that must be handled.
    pub(super) fn is_over(&self, restart: Restart) -> Option<bool> {
        if matches!(self, Self::NotStarted(_)) {
            return None;
        }
        let well = *self == Self::Status(0);
        match restart {
            Restart::Always => None,
            Restart::OnFailure | Restart::Once => well.then_some(true),
            Restart::Never => Some(well),
        }
    }
}

impl std::fmt::Display for Exit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Status(status) => write!(f, "exited with status {status}"),
            Self::Signal(signal) => write!(f, "was killed by signal {signal}"),
            Self::NotStarted(why) => write!(f, "could not be started: {why}"),
        }
    }
}

/// The beginning of a message about a task's exit. The host finds it in the message to add details.
pub fn describe_exit(task: &impl std::fmt::Display, exit: &Exit) -> String {
    format!("task {task} {exit}")
}

/// The beginning of a message about a failed health check. The host finds it in the message to add the check's output.
pub fn describe_unhealthy(task: &impl std::fmt::Display) -> String {
    format!("task {task} is unhealthy")
}

//! The state of a task, and how it exited.

use std::time::Duration;

use crate::spec::Restart;

/// What is known of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskState {
    /// It does not run.
    Stopped,
    /// It is being started.
    Starting,
    /// It runs.
    Running {
        /// What its health check says; none: it has no check, or none was done yet.
        healthy: Option<bool>,
    },
    /// It was asked to stop, or killed.
    Stopping {
        /// When it will be killed.
        kill_at: Duration,
        /// When it was killed last.
        killed: Option<Duration>,
    },
    /// It has ended and is not started again, unless a task that it depends on is.
    Over {
        /// Whether it did what it should.
        well: bool,
    },
}

impl TaskState {
    /// Whether nothing of it runs.
    pub(super) fn is_stopped(self) -> bool {
        matches!(self, Self::Stopped | Self::Over { .. })
    }
}

/// How a task ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Exit {
    /// With this exit status.
    Status(i32),
    /// By this signal.
    Signal(i32),
    /// It could not be started: program not found, no such user, limits.
    NotStarted(String),
}

impl Exit {
    /// Whether a task that ended like this is over, and if so, whether it did well; none: it failed.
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

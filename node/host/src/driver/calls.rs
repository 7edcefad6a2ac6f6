//! Results and errors of signal, reload and exec calls to running tasks.

use std::time::Duration;

use muster_guard::protocol::Refusal;

use crate::guard_link::GuardError;

/// The guard normally responds immediately.
pub(crate) const ORDER_TIME: Duration = Duration::from_secs(5);

/// The result of a signal or reload that did not fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivered {
    /// The signal was sent, or the reload succeeded.
    Done,
    /// A reload was requested with `SIGHUP` from a runner that does not report results.
    Unconfirmed,
}

/// Why a call to a task failed, as a message for the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The task is not running, or its guard is shutting down.
    #[error("it is not running")]
    NotRunning,
    /// The reload did not succeed.
    #[error("reload failed: {0}")]
    ReloadFailed(String),
    /// The reload has no result yet.
    #[error("no result after {0:.1?}: the task is still starting or reloading; wait longer with --timeout")]
    ReloadPending(Duration),
    /// A local failure on this host, such as an I/O error.
    #[error("{0}")]
    System(String),
    /// Any other refusal, or no response.
    #[error("{0}")]
    Guard(GuardError),
}

impl From<GuardError> for CallError {
    fn from(error: GuardError) -> Self {
        match error {
            GuardError::Refused(Refusal::NoSuchTask | Refusal::Stopping) => Self::NotRunning,
            error => Self::Guard(error),
        }
    }
}

impl From<std::io::Error> for CallError {
    fn from(error: std::io::Error) -> Self {
        Self::System(error.to_string())
    }
}

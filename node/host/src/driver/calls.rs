//! Results and errors of signal, reload and exec calls to running tasks.

use std::time::Duration;

use muster_guard::protocol::Refusal;

use crate::guard_link::GuardError;

/// A guard answers at once.
pub(crate) const ORDER_TIME: Duration = Duration::from_secs(5);

/// The result of a signal or reload that did not fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivered {
    /// The signal was sent, or the reload succeeded.
    Done,
    /// A reload was requested with `SIGHUP` from a runner that does not report results.
    Unconfirmed,
}

/// Why a task could not be called, in words for its operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// It does not run, or its guard is on its way out.
    #[error("it is not running")]
    NotRunning,
    /// The guard doesn't know the request.
    #[error(
        "the guard on that host is an older version that does not support this operation; upgrade it in \
         place there: systemctl reload muster-guard"
    )]
    GuardTooOld,
    /// The task's init doesn't know terminals.
    #[error(
        "it was started by an older version that does not support terminals; upgrade the guard on that \
         host (systemctl reload muster-guard) and restart the service, or omit -t"
    )]
    NoTerminals,
    /// The reload did not succeed.
    #[error("reload failed: {0}")]
    ReloadFailed(String),
    /// The reload has no result yet.
    #[error("no result after {0:.1?}: the task is still starting or reloading; wait longer with --timeout")]
    ReloadPending(Duration),
    /// This host lacks what it takes.
    #[error("{0}")]
    System(String),
    /// Any other refusal, or no answer.
    #[error("{0}")]
    Guard(GuardError),
}

impl From<GuardError> for CallError {
    fn from(error: GuardError) -> Self {
        match error {
            GuardError::Refused(Refusal::NoSuchTask | Refusal::Stopping) => Self::NotRunning,
            GuardError::Refused(Refusal::UnknownRequest { .. }) => Self::GuardTooOld,
            error => Self::Guard(error),
        }
    }
}

impl From<std::io::Error> for CallError {
    fn from(error: std::io::Error) -> Self {
        Self::System(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_guard_is_named_with_the_remedy() {
        let unknown = Refusal::UnknownRequest { reason: "unknown variant `call`".to_owned() };
        let error = CallError::from(GuardError::Refused(unknown));
        assert!(error.to_string().contains("systemctl reload muster-guard"), "{error}");
    }
}

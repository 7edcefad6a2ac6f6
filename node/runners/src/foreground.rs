//! The code shared by the runners of systemd units and resource agents. A runner starts the defined commands in
//! sequence, stays in the foreground, and exits together with the processes it started. All of them are descendants of
//! the runner, and are killed with the task whatever happens to the runner.

pub(crate) mod children;
pub(crate) mod environment;
mod leftovers;
mod patterns;
mod relay;
pub(crate) mod reloads;

use std::io;
use std::time::Duration;

use muster_core::spec::driver::{NOT_UP, UNFIT};
use muster_guard::protocol::ExitHow;
use muster_unit_ocf::unit::Unsupported;

use crate::task_clock::{self, Instant};

/// Precedes the cause of a failed start in the task's log. The agent omits it when it quotes the cause.
pub const NOT_UP_CONTEXT: &str = "it did not come up: ";

/// Why a unit or resource agent could not be run, or has stopped running.
#[derive(Debug, thiserror::Error)]
pub enum ForegroundError {
    /// The unit cannot be read.
    #[error("unit {unit}: {source}")]
    NoUnit { unit: String, source: io::Error },
    /// The unit needs systemd.
    #[error("{unit} can't be run without systemd: {source}")]
    Unfit {
        unit: String,
        /// The unsupported setting.
        source: Unsupported,
    },
    /// The unit only delegates its work to a daemon.
    #[error("{unit}: '{call}' delegates its work to {to}, where it continues when this host loses its lease")]
    HandsOver {
        unit: String,
        /// The command that it calls.
        call: String,
        /// The daemon that does the work.
        to: &'static str,
    },
    /// The resource agent does not support the spec.
    #[error("{agent} cannot be used with these settings: {why}")]
    Misused { agent: String, why: String },
    /// It failed to start.
    #[error("{NOT_UP_CONTEXT}{0}")]
    NotUp(String),
    /// It exited on its own; the cause has already been logged.
    #[error("it exited with status {0}")]
    Ended(u8),
    /// A system operation failed.
    #[error("cannot {step}: {source}")]
    System {
        /// The step, as a verb phrase.
        step: &'static str,
        source: io::Error,
    },
}

impl ForegroundError {
    /// The exit status from which the agent determines the cause.
    #[must_use]
    pub fn exit_status(&self) -> u8 {
        let status = match self {
            Self::NoUnit { .. } | Self::Unfit { .. } | Self::HandsOver { .. } | Self::Misused { .. } => UNFIT,
            Self::NotUp(_) => NOT_UP,
            Self::Ended(status) => return *status,
            Self::System { .. } => 1,
        };
        u8::try_from(status).unwrap_or(1)
    }
}

pub(crate) fn failed(step: &'static str) -> impl Fn(io::Error) -> ForegroundError {
    move |source| ForegroundError::System { step, source }
}

/// The exit status as a shell reports it.
pub(crate) fn status_of(how: ExitHow) -> u8 {
    const SIGNALLED: i32 = 128;
    let status = match how {
        ExitHow::Code(status) => status,
        ExitHow::Signal(signal) => SIGNALLED + signal,
    };
    u8::try_from(status).unwrap_or(u8::MAX)
}

/// The deadline `time` from now; `None` means no deadline.
pub(crate) fn after(time: Option<Duration>) -> Option<Instant> {
    time.and_then(|time| task_clock::now().checked_add(time))
}

pub(crate) fn describe_exit(how: ExitHow) -> String {
    match how {
        ExitHow::Code(status) => format!("exited with status {status}"),
        ExitHow::Signal(signal) => format!("was killed by signal {signal}"),
    }
}

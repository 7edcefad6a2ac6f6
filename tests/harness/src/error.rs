//! The errors of the harness and of test cases.

use std::path::PathBuf;

/// The reason why a case cannot continue.
#[derive(Debug, thiserror::Error)]
pub enum HarnessError {
    /// An operating system error.
    #[error("{operation}: {source}")]
    Io {
        /// The operation that failed.
        operation: String,
        source: std::io::Error,
    },
    /// A tool or one of Muster's commands exited with an error.
    #[error("'{command}' failed with status {status}: {detail}")]
    Tool {
        command: String,
        status: i32,
        /// Its output.
        detail: String,
    },
    /// A wait timed out.
    #[error("waited {waited_ms} ms in vain for {condition}; last: {last}")]
    TimedOut {
        /// The awaited condition.
        condition: String,
        waited_ms: u64,
        /// The last observation.
        last: String,
    },
    /// An agent exited unexpectedly.
    #[error("the agent of {node} ended by itself: {status}")]
    AgentEnded {
        /// The name of its host.
        node: String,
        status: String,
    },
    /// An agent returned an error.
    #[error("{call}: {}", .status.message())]
    Refused {
        /// The name of the call.
        call: &'static str,
        status: Box<tonic::Status>,
    },
    /// A service file of a case is invalid.
    #[error("the service file of the case is wrong: {0}")]
    ServiceFile(String),
    /// There is no such host.
    #[error("there is no host {0}")]
    NoHost(String),
    /// A binary is missing.
    #[error("{} is missing; 'cargo build --workspace' makes it", .0.display())]
    NoBinary(PathBuf),
    /// A guarantee of Muster was broken, or the case's expectation was not met.
    #[error("{0}")]
    Broken(String),
}

impl HarnessError {
    /// Wraps an I/O error with the operation that failed.
    pub fn io(operation: impl Into<String>) -> impl FnOnce(std::io::Error) -> Self {
        let operation = operation.into();
        move |source| Self::Io { operation, source }
    }

    /// Wraps an errno with the operation that failed.
    pub fn errno(operation: impl Into<String>) -> impl FnOnce(nix::errno::Errno) -> Self {
        let operation = operation.into();
        move |errno| Self::Io { operation, source: errno.into() }
    }

    /// A failed expectation.
    pub fn broken(why: impl Into<String>) -> Self {
        Self::Broken(why.into())
    }

    /// There were two holders, a task outlived its lease, or a write was lost. A case that fails this way is never repeated.
    pub fn safety(why: impl std::fmt::Display) -> Self {
        Self::Broken(muster_test_support::safety_violation(why))
    }
}

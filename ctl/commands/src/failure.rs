//! Errors, each with an exit status, a stable code and a remedy.

mod no_agent;
mod object_kind;

use std::time::Duration;

use muster_proto::error_reason::ErrorReason;

use crate::context::ContextError;
use crate::exit::Exit;
use crate::file::FileError;
use crate::time_format;

pub use object_kind::ObjectKind;

/// The note in an error that a write has [`WriteOutcome::Unknown`].
pub const MAY_BE_APPLIED: &str = "the change may have been applied, or may still be applied";
/// The note in an error that a write has [`WriteOutcome::Applied`].
pub const ALREADY_APPLIED: &str = "the command had already applied a change";
/// The note in a hint that only the wait for an applied change has ended.
pub const STILL_IN_PROGRESS: &str = "the operation continues in the cluster";

/// The effect of the writes of a command that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// A write may have reached the log, and may take effect even later.
    Unknown,
    /// A write was applied before a later step failed.
    Applied,
}

impl WriteOutcome {
    /// The value of the field `outcome` of a JSON error.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Applied => "applied",
        }
    }
}

/// The reason why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// An agent returned an error.
    #[error("{message}")]
    Remote {
        /// The stable code.
        code: String,
        message: String,
        /// The suggested remedy.
        hint: Option<String>,
        /// The exit status that the agent specifies.
        exit: Exit,
        /// The cause, if the code has several that are treated differently.
        reason: Option<ErrorReason>,
    },
    /// No agent could be reached.
    #[error("no agent could be reached; tried {}", tried_list(.tried))]
    NoAgent {
        /// Each endpoint and why it failed.
        tried: Vec<(String, String)>,
        /// Whether the operating system did not permit one of the connections.
        is_denied: bool,
    },
    /// Every host has refused the SSH login or the relay.
    #[error("no SSH login was accepted; tried {}", tried_list(.tried))]
    LoginRefused {
        /// Each endpoint, with the output of ssh and the host.
        tried: Vec<(String, String)>,
    },
    /// An agent on another host requires a certificate.
    #[error("{endpoint} requires a client certificate, but none is configured")]
    NoCertificate { endpoint: String },
    /// An agent does not accept the certificate.
    #[error("{endpoint}: {why}")]
    Rejected { endpoint: String, why: String },
    /// The timeout expired.
    #[error("timed out after {}, still waiting for {}", time_format::limit(time_format::as_ms(*.limit)), .waiting_for.join("; "))]
    TimedOut {
        /// The timeout.
        limit: Duration,
        /// The conditions that were not met.
        waiting_for: Vec<String>,
        /// Whether an operation was started that continues after this command exits.
        goes_on: bool,
    },
    /// The awaited condition can no longer be met.
    #[error("{message}")]
    Ended {
        /// The actual outcome.
        message: String,
        /// The suggested remedy.
        hint: Option<String>,
    },
    /// Ctrl-C.
    #[error("interrupted: {0}")]
    Interrupted(&'static str),
    /// A dangerous operation without `--yes`.
    #[error("{act}; confirmation is required")]
    Unconfirmed {
        /// A description of the operation.
        act: String,
    },
    /// The operator declined the confirmation.
    #[error("nothing was changed: the operation was not confirmed")]
    Declined,
    /// A service file is invalid.
    #[error(transparent)]
    File(#[from] FileError),
    /// A file of another program cannot be imported.
    #[error("{message}")]
    Import {
        /// The file and the cause.
        message: String,
        /// The remedy.
        hint: &'static str,
    },
    /// The context could not be resolved.
    #[error(transparent)]
    Context(#[from] ContextError),
    /// A usage error that the argument parser cannot detect.
    #[error("{0}")]
    Usage(String),
    /// No object has that name.
    #[error("there is no {kind} {name}{}", nearest_text(.nearest))]
    NoSuch {
        /// The kind of object.
        kind: ObjectKind,
        name: String,
        /// The most similar existing name.
        nearest: Option<String>,
    },
    /// The cluster has lost its quorum.
    #[error("{0}")]
    NoQuorum(String),
    /// A response that this version cannot read.
    #[error("cannot read the agent's response: {0}")]
    Unreadable(String),
    /// The editor failed.
    #[error("{0}")]
    Editor(String),
    /// The edited text was rejected, and is kept in a file.
    #[error("{failure}")]
    Edited {
        failure: Box<Failure>,
        /// The path of that file.
        kept: std::path::PathBuf,
    },
    /// The command failed after a write that was or may have been applied. It has the code and exit status of its cause.
    #[error("{failure}{}", outcome_text(.failure, *.outcome))]
    AfterWrite {
        failure: Box<Failure>,
        /// The effect of the write.
        outcome: WriteOutcome,
    },
    /// A backup or a key file cannot be read or written.
    #[error("{message}")]
    Backup {
        /// The file, the cause and the remedy.
        message: String,
        /// The exit status.
        exit: Exit,
    },
    /// `setup` has found obstacles, or one of its steps has failed.
    #[error("{message}")]
    Setup {
        /// One line for each host and cause.
        message: String,
        /// The remedy.
        hint: &'static str,
        /// The exit status.
        exit: Exit,
    },
    /// A local read or write failed.
    #[error("{doing}: {source}")]
    Io {
        /// The operation that failed.
        doing: &'static str,
        source: std::io::Error,
    },
}

fn outcome_text(failure: &Failure, outcome: WriteOutcome) -> String {
    // These errors already describe the result of an applied change.
    let is_result = failure.code() == "MU9008"
        || matches!(failure, Failure::TimedOut { goes_on: true, .. } | Failure::Backup { .. });
    match outcome {
        WriteOutcome::Unknown => format!("; {MAY_BE_APPLIED}"),
        WriteOutcome::Applied if is_result => String::new(),
        WriteOutcome::Applied => format!("; {ALREADY_APPLIED}"),
    }
}

fn tried_list(tried: &[(String, String)]) -> String {
    let each: Vec<String> = tried.iter().map(|(where_to, why)| format!("{where_to} ({why})")).collect();
    each.join(", ")
}

fn nearest_text(nearest: &Option<String>) -> String {
    nearest.as_ref().map(|name| format!("; did you mean {name}?")).unwrap_or_default()
}

impl Failure {
    /// The cause that an agent has specified in addition to the code.
    #[must_use]
    pub fn reason(&self) -> Option<ErrorReason> {
        match self {
            Self::Remote { reason, .. } => *reason,
            Self::Edited { failure, .. } | Self::AfterWrite { failure, .. } => failure.reason(),
            _ => None,
        }
    }

    /// The exit status.
    pub fn exit(&self) -> Exit {
        match self {
            Self::Remote { exit, .. } | Self::Backup { exit, .. } | Self::Setup { exit, .. } => *exit,
            Self::NoAgent { .. } => Exit::NoAgent,
            Self::NoCertificate { .. } | Self::Rejected { .. } | Self::LoginRefused { .. } => Exit::Denied,
            Self::TimedOut { .. } => Exit::TimedOut,
            Self::Ended { .. } | Self::Unreadable(_) | Self::Editor(_) | Self::Io { .. } | Self::Declined => {
                Exit::Failed
            }
            Self::Interrupted(_) => Exit::Interrupted,
            Self::Unconfirmed { .. } => Exit::Refused,
            Self::Edited { failure, .. } | Self::AfterWrite { failure, .. } => failure.exit(),
            Self::File(error) => error.exit(),
            Self::Context(_) | Self::Import { .. } => Exit::BadFile,
            Self::Usage(_) => Exit::Usage,
            Self::NoSuch { .. } => Exit::NotFound,
            Self::NoQuorum(_) => Exit::NoQuorum,
        }
    }

    /// The stable code: the agent's own, or one of this command (MU90..).
    pub fn code(&self) -> &str {
        match self {
            Self::Remote { code, .. } => code,
            Self::NoSuch { kind, .. } => kind.code(),
            Self::Usage(_) => "MU9001",
            Self::NoAgent { .. } => "MU9002",
            Self::File(_) | Self::Import { .. } => "MU9003",
            Self::Context(_) => "MU9004",
            Self::TimedOut { .. } => "MU9005",
            Self::Interrupted(_) => "MU9006",
            Self::Unconfirmed { .. } | Self::Declined => "MU9007",
            Self::Ended { .. } => "MU9008",
            Self::NoQuorum(_) => "MU9009",
            Self::Unreadable(_) => "MU9010",
            Self::Editor(_) => "MU9011",
            Self::Edited { failure, .. } | Self::AfterWrite { failure, .. } => failure.code(),
            Self::Io { .. } => "MU9012",
            Self::NoCertificate { .. } => "MU9013",
            Self::Rejected { .. } => "MU9014",
            Self::Backup { .. } => "MU9015",
            Self::Setup { .. } => "MU9016",
            Self::LoginRefused { .. } => "MU9017",
        }
    }

    /// The suggested remedy.
    pub fn hint(&self) -> Option<String> {
        match self {
            Self::Remote { hint, .. } | Self::Ended { hint, .. } => hint.clone(),
            Self::Edited { failure, kept } => {
                let before = failure.hint().map(|hint| hint + "; ").unwrap_or_default();
                Some(format!("{before}your edits are saved in {}", kept.display()))
            }
            Self::AfterWrite { failure, outcome: WriteOutcome::Applied } => failure.hint(),
            Self::AfterWrite { failure, outcome: WriteOutcome::Unknown } => {
                let before = failure.hint().map(|hint| hint + "; ").unwrap_or_default();
                Some(format!("{before}before you repeat the command, look for the change in 'musterctl audit'"))
            }
            Self::NoAgent { tried, is_denied } => Some(no_agent::hint(tried, *is_denied).to_owned()),
            Self::LoginRefused { .. } => Some(no_agent::LOGIN_REFUSED.to_owned()),
            Self::NoCertificate { .. } => Some(
                "specify a context that contains a certificate (--context FILE or MUSTER_CONTEXT), which an \
                 admin can create with 'musterctl user create NAME --role ROLE'; or run this as root on an \
                 agent's host, without --endpoint"
                    .to_owned(),
            ),
            Self::Rejected { .. } => Some(
                "ask an admin to create a new context with 'musterctl user create NAME --role ROLE'; root on \
                 an agent's host needs no certificate"
                    .to_owned(),
            ),
            Self::TimedOut { goes_on: true, .. } => {
                Some(format!("{STILL_IN_PROGRESS}; check its progress with 'musterctl status'"))
            }
            Self::TimedOut { .. } => Some("increase --timeout to wait longer".to_owned()),
            Self::Unconfirmed { .. } => Some("add --yes to confirm".to_owned()),
            Self::File(error) => Some(error.hint().to_owned()),
            Self::Import { hint, .. } | Self::Setup { hint, .. } => Some((*hint).to_owned()),
            Self::Context(error) => Some(error.hint().to_owned()),
            Self::Usage(_) => Some("add --help to any command for usage and examples".to_owned()),
            Self::NoSuch { kind, .. } => Some(kind.hint().to_owned()),
            Self::NoQuorum(_) => Some(
                "nothing can fail over until you restore a majority of the voters; '--stale' shows one agent's \
                 local state; if the voters are permanently lost, see 'muster recover --help'"
                    .to_owned(),
            ),
            Self::Unreadable(_) => Some("use the same version of musterctl as the agents".to_owned()),
            Self::Interrupted(_) | Self::Declined | Self::Editor(_) | Self::Io { .. } | Self::Backup { .. } => None,
        }
    }

    /// The effect of the command's writes, if it may have had one.
    pub fn outcome(&self) -> Option<WriteOutcome> {
        match self {
            Self::AfterWrite { outcome, .. } => Some(*outcome),
            _ => None,
        }
    }

    /// Whether the cluster is temporarily unavailable: no leader, no quorum, no reachable agent, or a timeout.
    pub fn is_unanswered(&self) -> bool {
        matches!(self.exit(), Exit::NoAgent | Exit::TryAgain | Exit::NoQuorum | Exit::TimedOut)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_of_this_command_is_documented() {
        let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/errors/README.md");
        let page = std::fs::read_to_string(path).unwrap();
        for code in 9000..=9017 {
            assert!(page.contains(&format!("\n## MU{code}\n")), "docs/errors/README.md lacks MU{code}");
        }
        let known = |failure: Failure| (9000..=9015).any(|code| failure.code() == format!("MU{code}"));
        assert!(known(Failure::Declined) && known(Failure::Unreadable(String::new())));
    }

    #[test]
    fn timeout_lists_pending_items_and_notes_that_the_operation_continues() {
        let waiting_for = vec!["web/0 (starting)".to_owned(), "web/1 (placed)".to_owned()];
        let failure = Failure::TimedOut { limit: Duration::from_secs(30), waiting_for, goes_on: true };
        let text = "timed out after 30 s, still waiting for web/0 (starting); web/1 (placed)";
        assert_eq!(failure.to_string(), text);
        assert!(failure.hint().is_some_and(|hint| hint.contains("the operation continues")));
        assert_eq!(failure.exit(), Exit::TimedOut);
    }
}

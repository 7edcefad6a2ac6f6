//! Exit statuses. They are stable, because scripts depend on them.

use std::process::ExitCode;

/// The exit status of the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// Done, or nothing to do.
    Done,
    /// Failed.
    Failed,
    /// `plan`: there are changes; `check`: something needs attention.
    Attention,
    /// A usage error.
    Usage,
    /// No agent could be reached.
    NoAgent,
    /// Try again: there is no leader yet.
    TryAgain,
    /// Not allowed.
    Denied,
    /// A file or configuration is invalid.
    BadFile,
    /// No such item.
    NotFound,
    /// No quorum.
    NoQuorum,
    /// Refused as unsafe or because of a conflict.
    Refused,
    /// Exists already.
    Exists,
    /// Timed out.
    TimedOut,
    /// Ctrl-C: the wait was interrupted, and the operation continues.
    Interrupted,
    /// The exit status of the command of `service exec`, or of a job's run.
    OfCommand(u8),
}

impl Exit {
    /// All statuses except `OfCommand`.
    pub const ALL: [Self; 14] = [
        Self::Done,
        Self::Failed,
        Self::Attention,
        Self::Usage,
        Self::NoAgent,
        Self::TryAgain,
        Self::Denied,
        Self::BadFile,
        Self::NotFound,
        Self::NoQuorum,
        Self::Refused,
        Self::Exists,
        Self::TimedOut,
        Self::Interrupted,
    ];

    /// The numeric exit status.
    pub fn code(self) -> u8 {
        match self {
            Self::Done => 0,
            Self::Failed => 1,
            Self::Attention => 2,
            Self::Usage => 64,
            Self::NoAgent => 69,
            Self::TryAgain => 75,
            Self::Denied => 77,
            Self::BadFile => 78,
            Self::NotFound => 105,
            Self::NoQuorum => 106,
            Self::Refused => 107,
            Self::Exists => 108,
            Self::TimedOut => 124,
            Self::Interrupted => 130,
            Self::OfCommand(status) => status,
        }
    }

    /// The status that an agent specifies in `muster-exit`; one that this version does not know is a failure.
    pub fn from_agent(text: &str) -> Self {
        let code = text.trim().parse::<u8>().ok();
        Self::ALL
            .into_iter()
            .find(|exit| Some(exit.code()) == code && *exit != Self::Done)
            .unwrap_or(Self::Failed)
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_statuses_are_those_of_the_contract() {
        let codes = Exit::ALL.map(Exit::code);
        assert_eq!(codes, [0, 1, 2, 64, 69, 75, 77, 78, 105, 106, 107, 108, 124, 130]);
    }

    #[test]
    fn an_agent_names_the_status_but_never_success() {
        assert_eq!(Exit::from_agent("105"), Exit::NotFound);
        assert_eq!(Exit::from_agent("0"), Exit::Failed);
        assert_eq!(Exit::from_agent("99"), Exit::Failed);
        assert_eq!(Exit::from_agent("x"), Exit::Failed);
    }
}

//! The cause of a failed order, as `check` and `route list` show it.

use std::fmt::Display;
use std::time::Duration;

use instant_acme::Problem;
use muster_core::state::ingress::MAX_TEXT_BYTES;

const PROBLEM_PREFIX: &str = "urn:ietf:params:acme:error:";

/// A failure. Its message is one line of at most [`MAX_TEXT_BYTES`], because the CA has written part of it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(super) struct Failure {
    pub kind: FailureKind,
    message: String,
    /// The CA's `Retry-After`.
    pub retry_after: Option<Duration>,
}

/// The failures that need different reactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailureKind {
    /// There was no response, or a server error. The request may have been executed.
    Unavailable,
    /// A rate limit of the CA is exceeded.
    RateLimited,
    /// The CA does not know the account.
    UnknownAccount,
    /// The account may not do this, for example because it is deactivated.
    Unauthorized,
    /// The certificate has been revoked before.
    AlreadyRevoked,
    /// Any other failure.
    Other,
}

impl Failure {
    pub(super) fn new(kind: FailureKind, message: impl Display) -> Self {
        let text = message.to_string();
        let words = text.split(|c: char| c.is_control() || c.is_whitespace()).filter(|word| !word.is_empty());
        let mut message = words.collect::<Vec<_>>().join(" ");
        while message.len() > MAX_TEXT_BYTES {
            message.pop();
        }
        Self { kind, message, retry_after: None }
    }

    pub(super) fn other(message: impl Display) -> Self {
        Self::new(FailureKind::Other, message)
    }

    /// Repeats the CA's own message.
    pub(super) fn of_problem(problem: &Problem) -> Self {
        let name = problem.r#type.as_deref().unwrap_or("error");
        let name = name.strip_prefix(PROBLEM_PREFIX).unwrap_or(name);
        let kind = match name {
            "rateLimited" => FailureKind::RateLimited,
            "accountDoesNotExist" => FailureKind::UnknownAccount,
            "unauthorized" => FailureKind::Unauthorized,
            "alreadyRevoked" => FailureKind::AlreadyRevoked,
            _ => FailureKind::Other,
        };
        let details =
            problem.detail.iter().chain(problem.subproblems.iter().filter_map(|it| it.detail.as_ref()));
        let details: Vec<&str> = details.map(String::as_str).collect();
        let remedy =
            if name == "externalAccountRequired" { "; set acme.eab_key_id and acme.eab_secret" } else { "" };
        Self::new(kind, format!("the CA reported \"{name}\": {}{remedy}", details.join("; ")))
    }

    /// Names the step that failed.
    pub(super) fn during(self, step: impl Display) -> Self {
        Self { retry_after: self.retry_after, ..Self::new(self.kind, format!("{step}: {self}")) }
    }
}

impl From<instant_acme::Error> for Failure {
    fn from(error: instant_acme::Error) -> Self {
        use instant_acme::Error;
        match error {
            Error::Api(problem) => Self::of_problem(&problem),
            Error::Other(error) => error.downcast::<Self>().map_or_else(Self::other, |failure| *failure),
            Error::Json(error) => Self::other(format!("the server's response is not valid ACME: {error}")),
            Error::Timeout(_) => Self::other("the CA did not complete the order in time"),
            other => Self::other(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_one_bounded_line() {
        assert_eq!(Failure::other("a\r\n\u{1b}[2J\u{2028}b\n").to_string(), "a [2J b");
        let long = Failure::other("ä".repeat(MAX_TEXT_BYTES)).during("st").during("e");
        assert_eq!(long.to_string().len(), MAX_TEXT_BYTES - 1);
    }
}

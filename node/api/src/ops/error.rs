//! The error type of all operations.

use muster_auth::api_error::{ApiError, is_without_leader};
use tonic::Status;

/// The result of an operation.
pub(crate) type OpResult<T> = Result<T, OpError>;

/// The reason why an operation failed.
#[derive(Debug)]
pub(crate) enum OpError {
    /// This agent rejected the request or could not complete it.
    Local(ApiError),
    /// A peer returned this error, or the connection to it failed. It is relayed unchanged, because an agent of another
    /// version may use error codes that this one lacks.
    Relayed(Status),
    /// This agent cannot continue a stream. The error has no code, so clients reconnect as after a lost connection.
    Interrupted(&'static str),
}

impl OpError {
    /// Returns the message, without the code and the hint.
    pub fn message(&self) -> String {
        match self {
            Self::Local(error) => error.to_string(),
            Self::Relayed(status) => status.message().to_owned(),
            Self::Interrupted(reason) => (*reason).to_owned(),
        }
    }

    /// Returns whether the operation failed because no leader with a quorum was found.
    pub fn is_without_leader(&self) -> bool {
        match self {
            Self::Local(error) => matches!(error, ApiError::NoLeader(_) | ApiError::NoQuorum { .. }),
            Self::Relayed(status) => is_without_leader(status),
            Self::Interrupted(_) => false,
        }
    }
}

impl<E: Into<ApiError>> From<E> for OpError {
    fn from(error: E) -> Self {
        Self::Local(error.into())
    }
}

impl From<OpError> for Status {
    fn from(error: OpError) -> Self {
        match error {
            OpError::Local(error) => error.into(),
            OpError::Relayed(status) => status,
            OpError::Interrupted(reason) => Self::unavailable(reason),
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_auth::api_error::{CODE_KEY, is_ours};

    use super::*;

    #[test]
    fn a_relayed_error_keeps_an_unknown_code_and_an_interruption_has_none() {
        let mut newer = Status::failed_precondition("from a newer agent");
        newer.metadata_mut().insert(CODE_KEY, "MU9999".parse().unwrap());
        let relayed = Status::from(OpError::Relayed(newer.clone()));
        assert_eq!((relayed.code(), relayed.message()), (newer.code(), newer.message()));
        assert_eq!(relayed.metadata().get(CODE_KEY).unwrap(), "MU9999");
        let interrupted = Status::from(OpError::Interrupted("overloaded"));
        assert_eq!((interrupted.code(), is_ours(&interrupted)), (tonic::Code::Unavailable, false));
    }

    #[test]
    fn a_missing_leader_is_recognised_in_local_and_relayed_errors() {
        let no_quorum = ApiError::NoQuorum { reachable: 1, voters: 3, from: "n1".into() };
        for (error, expected) in
            [(ApiError::NoLeader(String::new()), true), (no_quorum, true), (ApiError::Busy, false)]
        {
            let errors = [OpError::Relayed(error.clone().into()), OpError::Local(error)];
            assert_eq!(errors.map(|error| error.is_without_leader()), [expected; 2]);
        }
    }
}

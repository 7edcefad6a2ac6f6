//! Distinguishes the causes of errors that share a stable code.

use tonic::Status;

/// The metadata key of an [`ErrorReason`].
pub const REASON_KEY: &str = "muster-reason";

/// A cause that clients treat differently from the others with its code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorReason {
    /// MU2003: the agent is too old to have the method.
    UnknownMethod,
    /// MU2030: the caller lacks a role or privilege.
    NotAllowed,
    /// MU2031: the calling node was removed from the cluster.
    NodeRemoved,
}

impl ErrorReason {
    const ALL: [Self; 3] = [Self::UnknownMethod, Self::NotAllowed, Self::NodeRemoved];

    /// The value of [`REASON_KEY`].
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::UnknownMethod => "unknown-method",
            Self::NotAllowed => "not-allowed",
            Self::NodeRemoved => "node-removed",
        }
    }

    /// The reason of an error, if it has one that this version knows.
    #[must_use]
    pub fn of(status: &Status) -> Option<Self> {
        let value = status.metadata().get(REASON_KEY)?;
        Self::ALL.into_iter().find(|reason| value == reason.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reason_of(message: &str, value: Option<&str>) -> Option<ErrorReason> {
        let mut status = Status::unknown(message);
        if let Some(value) = value {
            status.metadata_mut().insert(REASON_KEY, value.parse().unwrap());
        }
        ErrorReason::of(&status)
    }

    #[test]
    fn the_metadata_overrides_the_message() {
        for reason in ErrorReason::ALL {
            assert_eq!(reason_of("reworded", Some(reason.as_str())), Some(reason));
        }
        assert_eq!(reason_of("there is no method /a", Some("a-later-reason")), None);
    }
}

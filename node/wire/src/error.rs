//! Decoding errors, and the helpers that all conversions share.

use std::time::Duration;

use bytes::Bytes;
use muster_core::id::{NameError, NodeName, SecretName, ServiceName, TaskName, UserName, VolumeName};

/// Why a message could not be decoded.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The bytes are not a message of this kind.
    #[error("the bytes are not a valid {message}")]
    Malformed {
        /// The expected message type.
        message: &'static str,
        source: prost::DecodeError,
    },
    /// The entry holds a command that this version does not know. The agent stops: skipping it would make its
    /// state differ from the others'.
    #[error("the log contains a command that this version of Muster does not support; upgrade this agent")]
    UnknownCommand,
    /// The entry activates a feature level that this version does not know. The agent stops: at the old level its state would
    /// differ from the others'.
    #[error(
        "the log activates a feature level that this version of Muster does not support; upgrade this agent"
    )]
    UnknownRules,
    /// A required field is missing.
    #[error("{field} is missing")]
    Missing { field: &'static str },
    /// A name is invalid.
    #[error("{field} is invalid")]
    Name { field: &'static str, source: NameError },
    /// A string is not a valid address.
    #[error("{field} is not an IP address")]
    Address { field: &'static str },
    /// A string is not a valid pair of ports.
    #[error("{field} is not a valid port mapping")]
    Ports { field: &'static str },
    /// A string does not follow the syntax of its field.
    #[error("{field} is invalid: {why}")]
    Invalid {
        field: &'static str,
        /// The cause.
        why: String,
    },
    /// An enumeration's value is not known to this version.
    #[error("{field} has the value {value}, which this version of Muster does not support")]
    UnknownValue { field: &'static str, value: i64 },
    /// A field of fixed size has another size.
    #[error("{field} has {actual} bytes instead of {expected}")]
    Length {
        field: &'static str,
        /// The expected size in bytes.
        expected: usize,
        /// The actual size in bytes.
        actual: usize,
    },
}

/// The value of a required field.
pub(crate) fn required<T>(value: Option<T>, field: &'static str) -> Result<T, DecodeError> {
    value.ok_or(DecodeError::Missing { field })
}

/// A known value of an enumeration.
pub(crate) fn known<E: TryFrom<i32>>(value: i32, field: &'static str) -> Result<E, DecodeError> {
    E::try_from(value).map_err(|_| DecodeError::UnknownValue { field, value: i64::from(value) })
}

/// The value at a stored position in a list of all values.
pub(crate) fn at_position<T: Copy>(all: &[T], position: u32, field: &'static str) -> Result<T, DecodeError> {
    let value = usize::try_from(position).ok().and_then(|position| all.get(position));
    value.copied().ok_or(DecodeError::UnknownValue { field, value: position.into() })
}

/// Bytes of a fixed size.
pub(crate) fn fixed<const N: usize>(bytes: &Bytes, field: &'static str) -> Result<[u8; N], DecodeError> {
    bytes.as_ref().try_into().map_err(|_| DecodeError::Length { field, expected: N, actual: bytes.len() })
}

pub(crate) fn service_name(name: &str, field: &'static str) -> Result<ServiceName, DecodeError> {
    ServiceName::new(name).map_err(|source| DecodeError::Name { field, source })
}

pub(crate) fn service_names(names: &[String], field: &'static str) -> Result<Vec<ServiceName>, DecodeError> {
    names.iter().map(|name| service_name(name, field)).collect()
}

pub(crate) fn node_name(name: &str, field: &'static str) -> Result<NodeName, DecodeError> {
    NodeName::new(name).map_err(|source| DecodeError::Name { field, source })
}

pub(crate) fn user_name(name: &str, field: &'static str) -> Result<UserName, DecodeError> {
    UserName::new(name).map_err(|source| DecodeError::Name { field, source })
}

pub(crate) fn secret_name(name: &str, field: &'static str) -> Result<SecretName, DecodeError> {
    SecretName::new(name).map_err(|source| DecodeError::Name { field, source })
}

pub(crate) fn volume_name(name: &str, field: &'static str) -> Result<VolumeName, DecodeError> {
    VolumeName::new(name).map_err(|source| DecodeError::Name { field, source })
}

pub(crate) fn task_name(name: &str, field: &'static str) -> Result<TaskName, DecodeError> {
    TaskName::new(name).map_err(|source| DecodeError::Name { field, source })
}

/// Converts to whole milliseconds. Saturates at a value that no spec can reach.
pub(crate) fn to_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

//! One call of a client: the request, the response, and their times.

use std::fmt;

use crate::wait::Moment;

/// The value of a register. 0 is the initial value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Value(pub u64);

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A call and its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// Read this value.
    Read(Value),
    /// Wrote this value.
    Write(Value),
    /// Wrote `new` if the register held `expected`.
    CompareAndSet {
        expected: Value,
        new: Value,
        /// Whether the write took effect. Meaningless if the outcome is unknown.
        succeeded: bool,
    },
}

/// A call with its times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The number of the calling client.
    pub client: usize,
    pub call: Call,
    /// Just before the call was sent.
    pub invoked: Moment,
    /// Just after the response arrived, or `None` if the outcome is unknown.
    pub returned: Option<Moment>,
}

impl Operation {
    /// The latest moment at which it can have taken effect. Infinite if its outcome is unknown.
    #[must_use]
    pub fn end(&self) -> Moment {
        self.returned.unwrap_or(Moment(u64::MAX))
    }

    /// The value that it may have written.
    #[must_use]
    pub fn written(&self) -> Option<Value> {
        match self.call {
            Call::Write(value) => Some(value),
            Call::CompareAndSet { new, succeeded, .. } if succeeded || self.returned.is_none() => Some(new),
            Call::Read(_) | Call::CompareAndSet { .. } => None,
        }
    }

    /// The register's value after this call takes effect on `held`, or `None` if the call's result rules that out.
    #[must_use]
    pub fn applied_to(&self, held: Value) -> Option<Value> {
        match self.call {
            Call::Read(seen) => (seen == held).then_some(held),
            Call::Write(value) => Some(value),
            Call::CompareAndSet { expected, new, .. } if self.returned.is_none() => {
                Some(if expected == held { new } else { held })
            }
            Call::CompareAndSet { expected, new, succeeded: true } => (expected == held).then_some(new),
            Call::CompareAndSet { expected, succeeded: false, .. } => (expected != held).then_some(held),
        }
    }

    /// Whether it never changes the register.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.returned.is_some() && self.written().is_none()
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outcome = if self.returned.is_some() { "" } else { " (outcome unknown)" };
        match self.call {
            Call::Read(value) => write!(f, "client {} read {value}", self.client),
            Call::Write(value) => write!(f, "client {} wrote {value}{outcome}", self.client),
            Call::CompareAndSet { expected, new, succeeded } => {
                let word = if succeeded || self.returned.is_none() { "replaced" } else { "did not replace" };
                write!(f, "client {} {word} {expected} by {new}{outcome}", self.client)
            }
        }
    }
}

//! The reason why an instance cannot be started or stopped: a sentence for people, and a cause for decisions.

use std::borrow::Cow;
use std::fmt;

/// The causes that callers treat specially.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// `min_ready` forbids a stop.
    MinReady,
    /// `min_ready` forbids a stop only until the starting instances are ready.
    MinReadyTemporary,
    /// An instance is unplaced only until a host has pulled an image or sent its report.
    WaitingForHosts,
    /// Any other cause.
    Other,
}

impl Cause {
    /// Whether `min_ready` forbids the stop, temporarily or not.
    #[must_use]
    pub fn is_min_ready(self) -> bool {
        matches!(self, Self::MinReady | Self::MinReadyTemporary)
    }
}

/// A cause with its description. A plain text converts to a reason with [`Cause::Other`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reason {
    pub cause: Cause,
    /// Only for display.
    pub text: Cow<'static, str>,
}

impl From<&'static str> for Reason {
    fn from(text: &'static str) -> Self {
        Self { cause: Cause::Other, text: text.into() }
    }
}

impl From<String> for Reason {
    fn from(text: String) -> Self {
        Self { cause: Cause::Other, text: text.into() }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

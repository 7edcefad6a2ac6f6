//! Details of a call that are collected while it is handled, for the audit trail.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use muster_core::audit::Actor;
use muster_proto::outcome;

/// Accompanies a call from the authorizer to its handler. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct CallNote {
    /// The peer of the connection.
    pub actor: Actor,
    /// The agent that the caller called: this one, or the one that forwards the call.
    pub via: String,
    /// The call was forwarded by a Raft member, which is trusted to identify the caller, and which records the outcome.
    pub is_vouched_for: bool,
    summary: Arc<Mutex<Option<CallSummary>>>,
    may_be_applied: Arc<AtomicBool>,
}

/// The operation that a call requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallSummary {
    /// The operation's name in `musterctl`.
    pub verb: &'static str,
    /// Names and arguments, no secrets.
    pub target: String,
}

impl CallSummary {
    pub fn new(verb: &'static str, target: impl Into<String>) -> Self {
        Self { verb, target: target.into() }
    }
}

impl CallNote {
    /// Creates the note of a new call.
    #[must_use]
    pub fn new(actor: Actor, via: String, is_vouched_for: bool) -> Self {
        Self { actor, via, is_vouched_for, summary: Arc::default(), may_be_applied: Arc::default() }
    }

    /// Notes whether a change of this call may have reached the log, and returns the previous value.
    pub fn set_may_be_applied(&self, value: bool) -> bool {
        self.may_be_applied.swap(value, Ordering::Relaxed)
    }

    /// The value of [`outcome::OUTCOME_KEY`] for an error of this call.
    pub(crate) fn outcome(&self) -> Option<&'static str> {
        if self.may_be_applied.load(Ordering::Relaxed) {
            return Some(outcome::UNKNOWN);
        }
        // An older agent relays the value to its caller, even if it has also sent the request to another leader.
        (!self.is_vouched_for).then_some(outcome::NOT_APPLIED)
    }

    /// Stores the summary, once the handler has read the request.
    pub fn summarize(&self, summary: CallSummary) {
        *self.summary.lock().unwrap_or_else(PoisonError::into_inner) = Some(summary);
    }

    /// The summary that the handler has stored.
    #[must_use]
    pub fn summary(&self) -> Option<CallSummary> {
        self.summary.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

//! Details of a call that are collected while it is handled, for the audit trail.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use muster_core::audit::Actor;
use muster_proto::outcome;

/// Goes with a call from the authorizer to its handler. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct CallNote {
    /// Who is at the other end of the connection.
    pub actor: Actor,
    /// The agent that the caller called: this one, or the one that passes the call on.
    pub via: String,
    /// Another agent passes the call on that is believed who its caller is, and that will record how the call ended: a
    /// member of Raft.
    pub is_vouched_for: bool,
    summary: Arc<Mutex<Option<CallSummary>>>,
    may_be_applied: Arc<AtomicBool>,
}

/// What a call asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallSummary {
    /// As `musterctl` has it.
    pub verb: &'static str,
    /// Names and arguments, no secrets.
    pub target: String,
}

impl CallSummary {
    /// With that target.
    pub fn new(verb: &'static str, target: impl Into<String>) -> Self {
        Self { verb, target: target.into() }
    }
}

impl CallNote {
    /// A note of a call that begins.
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

    /// The handler has read what is asked for.
    pub fn summarize(&self, summary: CallSummary) {
        *self.summary.lock().unwrap_or_else(PoisonError::into_inner) = Some(summary);
    }

    /// What the handler has read.
    #[must_use]
    pub fn summary(&self) -> Option<CallSummary> {
        self.summary.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

//! Hooks: webhooks and commands to which the leader delivers events.

use std::sync::Arc;
use std::time::Duration;

use crate::id::{Revision, SecretName};
use crate::time::Timestamp;

/// The maximum number of hooks; the leader runs one delivery task for each.
pub const MAX_HOOKS: usize = 32;
/// The maximum size of all texts of one hook, including its CA certificates.
pub const MAX_HOOK_BYTES: usize = 32 << 10;
/// The maximum length of a failure message.
pub const MAX_HOOK_MESSAGE_BYTES: usize = 1024;

/// The receiver of events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HookTarget {
    /// A signed HTTP request.
    Webhook {
        /// The URL. Its path may be a credential.
        url: String,
        /// The secret that holds the signing key.
        secret: SecretName,
        /// Additional trusted CA certificates.
        ca_pem: Option<String>,
    },
    /// A program and its arguments.
    Command(Vec<String>),
}

/// The settings of a hook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HookConfig {
    /// The name.
    pub name: String,
    /// The receiver.
    pub target: HookTarget,
    /// The event kinds to deliver; all if empty.
    pub events: Vec<String>,
    /// The services whose events are delivered; all events if empty.
    pub services: Vec<String>,
    /// The time limit of one attempt.
    pub timeout: Duration,
    /// How long an event is retried.
    pub retry_for: Duration,
}

impl HookConfig {
    /// The secret that holds the signing key, if any.
    #[must_use]
    pub fn secret(&self) -> Option<&SecretName> {
        match &self.target {
            HookTarget::Webhook { secret, .. } => Some(secret),
            HookTarget::Command(_) => None,
        }
    }

    /// The size that counts towards [`MAX_HOOK_BYTES`]. Each text counts one byte more, so that empty ones are limited too.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let target: Vec<&String> = match &self.target {
            HookTarget::Webhook { url, ca_pem, .. } => ca_pem.iter().chain([url]).collect(),
            HookTarget::Command(words) => words.iter().collect(),
        };
        let texts = target.into_iter().chain(&self.events).chain(&self.services).chain([&self.name]);
        texts.map(|text| text.len() + 1).sum()
    }
}

/// A series of failed attempts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HookFailure {
    /// The time of the first one.
    pub since: Timestamp,
    /// The cause of the latest recorded one.
    pub message: String,
}

/// A hook and the progress of its deliveries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hook {
    /// The settings.
    pub config: Arc<HookConfig>,
    /// The entry that created the hook; it distinguishes hooks that had the same name.
    pub created: Revision,
    /// The revision and sequence number of the last event that needs no further attempt.
    pub cursor: (u64, u32),
    /// The time of the last successful delivery.
    pub last_delivery: Option<Timestamp>,
    /// The current failure.
    pub failure: Option<HookFailure>,
}

/// A change of the hooks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HookCommand {
    /// Adds a hook, which receives the events after this entry, or changes one, which keeps its cursor.
    Put(Arc<HookConfig>),
    /// Removes a hook.
    Remove(String),
    /// Records the leader's progress. It is ignored if the hook was removed meanwhile; the cursor never moves back.
    Progress {
        /// The hook.
        name: String,
        /// See [`Hook::created`].
        created: Revision,
        /// See [`Hook::cursor`].
        cursor: (u64, u32),
        /// See [`Hook::last_delivery`].
        last_delivery: Option<Timestamp>,
        /// See [`Hook::failure`].
        failure: Option<HookFailure>,
        /// Set if events up to the cursor were not delivered: which ones, and why.
        gave_up: Option<String>,
    },
}

//! The audit trail: `apply` records every requested change and every refused call, with the caller's identity.
//!
//! ```text
//!   command of a caller ──▶ apply ──▶ record (applied, unchanged, refused) ┐
//!   calls that propose nothing ───▶ RecordCalls, in batches ──▶ records ───┴▶ AuditTrail, a bounded ring each
//! ```
//! Changes and refusals use separate ring buffers, so a flood of refused calls cannot evict a change.

mod control;
mod describe;
mod trail;

pub use describe::Act;
pub use trail::{AuditTrail, KEPT_CHANGES, KEPT_REFUSALS};

use crate::command::UserRole;
use crate::id::{NodeId, Revision};
use crate::time::Timestamp;

/// The longest name, address or verb in a record, in bytes; the longest user name is far shorter.
pub const MAX_NAME_BYTES: usize = 128;
/// The longest list of arguments and the longest message, in bytes: two or three lines on a screen.
pub const MAX_TEXT_BYTES: usize = 512;
/// The most calls in one [`RecordedCalls`].
pub const MAX_CALLS: usize = 64;

/// The originator of a command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Actor {
    /// A display name: `user alice`, `node n1`, `operator uid 0`, `muster`.
    pub name: String,
    /// The role under which the caller was authenticated.
    pub role: ActorRole,
    /// The caller's address; empty for an agent's own actions.
    pub from: String,
    /// The agent that received the call; empty for an agent's own actions.
    pub via: String,
}

/// The role under which a caller was authenticated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum ActorRole {
    /// The control plane or the simulation; there is no caller.
    #[default]
    Muster,
    /// A node's agent.
    Node,
    User(UserRole),
    /// A process of root or of the agent's own user, on the agent's socket.
    Local,
    /// An unauthenticated client, without a certificate.
    Stranger,
}

impl ActorRole {
    /// The stable name in output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Muster => "muster",
            Self::Node => "node",
            Self::User(role) => role.as_str(),
            Self::Local => "local",
            Self::Stranger => "none",
        }
    }

    /// Parses a role name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        let fixed = [Self::Muster, Self::Node, Self::Local, Self::Stranger].into_iter();
        fixed.chain(UserRole::ALL.map(Self::User)).find(|role| role.as_str() == name)
    }
}

impl Actor {
    /// The actor for an agent's own actions.
    #[must_use]
    pub fn agent(name: &str) -> Self {
        Self { role: ActorRole::Node, ..format!("node {name}").into() }
    }

    fn clipped(self) -> Self {
        Self {
            name: clipped(self.name, MAX_NAME_BYTES),
            role: self.role,
            from: clipped(self.from, MAX_NAME_BYTES),
            via: clipped(self.via, MAX_NAME_BYTES),
        }
    }
}

impl<T: Into<String>> From<T> for Actor {
    fn from(name: T) -> Self {
        Self { name: name.into(), ..Self::default() }
    }
}

/// The outcome of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditOutcome {
    /// The request was applied.
    Applied,
    /// The requested state was already in effect.
    Unchanged,
    Refused,
}

impl AuditOutcome {
    /// The stable name in output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Applied => "applied",
            Self::Unchanged => "unchanged",
            Self::Refused => "refused",
        }
    }
}

/// One record of the audit trail, identified by `(revision, sequence)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditRecord {
    /// The log entry that contains the record.
    pub revision: Revision,
    /// Its number among the records of that entry.
    pub sequence: u32,
    /// The entry's timestamp, or the time at which the first of these calls was refused.
    pub time: Timestamp,
    /// The revision against which the call was validated.
    pub before: Revision,
    pub actor: Actor,
    /// The operation, named like the operator's subcommand.
    pub verb: String,
    /// The object of the operation, with its non-sensitive arguments.
    pub target: String,
    pub outcome: AuditOutcome,
    /// The stable code of a refusal; empty otherwise.
    pub code: String,
    /// The human-readable reason for a refusal.
    pub message: String,
    /// The number of identical calls that this record represents.
    pub count: u32,
}

/// See [`crate::command::Command::RecordCalls`]: the calls that one agent handled without proposing a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordedCalls {
    /// The agent that was called.
    pub node: NodeId,
    /// At most [`MAX_CALLS`].
    pub calls: Vec<RecordedCall>,
}

/// Identical calls that an agent handled without proposing a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordedCall {
    /// The time of the first call, by the agent's clock.
    pub time: Timestamp,
    /// The revision of the agent's state at that time.
    pub before: Revision,
    /// The caller. [`Actor::via`] is not trusted; `apply` overwrites it.
    pub actor: Actor,
    /// See [`AuditRecord::verb`].
    pub verb: String,
    /// See [`AuditRecord::target`].
    pub target: String,
    /// The code and the message of a refusal; `None` for a call that succeeded.
    pub refused: Option<(String, String)>,
    /// The number of calls.
    pub count: u32,
}

/// Truncates a text, so that a record stays small regardless of the caller's name or input.
fn clipped(text: String, most_bytes: usize) -> String {
    const MARK: &str = "…";
    if text.len() <= most_bytes {
        return text;
    }
    let room = most_bytes.saturating_sub(MARK.len());
    let end = (0..=room).rev().find(|end| text.is_char_boundary(*end)).unwrap_or_default();
    format!("{}{MARK}", &text[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn role_names_round_trip() {
        for role in ["muster", "node", "viewer", "operator", "admin", "local", "none"] {
            assert_eq!(ActorRole::named(role).map(ActorRole::as_str), Some(role));
        }
        assert_eq!(ActorRole::named("root"), None);
    }

    #[test]
    fn long_texts_are_cut_between_characters() {
        assert_eq!(clipped("short".to_owned(), 5), "short");
        assert_eq!(clipped("äöü".to_owned(), 5), "ä…");
        assert!(clipped("ü".repeat(1000), MAX_TEXT_BYTES).len() <= MAX_TEXT_BYTES);
    }
}

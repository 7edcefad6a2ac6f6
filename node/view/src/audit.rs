//! Audit log records.

use muster_proto::v1 as pb;
use schemars::JsonSchema;
use serde::Serialize;

use crate::{iso, some};

/// `audit`: one record of the audit log.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Record {
    /// Time of the call; for aggregated refusals, the time of the first one.
    pub time: String,
    /// Position in the log; for a change, the revision that it created.
    pub revision: u64,
    /// Position among the records of the same revision.
    pub sequence: u32,
    /// The revision against which the call was validated.
    pub revision_before: u64,
    /// The caller: `user alice`, `operator uid 0`, `node n1`, `muster` (an agent acting on its own) or `none` (no certificate).
    pub actor: String,
    /// viewer, operator, admin, local (the agent's socket), node, muster or none.
    pub role: &'static str,
    /// The caller's address, or `local socket uid N`; null if there was no caller.
    pub from: Option<String>,
    /// The agent that received the call; null if there was no caller.
    pub via: Option<String>,
    /// The operation, named as in `musterctl`.
    pub verb: String,
    /// The object of the operation, with its arguments; never contains a secret.
    pub target: Option<String>,
    /// applied, unchanged (already in the requested state) or refused.
    pub outcome: &'static str,
    /// The error code, if the call was refused.
    pub code: Option<String>,
    /// The reason for the refusal.
    pub message: Option<String>,
    /// Number of identical calls that the record represents.
    pub count: u32,
}

/// The names of roles in output.
fn role_name(role: pb::ActorRole) -> &'static str {
    match role {
        pb::ActorRole::Muster => "muster",
        pb::ActorRole::Node => "node",
        pb::ActorRole::Viewer => "viewer",
        pb::ActorRole::Operator => "operator",
        pb::ActorRole::Admin => "admin",
        pb::ActorRole::Local => "local",
        pb::ActorRole::None => "none",
    }
}

impl From<pb::AuditRecord> for Record {
    fn from(wire: pb::AuditRecord) -> Self {
        let outcome = match wire.outcome() {
            pb::AuditOutcome::Applied => "applied",
            pb::AuditOutcome::Unchanged => "unchanged",
            pb::AuditOutcome::Refused => "refused",
        };
        let actor = wire.actor.unwrap_or_default();
        Self {
            time: iso(wire.time_ms),
            revision: wire.revision,
            sequence: wire.sequence,
            revision_before: wire.before,
            role: role_name(actor.role()),
            from: some(&actor.from),
            via: some(&actor.via),
            actor: actor.name,
            verb: wire.verb,
            target: some(&wire.target),
            outcome,
            code: some(&wire.code),
            message: some(&wire.message),
            count: wire.count,
        }
    }
}

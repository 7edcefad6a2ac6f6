//! Writes audit records for applied and refused commands, and for calls that agents handled without proposing a command.

use crate::audit::{Act, AuditOutcome, AuditRecord, RecordedCalls};
use crate::command::{Proposal, Role};
use crate::id::Revision;
use crate::refusal::Refusal;
use crate::state::State;
use crate::state::apply::{Applied, Effect, Reply};

impl State {
    /// Records the actor and the outcome of the command that was just applied to the state at `before`.
    pub(super) fn record(
        &mut self,
        before: Revision,
        proposal: &Proposal,
        act: Act,
        reply: &Result<Reply, Refusal>,
    ) {
        let (outcome, code, message) = match reply {
            Ok(Reply { changed: true, .. }) => (AuditOutcome::Applied, String::new(), String::new()),
            Ok(Reply { changed: false, .. }) => (AuditOutcome::Unchanged, String::new(), String::new()),
            Err(refusal) => (AuditOutcome::Refused, refusal.code().to_owned(), refusal.to_string()),
        };
        self.audit.push(AuditRecord {
            revision: self.revision,
            sequence: 0,
            time: self.now,
            before,
            actor: proposal.actor.clone(),
            verb: act.verb.to_owned(),
            target: act.target,
            outcome,
            code,
            message,
            count: 1,
        });
    }

    /// Records the calls that an agent reports; reports from a removed node are refused. A worker executes no changes for
    /// clients, so only its refusals are recorded. Otherwise it could evict real changes from the trail.
    pub(super) fn record_calls(&mut self, batch: &RecordedCalls) -> Applied {
        let node = self.nodes.get(&batch.node);
        let node = node.ok_or_else(|| Refusal::NoSuchNode(format!("#{}", batch.node)))?;
        let mut batch = batch.clone();
        if node.role == Role::Worker {
            batch.calls.retain(|call| call.refused.is_some());
        }
        let via = node.name.clone();
        self.audit.push_calls(self.revision, self.now, via.as_str(), &batch);
        Ok(Effect::CHANGED)
    }
}

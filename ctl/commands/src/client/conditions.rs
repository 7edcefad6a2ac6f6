//! Dry runs and revision conditions of the writes of one command.

use muster_proto::v1 as pb;

use super::Client;
use crate::cli::conditions::ConditionArgs;

impl Client {
    /// Sets the conditions of this command.
    pub fn set_conditions(&mut self, ConditionArgs { dry_run, if_revision }: ConditionArgs) {
        self.conditions =
            Some(pb::Conditions { dry_run, if_revision }).filter(|it| *it != pb::Conditions::default());
    }

    /// The conditions for a request.
    pub fn conditions(&self) -> Option<pb::Conditions> {
        self.conditions
    }

    /// Whether a write may be omitted if its effect is already under way. Only the cluster can check a condition or record an
    /// idempotency key.
    pub fn may_skip_write(&self) -> bool {
        self.conditions.is_none() && self.idempotency.is_none()
    }

    /// Whether writes only return their plans.
    pub fn is_dry_run(&self) -> bool {
        self.conditions.is_some_and(|conditions| conditions.dry_run)
    }

    /// Takes the plan out of the reply to a dry run.
    pub fn keep_plan(&mut self, mut reply: pb::ActReply) -> pb::ActReply {
        self.plans.extend(reply.plan.take());
        reply
    }

    /// The plans of the dry runs so far.
    pub fn plans(&self) -> &[pb::PlanReply] {
        &self.plans
    }
}

//! Dry runs and revision conditions of the operations on one service or node.

use muster_auth::api_error::ApiError;
use muster_auth::note::CallSummary;
use muster_core::command::Command;
use muster_core::id::Revision;
use muster_core::scheduler;

use muster_proto::v1;

use super::planner::{reply, tally};
use super::{CallContext, OpResult, Operations};

impl Operations {
    /// Returns the context in which [`Self::act`] honours the conditions of a request.
    pub(super) async fn with_conditions(
        &self,
        context: &CallContext,
        conditions: Option<v1::Conditions>,
    ) -> OpResult<CallContext> {
        let conditions = conditions.unwrap_or_default();
        if conditions.dry_run
            && let Some(summary) = context.note.summary()
        {
            context.note.summarize(CallSummary::new(summary.verb, format!("{} dry-run", summary.target)));
        }

        if conditions != v1::Conditions::default() {
            // The plan of a dry run must include every write that was acknowledged before the call.
            let newest = Box::pin(self.newest_revision(context)).await?;
            self.state_at_or_lagging(context, Revision(newest)).await?;
        }
        Ok(CallContext { conditions, ..context.clone() })
    }

    /// Returns the plan of a command without submitting it.
    pub(super) async fn preview(
        &self,
        context: &CallContext,
        command: Command,
        nothing: String,
    ) -> Result<v1::ActReply, ApiError> {
        let command = conditional(context, command);
        let plan = self.dry_run_on(context, self.state(), context.timeout, move |state, now, budget| {
            let items = scheduler::preview(state, command, now, budget)?;
            let summary = items.as_ref().map_or(nothing, |it| tally(it, "no instance is affected", budget));
            let changes = items.is_some();
            Ok(v1::PlanReply { changes, ..reply(state, &items.unwrap_or_default(), summary, budget) })
        });
        let mut plan = plan.await?;
        if let Some(scope) = context.principal.scope() {
            super::scope::restrict_plan(&mut plan, scope);
        }
        let revision = plan.revision;
        let changed = plan.changes;
        let message = plan.summary.clone();
        Ok(v1::ActReply { revision, changed, message, warnings: Vec::new(), plan: Some(plan) })
    }
}

/// Wraps a command in the revision condition of the call, if it has one.
pub(super) fn conditional(context: &CallContext, command: Command) -> Command {
    match context.conditions.if_revision {
        Some(since) => Command::IfUnchanged { since: Revision(since), command: Box::new(command) },
        None => command,
    }
}

//! Starts drills.

use std::sync::Arc;

use muster_auth::api_error::ApiError;
use muster_auth::note::CallSummary;
use muster_core::command::Command;
use muster_core::id::RequestId;
use muster_core::refusal::Refusal;
use muster_core::state::State;
use muster_core::state::failover::drill::{self, Affected, DrillPlan, Liveness, Subject};
use muster_proto::v1;

use super::call_summary::Summarize;
use super::forward::CallKind;
use super::recoveries::millis;
use super::{CallContext, OpResult, Operations, convert, jobs};

impl Summarize for v1::DrillRequest {
    fn summary(&self) -> Option<CallSummary> {
        let index = self.index.map(|index| format!("/{index}")).unwrap_or_default();
        let target =
            if self.node.is_empty() { format!("{}{index}", self.service) } else { self.node.clone() };
        (!self.dry_run).then(|| CallSummary::new("drill", target))
    }
}

impl Operations {
    /// Causes a failover, or returns the plan for a dry run.
    pub(crate) async fn drill(
        &self,
        context: &CallContext,
        request: v1::DrillRequest,
    ) -> OpResult<v1::DrillReply> {
        context.summarize(&request);
        // A dry run needs the leader too: only the leader knows which nodes are suspect.
        let kind = if request.dry_run { CallKind::Read { stale: false } } else { CallKind::Write };
        self.on_leader(context, kind, request, |state, request| self.drill_on_leader(context, state, request))
            .await
    }

    async fn drill_on_leader(
        &self,
        context: &CallContext,
        state: Arc<State>,
        request: v1::DrillRequest,
    ) -> Result<v1::DrillReply, ApiError> {
        let planned = self.plan_drill(context, state, &request).await;
        let id = convert::request_id(request.request);
        // The drill that an earlier attempt of this request started is no reason to refuse it.
        if !request.dry_run
            && let Some(earlier) = self.earlier_drill(id)
        {
            return earlier;
        }

        let DrillPlan { command, instances } = planned?;
        let revision = if request.dry_run {
            0
        } else {
            self.submit(context, id, Command::Drill(command)).await?.revision.0
        };
        Ok(v1::DrillReply { revision, instances: instances.into_iter().map(target).collect() })
    }

    /// Returns the outcome of a request that was already applied.
    fn earlier_drill(&self, id: RequestId) -> Option<Result<v1::DrillReply, ApiError>> {
        let outcome = self.state().clients.answered(id)?.map_err(ApiError::Judged);
        Some(outcome.map(|reply| v1::DrillReply { revision: reply.revision.0, instances: Vec::new() }))
    }

    async fn plan_drill(
        &self,
        context: &CallContext,
        state: Arc<State>,
        request: &v1::DrillRequest,
    ) -> Result<DrillPlan, ApiError> {
        let subject = match (request.service.as_str(), request.node.as_str()) {
            (service, "") if !service.is_empty() => {
                state.check_is_no_job(&convert::service_name(service)?, "drilled")?;
                Subject::Instance(convert::slot_or_primary(&state, service, request.index)?)
            }
            ("", node) if !node.is_empty() => {
                let id = convert::node(&state, node)?.id;
                if let Some((slot, run)) = jobs::runs_on(&state, id).next() {
                    let why = format!(
                        "run {} of job {} on {node} would be lost; wait until it ends",
                        run.id, slot.service
                    );
                    return Err(Refusal::Drill(why).into());
                }
                Subject::Node(id)
            }
            _ => return Err(ApiError::Invalid("a drill needs either a service or a node".to_owned())),
        };
        let liveness = self.liveness();
        self.dry_run_on(context, state, context.timeout, move |state, now, budget| {
            Ok(drill::plan(state, &subject, &liveness, now, budget)?)
        })
        .await
    }

    fn liveness(&self) -> Liveness {
        let healths = Arc::clone(&self.handles.healths.borrow());
        let in_time = healths.values().filter(|health| health.lease_age.is_some() && !health.overdue);
        Liveness {
            renewing: in_time.map(|health| health.node).collect(),
            replicating: &self.handles.raft.status().up() - &*self.handles.stalled.borrow(),
        }
    }
}

fn target(affected: Affected) -> v1::DrillTarget {
    let Affected { slot, from, to, killed, rto } = affected;
    v1::DrillTarget { instance: slot.to_string(), from, to, killed, rto_ms: rto.map(millis) }
}

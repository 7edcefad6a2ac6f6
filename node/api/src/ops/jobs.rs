//! Operations on jobs, and the explanations that operations on services give for a job.

use std::collections::BTreeSet;
use std::sync::Arc;

use muster_auth::api_error::ApiError;
use muster_auth::note::CallSummary;
use muster_base::blocking;
use muster_core::calendar::UtcTime;
use muster_core::command::{Command, Proposal};
use muster_core::id::{NodeId, RequestId, Revision, ServiceName, SlotId};
use muster_core::reason::Cause;
use muster_core::refusal::Refusal;
use muster_core::scheduler::{Item, ItemAction};
use muster_core::spec::ServiceSpec;
use muster_core::state::State;
use muster_core::state::job::{Job, JobCommand, Run};
use muster_core::time::Timestamp;
use muster_proto::v1;
use muster_proto::v1::act_on_job_request::Act;

use super::call_summary::Summarize;
use super::forward::CallKind;
use super::submit::act_reply;
use super::view::View;
use super::{CallContext, OpResult, Operations, convert};

impl Summarize for v1::ActOnJobRequest {
    fn summary(&self) -> Option<CallSummary> {
        let name = self.job.clone();
        Some(match self.act {
            Some(Act::Run(_)) => CallSummary::new("job run", name),
            Some(Act::CancelRun(run)) => CallSummary::new("job cancel", format!("{name} run={run}")),
            Some(Act::CancelAll(_)) => CallSummary::new("job cancel", name),
            Some(Act::RewindToMs(_) | Act::RewindToNow(_)) => CallSummary::new("job rewind", name),
            None => CallSummary::new("job", name),
        })
    }
}

impl Operations {
    /// Returns the status and the history of a job.
    pub(crate) async fn get_job(
        &self,
        context: &CallContext,
        request: v1::GetJobRequest,
    ) -> OpResult<v1::GetJobReply> {
        let kind = CallKind::Read { stale: request.stale };
        self.on_leader(context, kind, request, |state, request| async move {
            let name = convert::service_name(&request.job)?;
            let state = state.reported();
            let live_status = self.live_status(&state, request.stale).await;
            let read = move || View::new(&state, &live_status).job(&name, request.run.map(Revision));
            Ok(blocking::run(read).await.map_err(|error| ApiError::Internal(error.to_string()))??)
        })
        .await
    }

    /// Requests or cancels a run, or sets a schedule back.
    pub(crate) async fn act_on_job(
        &self,
        context: &CallContext,
        request: v1::ActOnJobRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        self.on_leader(context, CallKind::Write, request, |state, request| {
            self.act_on_job_on_leader(context, state, request)
        })
        .await
    }

    async fn act_on_job_on_leader(
        &self,
        context: &CallContext,
        state: Arc<State>,
        request: v1::ActOnJobRequest,
    ) -> Result<v1::ActReply, ApiError> {
        let name = convert::service_name(&request.job)?;
        let command = match convert::required(request.act, "act")? {
            Act::Run(_) => JobCommand::Run,
            Act::CancelRun(run) => JobCommand::Cancel(Some(Revision(run))),
            Act::CancelAll(_) => JobCommand::Cancel(None),
            Act::RewindToMs(time) => JobCommand::Rewind(Timestamp(time)),
            Act::RewindToNow(_) => {
                let time = crate::voter_clocks::agreed_time(&self.handles).await;
                JobCommand::Rewind(time.map_err(|why| Refusal::Job { service: name.clone(), why })?)
            }
        };
        if let Some(reply) = super::retry::recorded(&state, request.request)? {
            return Ok(act_reply(&reply, describe(&name, command, reply.revision, reply.changed)));
        }
        let spec = state.services.get(&name).and_then(|service| service.spec.job.as_ref());
        if matches!(command, JobCommand::Rewind(_)) && spec.is_some_and(|job| job.schedule.is_none()) {
            let why = format!("the job has no schedule; start a run with 'musterctl job run {name}'");
            return Err(Refusal::Job { service: name, why }.into());
        }
        // A tick may fire before this entry is committed. It must not fire again unless the cursor was already ahead.
        if let JobCommand::Rewind(to) = command
            && state.job(&name).is_some_and(|job| job.cursor.at() <= to)
        {
            let message = describe(&name, command, state.revision, false);
            return Ok(v1::ActReply { revision: state.revision.0, message, ..Default::default() });
        }
        let id = convert::request_id(request.request);
        let reply = self.submit(context, id, Command::Job { service: name.clone(), command }).await?;
        Ok(act_reply(&reply, describe(&name, command, reply.revision, reply.changed)))
    }
}

fn describe(name: &ServiceName, command: JobCommand, revision: Revision, is_changed: bool) -> String {
    match (command, is_changed) {
        (JobCommand::Run | JobCommand::Fire(_), _) => format!("run {revision} of job {name} is queued"),
        (JobCommand::Cancel(Some(run)), true) => format!("run {run} of job {name} is being cancelled"),
        (JobCommand::Cancel(Some(run)), false) => {
            format!("run {run} of job {name} has already finished or been cancelled")
        }
        (JobCommand::Cancel(None), true) => format!("the unfinished runs of job {name} are being cancelled"),
        (JobCommand::Cancel(None), false) => format!("job {name} has no run to cancel"),
        (JobCommand::Rewind(to), true) => {
            format!(
                "the schedule of job {name} was set back to {}; later ticks will fire again",
                UtcTime(to.0)
            )
        }
        (JobCommand::Rewind(to), false) => {
            format!("job {name} has no settled tick after {}; nothing was changed", UtcTime(to.0))
        }
    }
}

/// The runs that are in progress on a node.
pub(super) fn runs_on(state: &State, node: NodeId) -> impl Iterator<Item = (&SlotId, &Run)> {
    state.placements_on(node).filter_map(|(slot, _)| Some((slot, state.job(&slot.service)?.current()?)))
}

/// The lines of a drain's plan for the runs that it waits for.
pub(super) fn awaited_by_drain(state: &State, node: NodeId) -> impl Iterator<Item = Item> {
    runs_on(state, node).map(move |(slot, run)| Item {
        service: slot.service.clone(),
        instance: Some(slot.clone()),
        node: Some(state.name_of(node)),
        to: None,
        action: ItemAction::Keep,
        reason: format!("run {} may finish; it is stopped at the drain's deadline, if one is set", run.id),
        cause: Cause::Other,
        refusals: Vec::new(),
    })
}

/// Corrects the reason why a run ends in a simulated loss of its node.
pub(super) fn explain_lost_runs(state: &State, lost: &[String], items: &mut [Item]) {
    let is_lost = |item: &&mut Item| item.node.as_ref().is_some_and(|node| lost.contains(node));
    for item in items.iter_mut().filter(is_lost).filter(|item| item.action == ItemAction::Stop) {
        if let Some(run) = state.job(&item.service).and_then(Job::current) {
            item.reason = format!("run {} is lost with its node, and is not repeated", run.id);
        }
    }
}

/// Corrects the effect of changing a job: it has no rollout.
pub(super) fn explain_changes(state: &State, specs: &[ServiceSpec], items: &mut [Item]) {
    let jobs: BTreeSet<&ServiceName> =
        specs.iter().filter(|spec| spec.job.is_some()).map(|spec| &spec.name).collect();
    for item in items.iter_mut().filter(|item| item.action == ItemAction::Change) {
        if jobs.contains(&item.service) && state.job(&item.service).is_some() {
            "the change applies from the next attempt; a run in progress continues"
                .clone_into(&mut item.reason);
        }
    }
}

/// Returns the state with a requested run, if the service is an idle job.
pub(super) fn with_next_run(state: &State, name: &ServiceName, now: Timestamp) -> Option<State> {
    state.job(name).filter(|job| job.queue.is_empty())?;
    let command = Command::Job { service: name.clone(), command: JobCommand::Run };
    let proposal =
        Proposal { stamp: now, request: RequestId::default(), actor: "simulation".into(), command };
    let mut trial = state.clone();
    trial.apply(Revision(state.revision.0 + 1), &proposal).reply.ok()?;
    Some(trial)
}

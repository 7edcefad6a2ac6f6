//! Limits the requests of a scoped token to its services and actions, and removes all else from the responses.
//!
//! The authorizer refuses every method that is not in [`muster_auth::access::SCOPED`]. The request of each method in that
//! table implements [`Scoped`]. The agent that authenticated the token applies both checks, before it forwards the request or
//! looks up an earlier attempt, so the scope does not travel between agents.

use muster_core::id::ServiceName;
use muster_core::refusal::Refusal;
use muster_core::spec::Mode;
use muster_core::state::State;
use muster_core::state::scope::{ScopeAction, TokenScope};
use muster_proto::v1;
use muster_proto::v1::act_on_job_request::Act as JobAct;
use muster_proto::v1::act_on_service_request::Act;

use super::{CallContext, OpResult, Operations};

/// A request that a scoped token may send.
pub(crate) trait Scoped {
    /// Describes a write for the audit trail.
    fn note(&self, _context: &CallContext) {}

    /// Refuses the request, or narrows it to the scope.
    fn restrict(&mut self, scope: &TokenScope, state: &State) -> Result<(), Refusal>;
}

macro_rules! about_one_service {
    ($($request:ident.$field:ident: $action:ident;)*) => { $(
        impl Scoped for v1::$request {
            fn restrict(&mut self, scope: &TokenScope, state: &State) -> Result<(), Refusal> {
                scope.check(ScopeAction::$action, owner(state, &self.$field))
            }
        }
    )* };
}

about_one_service! {
    GetJobRequest.job: Read;
    ListEndpointsRequest.service: Read;
    ListFilesRequest.service: Read;
    LogsRequest.service: Logs;
}

impl Scoped for v1::ListProcessesRequest {
    fn restrict(&mut self, scope: &TokenScope, _: &State) -> Result<(), Refusal> {
        if !self.node.is_empty() {
            return Err(Refusal::OutOfScope("the usage of a node".to_owned()));
        }
        scope.check(ScopeAction::Read, &self.service)
    }
}

impl Scoped for v1::ListServicesRequest {
    fn restrict(&mut self, scope: &TokenScope, _: &State) -> Result<(), Refusal> {
        self.data_of_project.clear();
        restrict_names(&mut self.names, scope)
    }
}

impl Scoped for v1::WatchRequest {
    fn restrict(&mut self, scope: &TokenScope, _: &State) -> Result<(), Refusal> {
        self.services.extend(self.service.take());
        restrict_names(&mut self.services, scope)
    }
}

impl Scoped for v1::ActOnJobRequest {
    fn note(&self, context: &CallContext) {
        context.summarize(self);
    }

    fn restrict(&mut self, scope: &TokenScope, _: &State) -> Result<(), Refusal> {
        match self.act {
            Some(JobAct::Run(_)) => scope.check(ScopeAction::RunJob, &self.job),
            Some(
                JobAct::CancelRun(_) | JobAct::CancelAll(_) | JobAct::RewindToMs(_) | JobAct::RewindToNow(_),
            )
            | None => Err(other_operation()),
        }
    }
}

impl Scoped for v1::ActOnServiceRequest {
    fn note(&self, context: &CallContext) {
        context.summarize(self);
    }

    fn restrict(&mut self, scope: &TokenScope, state: &State) -> Result<(), Refusal> {
        let action = match self.act.as_ref().ok_or_else(other_operation)? {
            Act::Restart(_) => ScopeAction::Restart,
            Act::Scale(_) | Act::Autoscale(_) => ScopeAction::Scale,
            Act::Rollback(_) | Act::RollbackTo(_) => ScopeAction::Rollback,
            Act::SetImage(_) => ScopeAction::SetImage,
            Act::Wanted(_)
            | Act::Remove(_)
            | Act::ClearFailures(_)
            | Act::Rollout(_)
            | Act::Switchover(_)
            | Act::Promote(_)
            | Act::Reinit(_)
            | Act::PauseFailover(_)
            | Act::Upgrade(_) => return Err(other_operation()),
        };
        scope.check(action, &self.service)?;
        let Some(Act::Scale(count)) = self.act else { return Ok(()) };
        if !(1..=scope.max_count).contains(&count) {
            return Err(Refusal::OutOfScope(format!("a count outside 1 to {}", scope.max_count)));
        }
        // A lower count would remove copies of a database.
        let name = scope.services.iter().find(|name| name.as_str() == self.service);
        match name.and_then(|name| state.services.get(name)).map(|service| service.spec.mode) {
            Some(Mode::Replicated { .. }) => Ok(()),
            _ => Err(Refusal::OutOfScope("scaling a service that is not replicated".to_owned())),
        }
    }
}

/// The job of a release command is read with the rights for its service.
fn owner<'a>(state: &'a State, name: &'a str) -> &'a str {
    let job = ServiceName::new(name).ok().and_then(|name| state.services.get(&name));
    job.and_then(|job| job.spec.release_of()).map_or(name, ServiceName::as_str)
}

fn other_operation() -> Refusal {
    Refusal::OutOfScope("this operation".to_owned())
}

/// Checks a list of service names. An empty list means all services.
fn restrict_names(names: &mut Vec<String>, scope: &TokenScope) -> Result<(), Refusal> {
    if names.is_empty() {
        names.extend(scope.services.iter().map(ToString::to_string));
    }
    if names.is_empty() {
        return Err(Refusal::OutOfScope("any service".to_owned()));
    }
    names.iter().try_for_each(|name| scope.check(ScopeAction::Read, name))
}

impl Operations {
    /// Returns the request as far as the caller's scope allows it.
    pub(crate) fn within_scope<Q: Scoped>(&self, context: &CallContext, mut request: Q) -> OpResult<Q> {
        if let Some(scope) = context.principal.scope() {
            request.note(context);
            request.restrict(scope, &self.state())?;
        }
        Ok(request)
    }

    /// Returns the status of the services in the scope, with the quorum. It has one page, because the position of the next
    /// page is the name of a service.
    pub(super) async fn scoped_status(
        &self,
        context: &CallContext,
        scope: &TokenScope,
        stale: bool,
    ) -> OpResult<v1::ClusterStatus> {
        let page = |after| {
            self.status_page(context, v1::GetStatusRequest { stale, paged: true, after, overview: false })
        };
        let first = page(String::new()).await?;
        let state = self.state();
        let is_included = |service: &v1::ServiceStatus| {
            scope.includes(&service.name) || scope.includes(owner(&state, &service.name))
        };
        let mut status = v1::ClusterStatus {
            id: first.id,
            name: first.name,
            revision: first.revision,
            term: first.term,
            leader: first.leader,
            voters: first.voters,
            voters_alive: first.voters_alive,
            margin: first.margin,
            answered_by: first.answered_by,
            stale: first.stale,
            leader_contact_ms: first.leader_contact_ms,
            local_lease: first.local_lease,
            services: first.services.into_iter().filter(is_included).collect(),
            volume_sets: first.volume_sets.into_iter().filter(|set| scope.includes(&set.service)).collect(),
            ..Default::default()
        };
        let mut next = first.next;
        while !next.is_empty() {
            let more = page(next).await?;
            status.services.extend(more.services.into_iter().filter(is_included));
            next = more.next;
        }
        Ok(status)
    }
}

/// Removes the instances of other services, and the evaluation of nodes, from the plan of a dry run.
pub(super) fn restrict_plan(plan: &mut v1::PlanReply, scope: &TokenScope) {
    plan.items.retain(|item| scope.includes(&item.service));
    plan.items.iter_mut().for_each(|item| item.refusals.clear());
}

//! `service restore` (B14 to B16).

use std::sync::Arc;

use muster_auth::access::Needs;
use muster_auth::api_error::ApiError;
use muster_auth::note::CallSummary;
use muster_core::audit::ActorRole;
use muster_core::command::{Proposal, UserRole};
use muster_core::id::{RequestId, Revision, SecretName, ServiceName};
use muster_core::refusal::Refusal;
use muster_core::repository::{Keys, RepositoryCommand, RestoreRequest, RestoreSource};
use muster_core::state::State;
use muster_core::time::Timestamp;
use muster_proto::v1;
use muster_proto::v1::restore_service_request::Act;

use super::foreign::{self, ForeignRepository};
use crate::ops::call_summary::Summarize;
use crate::ops::forward::CallKind;
use crate::ops::retry::{self, FromRecord};
use crate::ops::{CallContext, OpResult, Operations, convert};

impl Operations {
    /// Starts, rolls back or finishes the restore of a service's data.
    pub(crate) async fn restore_service(
        &self,
        context: &CallContext,
        request: v1::RestoreServiceRequest,
    ) -> OpResult<v1::RestoreServiceReply> {
        context.summarize(&request);
        let has_kit = matches!(&request.act, Some(Act::Start(start)) if start.kit.is_some());
        // A kit makes the hosts use another store, as `backup enable` does.
        if has_kit && matches!(context.principal.role(), ActorRole::User(role) if role < UserRole::Admin) {
            let caller = context.principal.to_string();
            let needs = Needs::Admin.in_words();
            return Err(ApiError::NotAllowed { caller, needs }.into());
        }
        self.on_leader(context, CallKind::Write, request, |_, request| {
            Box::pin(self.restore_on_leader(context, request))
        })
        .await
    }

    async fn restore_on_leader(
        &self,
        context: &CallContext,
        request: v1::RestoreServiceRequest,
    ) -> Result<v1::RestoreServiceReply, ApiError> {
        let id = request.request;
        let name = convert::service_name(&request.service)?;
        let act = convert::required(request.act, "act")?;
        let copy = match &act {
            Act::Start(start) if !start.copy_name.is_empty() => {
                Some(convert::service_name(&start.copy_name)?)
            }
            Act::Start(_) | Act::Rollback(_) | Act::Finish(_) | Act::FinishAcceptingLoss(_) => None,
        };
        let outcome = match (retry::recorded(&self.state(), id)?, act) {
            (Some(reply), _) => FromRecord::from_record(&reply),
            (None, Act::Start(start)) => self.start_restore(context, id, &name, copy.as_ref(), start).await?,
            (None, Act::Rollback(_)) => {
                self.submit_restore(context, id, &name, RestoreRequest::RollBack).await?
            }
            (None, Act::Finish(_)) => self.submit_restore(context, id, &name, RestoreRequest::Finish).await?,
            (None, Act::FinishAcceptingLoss(_)) => {
                self.submit_restore(context, id, &name, RestoreRequest::FinishAcceptingLoss).await?
            }
        };
        let state = self.state();
        let copy = copy.and_then(|name| state.services.get(&name));
        Ok(v1::RestoreServiceReply {
            outcome: Some(outcome),
            copy: copy.map(|service| muster_wire::spec_to_proto(&service.spec)),
        })
    }

    async fn start_restore(
        &self,
        context: &CallContext,
        id: Option<v1::RequestId>,
        name: &ServiceName,
        copy: Option<&ServiceName>,
        start: v1::StartServiceRestore,
    ) -> Result<v1::ActReply, ApiError> {
        let refuse = |why: String| Refusal::Backup(format!("cannot restore service {name}: {why}"));
        let foreign = match &start.kit {
            Some(_) if copy.is_none() => {
                return Err(refuse("a kit restores only a copy; add --as NAME".to_owned()).into());
            }
            Some(kit) => Some(self.read_foreign(context, &kit.text, start.accept_loss).await?),
            None => None,
        };
        let _lock = self.lock_repository(context).await?;
        let request = plan(&self.state(), foreign.as_ref(), name, copy, &start).map_err(refuse)?;
        let target = copy.unwrap_or(name);
        if let Some(foreign) = &foreign {
            self.store_foreign_keys(context, target, request.clone(), &foreign.keys).await?;
        }
        self.submit_restore(context, id, target, request).await
    }

    /// Stores the keys of another cluster, but only if the request starts a restore, whose end removes them.
    async fn store_foreign_keys(
        &self,
        context: &CallContext,
        copy: &ServiceName,
        request: RestoreRequest,
        keys: &Keys,
    ) -> Result<(), ApiError> {
        let state = self.state();
        let trial = Proposal {
            stamp: self.handles.proposer.now(&state),
            request: RequestId::default(),
            actor: context.actor.clone(),
            command: super::command(RepositoryCommand::Restore { service: copy.clone(), request }),
        };
        if !State::clone(&state).apply(Revision(state.revision.0 + 1), &trial).reply?.changed {
            return Ok(());
        }
        // All other clusters share one secret.
        let running =
            state.data_backups.restores.iter().find(|(_, it)| it.source.is_foreign && it.stage.is_running());
        if let Some((other, _)) = running {
            return Err(Refusal::Backup(format!(
                "cannot restore service {copy}: service {other} is being restored with a kit; wait for it, or cancel \
                 it with 'musterctl service restore {other} --rollback'"
            ))
            .into());
        }
        self.store_keys(context, &SecretName::foreign_repository(), keys).await
    }

    /// Submits a request, and waits until the local state has it.
    async fn submit_restore(
        &self,
        context: &CallContext,
        id: Option<v1::RequestId>,
        name: &ServiceName,
        request: RestoreRequest,
    ) -> Result<v1::ActReply, ApiError> {
        let (done, nothing) = match request {
            RestoreRequest::Start { .. } => ("has started", "was already requested"),
            RestoreRequest::RollBack => ("is being rolled back", "has nothing to roll back"),
            RestoreRequest::Finish | RestoreRequest::FinishAcceptingLoss => {
                ("is finished", "keeps no unused data")
            }
        };
        let [done, nothing] = [done, nothing].map(|text| format!("the restore of service {name} {text}"));
        let command = super::command(RepositoryCommand::Restore { service: name.clone(), request });
        let reply = self.act(context, id, command, done, nothing).await?;
        self.state_at(context, Revision(reply.revision)).await?;
        Ok(reply)
    }
}

/// Chooses the lineage, and the spec of a copy.
fn plan(
    state: &State,
    foreign: Option<&ForeignRepository>,
    name: &ServiceName,
    copy: Option<&ServiceName>,
    start: &v1::StartServiceRestore,
) -> Result<RestoreRequest, String> {
    // A rehearsal copy of a cluster has no repository, so it repeats a failed restore from the same source.
    let last = state.data_backups.restores.get(name).filter(|it| it.lacks_data && !it.source.is_foreign);
    if let Some(last) = last
        && copy.is_none()
        && state.data_backups.repository.is_none()
    {
        let source = last.source.clone();
        let to = start.to_ms.map(Timestamp);
        return Ok(RestoreRequest::Start { source, to, accept_loss: start.accept_loss, copy: None });
    }

    let (backups, location) = match (foreign, &state.data_backups.repository) {
        (Some(foreign), _) => (&foreign.backups, foreign.location.clone()),
        (None, Some(own)) => (&state.data_backups, own.location.clone()),
        (None, None) => {
            return Err(
                "the cluster has no backup repository; see 'musterctl backup enable --help'".to_owned()
            );
        }
    };
    let to = start.to_ms.map(Timestamp);
    let lineage = backups.lineage_at(name, to)?;

    if copy.is_none() && !state.services.contains_key(name) {
        return Err("it was removed; restore a copy with --as NAME, or apply its file and restore with --to"
            .to_owned());
    }
    let copy = copy.map(|copy| state.spec_of_copy(&lineage.spec, copy)).transpose()?;
    copy.iter().try_for_each(|copy| foreign::check_secrets(state, copy))?;

    let source = RestoreSource { is_foreign: foreign.is_some(), ..RestoreSource::of(lineage, location) };
    Ok(RestoreRequest::Start { source, to, accept_loss: start.accept_loss, copy: copy.map(Arc::new) })
}

impl Summarize for v1::RestoreServiceRequest {
    fn summary(&self) -> Option<CallSummary> {
        let name = &self.service;
        let target = match &self.act {
            Some(Act::Start(start)) if !start.copy_name.is_empty() => {
                format!("{name} as={}", start.copy_name)
            }
            Some(Act::Start(_)) | None => name.clone(),
            Some(Act::Rollback(_)) => format!("{name} rollback"),
            Some(Act::Finish(_)) => format!("{name} finish"),
            Some(Act::FinishAcceptingLoss(_)) => format!("{name} finish accept-loss"),
        };
        Some(CallSummary::new("service restore", target))
    }
}

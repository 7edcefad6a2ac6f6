//! Operations on the backup repository. The rules are in `docs/internals/BACKUPS.md`.

mod foreign;
mod keys;
mod probe;
mod restore;
mod view;

use muster_auth::api_error::ApiError;
use muster_auth::note::CallSummary;
use muster_backup::Recipients;
use muster_core::command::Command;
use muster_core::id::{Revision, SecretName};
use muster_core::refusal::Refusal;
use muster_core::repository::{Keys, RepositoryCommand};
use muster_core::state::State;
use muster_proto::v1;
use muster_runners::backup::store::{Request, Response};
use tokio::sync::MutexGuard;

pub(super) use self::view::restore_view;
use super::backup::shortened;
use super::forward::CallKind;
use super::retry::{self, FromRecord};
use super::{CallContext, OpResult, Operations, convert};

impl Operations {
    /// Returns the repository, the backups of services, and their restores.
    pub(crate) async fn get_data_backups(
        &self,
        context: &CallContext,
        request: v1::GetDataBackupsRequest,
    ) -> OpResult<v1::DataBackupsView> {
        let stale = request.stale;
        self.on_leader(context, CallKind::Read { stale }, request, |state, request| {
            self.data_backups(state, request.service)
        })
        .await
    }

    /// Tests a store from every host, and then enables backups or replaces the store's keys (B1).
    pub(crate) async fn enable_backups(
        &self,
        context: &CallContext,
        request: v1::EnableBackupsRequest,
    ) -> OpResult<v1::ActReply> {
        let store = keys::parse_store(request.store.clone());
        // An invalid URL may contain a key.
        let url = store.as_ref().map(|(location, _)| location.url.clone()).unwrap_or_default();
        context.note.summarize(CallSummary::new("backup enable", url));
        self.on_leader(context, CallKind::Write, request, |state, request| async move {
            Box::pin(self.enable_on_leader(context, &state, request)).await
        })
        .await
    }

    async fn enable_on_leader(
        &self,
        context: &CallContext,
        state: &State,
        request: v1::EnableBackupsRequest,
    ) -> Result<v1::ActReply, ApiError> {
        // A delayed copy of the request must not bring back earlier keys.
        if let Some(reply) = retry::recorded(state, request.request)? {
            return Ok(FromRecord::from_record(&reply));
        }
        let (location, given) = keys::parse_store(request.store.clone())?;
        let state_password = keys::parse_key("the kit's state password", request.state_password)?;
        let given = Keys { state_password, ..given };
        let recipient = request.recipient;
        Recipients::parse(std::slice::from_ref(&recipient))
            .map_err(|error| ApiError::Invalid(error.to_string()))?;
        let plan = |state: &State| -> Result<Option<Keys>, ApiError> {
            state.check_repository(&location, &recipient)?;
            let known = state.data_backups.repository.as_ref();
            let is_same = known.is_some_and(|it| it.is_same(&location, &recipient));
            keys::updated(self.stored_keys(state)?.as_ref(), given.clone(), is_same)
        };
        plan(state)?;
        let access = given.state_access(&location, &probe::cluster_id(state)?);
        let fetch = Request::FetchState { access: access.clone(), accept_loss: true };
        self.probe_all_hosts(context, state, access, request.store).await?;
        // A new state would hide the earlier one, which alone knows the lineages there and their key.
        let is_replaced =
            state.data_backups.repository.as_ref().is_some_and(|it| !it.is_same(&location, &recipient));
        if is_replaced && self.use_store(context, &fetch).await.is_ok() {
            return Err(cannot_enable("that path has earlier backups of this cluster; use another path"));
        }
        let url = location.url.clone();
        if request.check_only {
            let message = format!("every host can use {url}");
            return Ok(v1::ActReply { revision: state.revision.0, message, ..Default::default() });
        }
        let _lock = self.lock_repository(context).await?;
        let new_keys = plan(&self.state())?;
        if let Some(keys) = &new_keys {
            self.store_keys(context, &SecretName::repository(), keys).await?;
        }
        let done = format!("backups to {url} are enabled");
        let otherwise = match new_keys {
            Some(_) => format!("the keys of {url} were replaced"),
            None => format!("backups to {url} were already enabled"),
        };
        let enable = command(RepositoryCommand::Enable { location, recipient });
        let reply = self.act(context, request.request, enable, done, otherwise).await?;
        self.state_at(context, Revision(reply.revision)).await?;
        Ok(v1::ActReply { changed: reply.changed || new_keys.is_some(), ..reply })
    }

    /// Ends all backups, and deletes nothing.
    pub(crate) async fn disable_backups(
        &self,
        context: &CallContext,
        request: v1::DisableBackupsRequest,
    ) -> OpResult<v1::ActReply> {
        let done = "backups are disabled; the existing ones can still be restored";
        let disable = command(RepositoryCommand::Disable);
        Ok(self.act(context, request.request, disable, done, "backups are not enabled").await?)
    }

    /// Records that a base backup follows the gap in a service's own archive (A3).
    pub(crate) async fn dismiss_gap(
        &self,
        context: &CallContext,
        request: v1::DismissGapRequest,
    ) -> OpResult<v1::ActReply> {
        context.note.summarize(CallSummary::new("backup dismiss-gap", request.service.clone()));
        let name = convert::service_name(&request.service)?;
        let done = format!("the gap in the archive of service {name} is dismissed");
        let nothing = format!("the archive of service {name} has no open gap");
        let dismiss = command(RepositoryCommand::DismissGap(name));
        Ok(self.act(context, request.request, dismiss, done, nothing).await?)
    }

    /// Sends a request from this host to a store, within the caller's timeout.
    async fn use_store(&self, context: &CallContext, request: &Request) -> Result<Response, String> {
        let response =
            tokio::time::timeout(context.timeout, Box::pin(self.handles.agent.use_store(request))).await;
        response
            .map_err(|_| "the store has not responded in time; check it and the network")?
            .map_err(shortened)
    }

    /// Keeps other requests from replacing a repository's secret before the command that needs it is applied.
    async fn lock_repository(&self, context: &CallContext) -> Result<MutexGuard<'_, ()>, ApiError> {
        let lock = tokio::time::timeout(context.timeout, self.repository_lock.lock()).await;
        lock.map_err(|_| ApiError::TimedOut("another change of the backup repository".to_owned()))
    }
}

fn command(command: RepositoryCommand) -> Command {
    Command::Repository(Box::new(command))
}

fn cannot_enable(why: impl std::fmt::Display) -> ApiError {
    Refusal::Backup(format!("cannot enable backups: {why}")).into()
}

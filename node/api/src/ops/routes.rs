//! Operations that list routes, renew and revoke their certificates, and configure the ingress.

pub(super) mod checks;
pub(super) mod traffic;

use std::sync::Arc;

use muster_auth::api_error::ApiError;
use muster_base::blocking;
use muster_core::command::Command;
use muster_core::id::Revision;
use muster_core::refusal::Refusal;
use muster_core::spec::ServiceSpec;
use muster_core::spec::route::{Host, Users};
use muster_core::state::State;
use muster_core::state::ingress::{CaAction, IngressCommand, IngressSettings};
use muster_proto::v1;

use super::forward::CallKind;
use super::view::View;
use super::{CallContext, OpResult, Operations, convert};
use crate::supplied_certificates::SuppliedCertificate;

fn host(text: &str) -> Result<Host, ApiError> {
    Host::new(text).map_err(|error| ApiError::Invalid(error.to_string()))
}

impl Operations {
    /// Lists routes with their certificates, and the ingress nodes.
    pub(crate) async fn list_routes(
        &self,
        context: &CallContext,
        mut request: v1::ListRoutesRequest,
    ) -> OpResult<v1::ListRoutesReply> {
        if !request.host.is_empty() {
            request.host = host(&request.host)?.to_string();
        }
        let kind = CallKind::Read { stale: request.stale };
        self.on_leader(context, kind, request, |state, request| self.routes(state, request)).await
    }

    pub(super) async fn routes(
        &self,
        state: Arc<State>,
        request: v1::ListRoutesRequest,
    ) -> Result<v1::ListRoutesReply, ApiError> {
        let state = state.reported();
        let mut live_status = self.live_status(&state, request.stale).await;
        let supplied = self.handles.supplied.clone();
        let keyring = self.handles.keyring.clone();
        let listed = Arc::clone(&state);
        let needs_traffic = request.traffic;
        let list = move || {
            live_status.supplied = supplied.of(&listed, &keyring);
            View::new(&listed, &live_status).routes(&request)
        };
        let mut reply = blocking::run(list).await.map_err(|error| ApiError::Internal(error.to_string()))?;
        if needs_traffic {
            self.add_traffic(&state, &mut reply.routes).await;
        }
        Ok(reply)
    }

    /// Requests a new certificate for a host, and ends the backoff of its orders.
    pub(crate) async fn renew_route(
        &self,
        context: &CallContext,
        request: v1::RenewRouteRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        let host = host(&request.host)?;
        let done = format!("a certificate for {host} is being ordered");
        let command = Command::Ingress(IngressCommand::Renew(host));
        Ok(self.act(context, request.request, command, done.clone(), done).await?)
    }

    /// Revokes a certificate or replaces the key of the account, and waits for the CA.
    pub(crate) async fn act_on_acme(
        &self,
        context: &CallContext,
        request: v1::ActOnAcmeRequest,
    ) -> OpResult<v1::ActOnAcmeReply> {
        context.summarize(&request);
        let action = match &request.revoke {
            Some(name) => CaAction::Revoke { host: host(name)?, is_compromised: request.compromised },
            None => CaAction::RotateKey,
        };
        let command = Command::Ingress(IngressCommand::Request(action));
        let reply = self.submit(context, convert::request_id(request.request), command).await?;
        let revision = reply.revision;
        if !reply.changed {
            return Ok(v1::ActOnAcmeReply { revision: revision.0, ..Default::default() });
        }
        let has_ended = |state: &State| {
            state.revision >= revision
                && state.ingress.pending_request().is_none_or(|it| it.revision != revision)
        };
        let state = self.state_when(context, "the response of the CA", has_ended).await?;
        let own = state.ingress.request.as_ref().filter(|it| it.revision == revision);
        let failure = match own.and_then(|it| it.result.clone()) {
            Some(result) => result.err(),
            None => Some("a later request has replaced its result; see 'musterctl events'".to_owned()),
        };
        Ok(v1::ActOnAcmeReply { revision: revision.0, changed: true, failure })
    }

    /// Sets keys of `acme.*` and `ingress.*`, all or none.
    pub(crate) async fn configure_ingress(
        &self,
        context: &CallContext,
        request: v1::ConfigureIngressRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        let pairs: Vec<(String, String)> =
            request.settings.into_iter().map(|it| (it.key, it.value)).collect();
        // The state machine checks the values too, but a misplaced private key must not reach the log.
        let mut settings = IngressSettings::default();
        let invalid = |why| ApiError::from(Refusal::InvalidSetting { object: "ingress setting", why });
        pairs.iter().try_for_each(|(key, value)| settings.set(key, value)).map_err(invalid)?;
        if let Some(Err(error)) = settings.ca.as_deref().map(muster_outbound::check_ca) {
            return Err(invalid(format!("acme.ca is unusable: {error}")).into());
        }
        let keys = pairs.iter().map(|(key, _)| key.as_str()).collect::<Vec<_>>().join(", ");
        let sets_directory = pairs.iter().any(|(key, _)| key == "acme.directory");
        let command = Command::Ingress(IngressCommand::Configure(pairs));
        let done = format!("changed: {keys}");
        let nothing = format!("unchanged: {keys}");
        let mut reply = self.act(context, request.request, command, done, nothing).await?;
        if let Ok(state) = self.state_at_or_lagging(context, Revision(reply.revision)).await {
            reply.warnings.extend(checks::no_ingress_node(&state));
            if sets_directory {
                reply.warnings.extend(checks::other_ca(&state, self.handles.proposer.now(&state)));
            }
        }
        Ok(reply)
    }

    /// Refuses new routes whose supplied certificate or list of users is unusable.
    pub(super) async fn check_certificates(
        &self,
        context: &CallContext,
        specs: &[ServiceSpec],
    ) -> OpResult<()> {
        let supplying = specs
            .iter()
            .filter(|spec| spec.certificate_secrets().chain(spec.basic_auth_secrets()).next().is_some());
        let specs: Vec<ServiceSpec> = supplying.cloned().collect();
        if specs.is_empty() {
            return Ok(());
        }
        // The secret may just have been set through another agent.
        let newest = Revision(self.newest_revision(context).await?);
        let state = self.state_at_or_lagging(context, newest).await?;
        let keyring = self.handles.keyring.clone();
        let now = self.handles.proposer.now(&state);
        let check = move || {
            checks::new_users(&specs, |name| {
                let value =
                    muster_cluster::secrets::open(&state, &keyring, name, state.secrets.get(name)?).ok()?;
                Some(Users::parse(&value))
            })?;
            checks::new_routes(&state, &specs, now, |name| SuppliedCertificate::read(&state, &keyring, name))
        };
        let checked = blocking::run(check).await.map_err(|error| ApiError::Internal(error.to_string()))?;
        Ok(checked.map_err(ApiError::from)?)
    }
}

//! Creates, redeems and revokes logins through the Raft log, so that every agent knows them and a code works only once.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::post;
use axum::{Extension, Json, Router};
use muster_api::handles::Handles;
use muster_auth::api_error::ApiError;
use muster_auth::principal::Principal;
use muster_base::catch_up::state_at;
use muster_base::submit::SubmitError;
use muster_commands::exit::Exit;
use muster_commands::failure::Failure;
use muster_core::audit::Actor;
use muster_core::command::{Command, UserRole};
use muster_core::id::{RequestId, Revision};
use muster_core::refusal::Refusal;
use muster_core::state::bearer::{BearerCommand, BearerGrant, BearerKind, BearerOwner, bearer_id};
use muster_core::time::Timestamp;
use muster_http::browser::login::{self, Login};
use muster_http::error::ApiFailure;
use muster_tls::bearer::{Presented, Secret};

/// The time to commit a change. It allows for an election.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for this agent to apply an entry that the cluster has committed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// The logins in the replicated state.
#[derive(Clone)]
pub(super) struct Logins(Arc<Handles>);

impl Logins {
    pub(super) fn new(handles: Handles) -> Self {
        Self(Arc::new(handles))
    }

    pub(super) fn router(self) -> Router {
        Router::new().route("/login", post(log_in)).route("/logout", post(log_out)).with_state(self)
    }

    /// Returns a login code for a user whom the identity provider has authenticated.
    pub(super) async fn create_code(
        &self,
        name: String,
        role: UserRole,
        from: IpAddr,
    ) -> Result<String, ApiError> {
        let secret = new_secret()?;
        let grant = BearerGrant {
            scope: None,
            hash: secret.hash(),
            kind: BearerKind::LoginCode,
            owner: BearerOwner::External(name),
            role,
            description: String::new(),
            not_after: Timestamp(u64::MAX),
        };
        let command = BearerCommand::Create { grant: grant.clone(), create_user: false };
        Ok(secret.token(self.submit(&grant, from, command).await?))
    }

    async fn redeem(&self, code: &str, from: IpAddr) -> Result<Login, ApiError> {
        // Only a known code reaches the log, so unauthenticated clients cannot write to it.
        let grant = self.find(code, BearerKind::LoginCode).await?.ok_or(Refusal::InvalidLoginCode)?;
        let secret = new_secret()?;
        let command = BearerCommand::Redeem { code: grant.hash, login: secret.hash() };
        let revision = self.submit(&grant, from, command).await?;
        let expires =
            self.state_at(revision).await?.bearer_with_hash(&secret.hash()).map(|login| login.expires());
        Ok(Login::new(secret.token(revision), grant.owner.name(), grant.role, expires))
    }

    async fn revoke(&self, token: &str, from: IpAddr) -> Result<(), ApiError> {
        let Some(grant) = self.find(token, BearerKind::Login).await? else { return Ok(()) };
        match self.submit(&grant, from, BearerCommand::Revoke(bearer_id(&grant.hash))).await {
            Ok(revision) => self.state_at(revision).await.map(drop),
            Err(ApiError::Judged(Refusal::NoSuchBearerToken(_))) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the grant of a valid token of this kind.
    async fn find(&self, text: &str, kind: BearerKind) -> Result<Option<BearerGrant>, ApiError> {
        let Some(presented) = Presented::parse(text) else { return Ok(None) };
        let state = self.state_at(presented.revision).await?;
        let now = self.0.proposer.now(&state);
        let token = state.bearer_with_hash(&presented.hash);
        let valid = token.filter(|token| token.grant.kind == kind && state.check_bearer(token, now).is_ok());
        Ok(valid.map(|token| token.grant.clone()))
    }

    async fn state_at(&self, revision: Revision) -> Result<Arc<muster_core::state::State>, ApiError> {
        let state = state_at(&mut self.0.published.state.clone(), CATCH_UP_TIMEOUT, revision).await;
        state.map_err(|_| ApiError::LagsBehind(self.0.name.to_string()))
    }

    /// Commits a command on behalf of the owner of `grant`.
    async fn submit(
        &self,
        grant: &BearerGrant,
        from: IpAddr,
        command: BearerCommand,
    ) -> Result<Revision, ApiError> {
        let command = Command::Bearer(command);

        let BearerGrant { owner, kind, role, scope, hash, not_after, .. } = grant.clone();
        let principal = Principal::Bearer { owner, kind, role, scope, hash, ends: not_after };
        let actor = Actor {
            name: principal.to_string(),
            role: principal.role(),
            from: from.to_string(),
            via: self.0.name.to_string(),
        };
        match self.0.proposer.submit_for(&actor, RequestId::default(), command, COMMIT_TIMEOUT).await {
            Ok(reply) => Ok(reply.revision),
            Err(SubmitError::Refused(refusal)) => Err(ApiError::Judged(refusal)),
            Err(SubmitError::Unavailable(reason)) => Err(ApiError::NoLeader(reason)),
        }
    }
}

fn new_secret() -> Result<Secret, ApiError> {
    Secret::generate().map_err(|error| ApiError::Internal(error.to_string()))
}

fn failure(error: ApiError) -> ApiFailure {
    let facts = error.facts();
    if facts.code == Refusal::InvalidLoginCode.code() {
        return login::invalid_code(&facts.hint);
    }
    let exit = Exit::from_agent(&facts.exit.to_string());
    Failure::Remote {
        code: facts.code,
        message: error.to_string(),
        hint: Some(facts.hint),
        exit,
        reason: error.reason(),
    }
    .into()
}

async fn log_in(
    State(logins): State<Logins>,
    Extension(remote): Extension<SocketAddr>,
    body: Body,
) -> Result<Json<Login>, ApiFailure> {
    let code = login::read_code(body).await?;
    logins.redeem(&code, remote.ip()).await.map(Json).map_err(failure)
}

async fn log_out(
    State(logins): State<Logins>,
    Extension(remote): Extension<SocketAddr>,
    headers: HeaderMap,
) -> Result<StatusCode, ApiFailure> {
    if let Some(token) = login::bearer_token(&headers) {
        logins.revoke(token, remote.ip()).await.map_err(failure)?;
    }
    Ok(StatusCode::NO_CONTENT)
}

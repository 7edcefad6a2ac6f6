//! Operations on API tokens.

use std::sync::Arc;
use std::time::Duration;

use muster_auth::api_error::ApiError;
use muster_auth::note::CallSummary;
use muster_auth::principal::Principal;
use muster_core::command::{Command, UserRole};
use muster_core::id::UserName;
use muster_core::refusal::Refusal;
use muster_core::state::State;
use muster_core::state::bearer::{
    BearerCommand, BearerGrant, BearerKind, BearerOwner, BearerToken, bearer_id,
};

use muster_core::state::scope::{ScopeAction, TokenScope};
use muster_core::time::Timestamp;
use muster_proto::v1;
use muster_wire::{scope_from_proto, scope_to_proto, user_role_from_proto, user_role_to_proto};

use super::certificates::user_name;
use super::forward::CallKind;
use super::{CallContext, OpResult, Operations, convert};

/// The lifetime of a token whose request states none.
const DEFAULT_TTL: Duration = Duration::from_secs(90 * 24 * 3600);
/// The length of a token's ID in hexadecimal digits.
const ID_DIGITS: usize = 16;

impl Operations {
    /// Creates an API token from the hash of a secret that the client has generated.
    pub(crate) async fn create_bearer_token(
        &self,
        context: &CallContext,
        request: v1::CreateBearerTokenRequest,
    ) -> OpResult<v1::CreateBearerTokenReply> {
        context.note.summarize(CallSummary::new("user token create", request.user.clone()));

        self.on_leader(context, CallKind::Write, request, |state, request| async move {
            self.create_bearer_token_on_leader(context, &state, request).await
        })
        .await
    }

    async fn create_bearer_token_on_leader(
        &self,
        context: &CallContext,
        state: &State,
        request: v1::CreateBearerTokenRequest,
    ) -> Result<v1::CreateBearerTokenReply, ApiError> {
        let grant = grant_of(state, &request, self.handles.proposer.now(state))?;
        let hash = grant.hash;
        let command = Command::Bearer(BearerCommand::Create { grant, create_user: request.create_user });
        let reply = self.submit(context, convert::request_id(request.request), command).await?;
        let state = self.state_at(context, reply.revision).await?;
        // A request that repeats the ID of an earlier one gets that one's result, although its secret differs.
        let token = state.bearer_with_hash(&hash).ok_or(Refusal::KeyReused)?;
        Ok(v1::CreateBearerTokenReply { revision: token.issued.0, token: Some(bearer_view(token)) })
    }

    /// Returns the valid API tokens and logins.
    pub(crate) async fn list_bearer_tokens(
        &self,
        context: &CallContext,
        request: v1::ListBearerTokensRequest,
    ) -> OpResult<v1::ListBearerTokensReply> {
        let kind = CallKind::Read { stale: request.stale };
        self.on_leader(context, kind, request, |state, request| async move {
            list(&state, &request.user, self.handles.proposer.now(&state))
        })
        .await
    }

    /// Revokes an API token or a login.
    pub(crate) async fn revoke_bearer_token(
        &self,
        context: &CallContext,
        request: v1::RevokeBearerTokenRequest,
    ) -> OpResult<v1::ActReply> {
        // Any other text may be the token itself, which must reach neither the log nor the audit trail.
        if request.id.len() != ID_DIGITS || !request.id.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            let why = format!(
                "a token ID has {ID_DIGITS} hexadecimal digits; 'musterctl user token list' shows the IDs"
            );
            return Err(ApiError::Invalid(why).into());
        }
        context.note.summarize(CallSummary::new("user token revoke", format!("id={}", request.id)));
        let done = format!("token {} was revoked", request.id);
        let command = Command::Bearer(BearerCommand::Revoke(request.id));
        Ok(self.act(context, request.request, command, done, "nothing to change").await?)
    }

    /// Returns the identity and role of the caller. It needs no quorum.
    pub(crate) async fn get_caller(
        &self,
        context: &CallContext,
        _: v1::GetCallerRequest,
    ) -> OpResult<v1::CallerView> {
        let principal = &context.principal;
        let (name, role, authentication, expires_ms) = match principal {
            Principal::Local { .. } => (principal.to_string(), UserRole::Admin, "socket", 0),
            Principal::User { name, role, ends, .. } => (name.to_string(), *role, "certificate", ends.0),
            Principal::Bearer { owner, kind, role, ends, .. } => {
                let authentication = if *kind == BearerKind::Api { "token" } else { "login" };
                (owner.name().to_owned(), *role, authentication, ends.0)
            }
            Principal::Node { .. } | Principal::Stranger => {
                let needs = "the certificate or the bearer token of a user";
                return Err(ApiError::NotAllowed { caller: principal.to_string(), needs }.into());
            }
        };
        Ok(v1::CallerView {
            name,
            role: user_role_to_proto(role).into(),
            authentication: authentication.to_owned(),
            expires_ms,
            scope: principal.scope().map(scope_to_proto),
            answered_by: self.handles.name.to_string(),
        })
    }
}

fn grant_of(
    state: &State,
    request: &v1::CreateBearerTokenRequest,
    now: Timestamp,
) -> Result<BearerGrant, ApiError> {
    let name = user_name(&request.user)?;
    let mut scope = request.scope.as_ref().map(scope_from_proto).transpose()?;
    if let Some(scope) = &mut scope {
        scope.actions.insert(ScopeAction::Read);
    }
    let hash = if scope.is_some() { &request.scoped_hash } else { &request.hash };
    let hash = <[u8; 32]>::try_from(&hash[..]);
    let hash = hash.map_err(|_| ApiError::Invalid("the hash of a token must have 32 bytes".to_owned()))?;
    let ttl = if request.ttl_ms == 0 { DEFAULT_TTL } else { Duration::from_millis(request.ttl_ms) };
    let longest = BearerKind::Api.longest_life();
    if ttl > longest {
        let days = longest.as_secs() / (24 * 3600);
        return Err(ApiError::Invalid(format!("an API token can be valid for at most {days} days")));
    }
    Ok(BearerGrant {
        hash,
        kind: BearerKind::Api,
        role: match scope.as_ref().map(TokenScope::role) {
            Some(role) if request.role.is_none() => role,
            Some(_) | None => role_of(state, &name, request)?,
        },
        scope: scope.map(Arc::new),
        owner: BearerOwner::User(name),
        description: request.description.clone(),
        not_after: now.plus(ttl),
    })
}

fn role_of(
    state: &State,
    name: &UserName,
    request: &v1::CreateBearerTokenRequest,
) -> Result<UserRole, ApiError> {
    let requested = request.role.map(user_role_from_proto).transpose()?;
    match (requested, state.users.get(name).map(|user| user.role)) {
        // Otherwise an attempt to demote a user would appear to succeed.
        (Some(requested), Some(role)) if request.create_user && requested != role => {
            Err(Refusal::InvalidSetting {
                object: "role",
                why: format!(
                    "user {name} already exists with the role {}; remove the user to change its role, or create a token with \
                     a lower role by 'musterctl user token create {name} --role ROLE'",
                    role.as_str()
                ),
            }
            .into())
        }
        (Some(role), _) | (None, Some(role)) => Ok(role),
        (None, None) => Err(Refusal::NoSuchUser(name.clone()).into()),
    }
}

/// Returns the valid tokens of one owner, or of all if `owner` is empty, ordered by owner and age.
fn list(state: &State, owner: &str, now: Timestamp) -> Result<v1::ListBearerTokensReply, ApiError> {
    let is_listed = |token: &&BearerToken| {
        token.grant.kind != BearerKind::LoginCode
            && (owner.is_empty() || token.grant.owner.name() == owner)
            && state.check_bearer(token, now).is_ok()
    };
    let mut tokens: Vec<_> = state.bearers.values().map(|token| &**token).filter(is_listed).collect();
    if tokens.is_empty()
        && let Ok(name) = UserName::new(owner)
        && !state.users.contains_key(&name)
    {
        return Err(Refusal::NoSuchUser(name).into());
    }
    tokens.sort_by_key(|token| (token.grant.owner.name(), token.issued));
    Ok(v1::ListBearerTokensReply { tokens: tokens.into_iter().map(bearer_view).collect() })
}

/// Describes a token without its hash.
pub(super) fn bearer_view(token: &BearerToken) -> v1::BearerTokenView {
    let grant = &token.grant;
    v1::BearerTokenView {
        id: bearer_id(&grant.hash),
        kind: grant.kind.as_str().to_owned(),
        user: grant.owner.name().to_owned(),
        external: matches!(grant.owner, BearerOwner::External(_)),
        role: user_role_to_proto(grant.role).into(),
        scope: grant.scope.as_deref().map(scope_to_proto),
        description: grant.description.clone(),
        created_ms: token.created.0,
        expires_ms: token.expires().0,
    }
}

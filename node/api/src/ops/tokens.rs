//! Operations on join tokens.

use std::net::SocketAddr;
use std::time::Duration;

use muster_core::command::{Command, TokenGrant};
use muster_core::refusal::Refusal;
use muster_core::state::State;
use muster_proto::v1;
use muster_tls::Certificate;

use super::forward::CallKind;
use super::view::token_view;
use super::{CallContext, OpResult, Operations};
use muster_auth::api_error::ApiError;
use muster_auth::token::Token;

/// The default lifetime of a token.
const DEFAULT_TTL: Duration = Duration::from_secs(3600);
/// The maximum lifetime of a token.
const LONGEST_TTL: Duration = Duration::from_secs(30 * 24 * 3600);
/// The most hosts that may join with one token.
const MAX_USES: u32 = 1000;

impl Operations {
    /// Lists the join tokens, without their secrets.
    pub(crate) async fn list_tokens(
        &self,
        context: &CallContext,
        request: v1::ListTokensRequest,
    ) -> OpResult<v1::ListTokensReply> {
        let kind = CallKind::Read { stale: request.stale };
        self.on_leader(context, kind, request, |state, _| async move { Ok(list(&state)) }).await
    }

    /// Creates a join token.
    pub(crate) async fn create_token(
        &self,
        context: &CallContext,
        request: v1::CreateTokenRequest,
    ) -> OpResult<v1::CreateTokenReply> {
        context.summarize(&request);
        let ttl = if request.ttl_ms == 0 { DEFAULT_TTL } else { Duration::from_millis(request.ttl_ms) };
        if ttl > LONGEST_TTL {
            let days = LONGEST_TTL.as_secs() / (24 * 3600);
            return Err(ApiError::Invalid(format!("a token can be valid for at most {days} days")).into());
        }
        if request.uses > MAX_USES {
            return Err(ApiError::Invalid(format!("a token can be used at most {MAX_USES} times")).into());
        }
        let no_randomness = |error: getrandom::Error| ApiError::Internal(error.to_string());
        let state = self.state();
        let authority = state.signing_authority().ok_or(Refusal::NoCluster)?;
        let authority = Certificate::from_der(&authority.certificate)
            .map_err(|error| ApiError::Internal(error.to_string()))?;
        let token = Token::generate(authority.pin()).map_err(no_randomness)?;
        let expires = self.handles.proposer.now(&state).plus(ttl);
        let grant = TokenGrant {
            id: token.id.clone(),
            hash: token.hash(),
            role: muster_wire::role_from_proto(request.role)?,
            expires,
            uses: request.uses.max(1),
        };
        // The caller's request id is not used, because the response to a retry would name a token whose secret is lost. A token
        // that was never delivered simply expires.
        let request = super::convert::own_request()?;
        self.submit(context, request, Command::CreateToken(grant)).await?;
        Ok(v1::CreateTokenReply {
            token: token.text,
            id: token.id,
            expires_ms: expires.0,
            addresses: join_addresses(&self.state()),
        })
    }

    /// Revokes a join token.
    pub(crate) async fn revoke_token(
        &self,
        context: &CallContext,
        request: v1::RevokeTokenRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        let done = format!("token {} was revoked", request.id);
        let command = Command::RevokeToken { id: request.id };
        Ok(self.act(context, request.request, command, done, "nothing to change").await?)
    }
}

/// All tokens that can still be used, by their ids.
fn list(state: &State) -> v1::ListTokensReply {
    v1::ListTokensReply { tokens: state.tokens.values().map(token_view).collect() }
}

/// The addresses of all voters, which a joining host tries in turn. Host names come first, because they outlive IP addresses.
pub(super) fn join_addresses(state: &State) -> Vec<String> {
    let voters = state.membership.voters();
    let nodes = voters.iter().filter_map(|id| state.nodes.get(id));
    let mut all: Vec<String> = nodes.flat_map(|node| node.description.addresses.iter().cloned()).collect();
    all.sort_by_key(|address| address.parse::<SocketAddr>().is_ok());
    all
}

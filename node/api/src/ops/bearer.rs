//! Operations on API tokens.

use muster_auth::api_error::ApiError;
use muster_proto::v1;

use super::{CallContext, OpResult, Operations};

impl Operations {
    /// Creates an API token.
    pub(crate) async fn create_bearer_token(
        &self,
        _: &CallContext,
        _: v1::CreateBearerTokenRequest,
    ) -> OpResult<v1::CreateBearerTokenReply> {
        Err(ApiError::Invalid("not supported".to_owned()).into())
    }

    /// Returns the API tokens and logins.
    pub(crate) async fn list_bearer_tokens(
        &self,
        _: &CallContext,
        _: v1::ListBearerTokensRequest,
    ) -> OpResult<v1::ListBearerTokensReply> {
        Err(ApiError::Invalid("not supported".to_owned()).into())
    }

    /// Revokes an API token or a login.
    pub(crate) async fn revoke_bearer_token(
        &self,
        _: &CallContext,
        _: v1::RevokeBearerTokenRequest,
    ) -> OpResult<v1::ActReply> {
        Err(ApiError::Invalid("not supported".to_owned()).into())
    }

    /// Returns the identity and role of the caller.
    pub(crate) async fn get_caller(
        &self,
        _: &CallContext,
        _: v1::GetCallerRequest,
    ) -> OpResult<v1::CallerView> {
        Err(ApiError::Invalid("not supported".to_owned()).into())
    }
}

//! Operations on hooks.

use muster_auth::api_error::ApiError;
use muster_proto::v1;

use super::{CallContext, OpResult, Operations};

impl Operations {
    /// Returns the hooks.
    pub(crate) async fn list_hooks(
        &self,
        _: &CallContext,
        _: v1::ListHooksRequest,
    ) -> OpResult<v1::ListHooksReply> {
        Err(ApiError::Invalid("not supported".to_owned()).into())
    }

    /// Adds or changes a hook.
    pub(crate) async fn put_hook(&self, _: &CallContext, _: v1::PutHookRequest) -> OpResult<v1::ActReply> {
        Err(ApiError::Invalid("not supported".to_owned()).into())
    }

    /// Removes a hook.
    pub(crate) async fn remove_hook(
        &self,
        _: &CallContext,
        _: v1::RemoveHookRequest,
    ) -> OpResult<v1::ActReply> {
        Err(ApiError::Invalid("not supported".to_owned()).into())
    }

    /// Delivers a test event to a hook.
    pub(crate) async fn test_hook(
        &self,
        _: &CallContext,
        _: v1::TestHookRequest,
    ) -> OpResult<v1::TestHookReply> {
        Err(ApiError::Invalid("not supported".to_owned()).into())
    }
}

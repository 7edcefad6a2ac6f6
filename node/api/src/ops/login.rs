//! Operations on dashboard logins.

use muster_auth::api_error::ApiError;
use muster_proto::v1;

use super::{CallContext, OpResult, Operations};

impl Operations {
    /// Creates a login code for the dashboard.
    pub(crate) async fn create_login(
        &self,
        _: &CallContext,
        _: v1::CreateLoginRequest,
    ) -> OpResult<v1::CreateLoginReply> {
        Err(ApiError::Invalid("not supported".to_owned()).into())
    }
}

//! Starts drills.

use muster_auth::api_error::ApiError;
use muster_proto::v1;

use super::{CallContext, OpResult, Operations};

impl Operations {
    /// Causes a failover, or returns the plan for a dry run.
    pub(crate) async fn drill(
        &self,
        _context: &CallContext,
        _request: v1::DrillRequest,
    ) -> OpResult<v1::DrillReply> {
        let _ = self.state();
        Err(ApiError::Internal("not implemented".to_owned()).into())
    }
}

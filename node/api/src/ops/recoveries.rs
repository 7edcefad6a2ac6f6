//! Lists records of failovers.

use muster_auth::api_error::ApiError;
use muster_core::state::State;
use muster_core::time::Timestamp;
use muster_proto::v1;

use super::{CallContext, OpResult, Operations};

impl Operations {
    /// Returns records of failovers.
    pub(crate) async fn list_recoveries(
        &self,
        _context: &CallContext,
        _request: v1::ListRecoveriesRequest,
    ) -> OpResult<v1::ListRecoveriesReply> {
        let _ = self.state();
        Err(ApiError::Internal("not implemented".to_owned()).into())
    }
}

/// Returns the problems for `status` and `check`.
pub(super) fn problems(_state: &State, _now: Timestamp) -> Vec<v1::Problem> {
    Vec::new()
}

//! Operations of a disaster recovery.

use muster_auth::api_error::ApiError;
use muster_core::state::State;
use muster_core::time::Timestamp;
use muster_proto::v1;

use super::{CallContext, OpResult, Operations};

impl Operations {
    /// Returns the progress of a disaster recovery.
    pub(crate) async fn get_restore(
        &self,
        _context: &CallContext,
        _request: v1::GetRestoreRequest,
    ) -> OpResult<v1::RestoreView> {
        let _ = self.state();
        Err(ApiError::Internal("not implemented".to_owned()).into())
    }
    /// Confirms hosts as off, and ends the hold of a disaster recovery.
    pub(crate) async fn finish_restore(
        &self,
        _context: &CallContext,
        _request: v1::FinishRestoreRequest,
    ) -> OpResult<v1::ActReply> {
        let _ = self.state();
        Err(ApiError::Internal("not implemented".to_owned()).into())
    }
}

/// Returns the problems for `status` and `check`.
pub(super) fn problems(_state: &State, _now: Timestamp) -> Vec<v1::Problem> {
    Vec::new()
}

/// Measures the wait for unknown hosts.
#[derive(Debug, Default)]
pub(super) struct LeaseWait;

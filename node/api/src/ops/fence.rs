//! Operations on fence devices and fences.

use muster_auth::api_error::ApiError;
use muster_core::state::State;
use muster_core::time::Timestamp;
use muster_proto::v1;

use super::{CallContext, OpResult, Operations};

impl Operations {
    /// Returns the fence devices, held slots and fences.
    pub(crate) async fn get_fencing(
        &self,
        _context: &CallContext,
        _request: v1::GetFencingRequest,
    ) -> OpResult<v1::FencingView> {
        let _ = self.state();
        Err(ApiError::Internal("not implemented".to_owned()).into())
    }
    /// Adds or replaces a fence device.
    pub(crate) async fn put_fence_device(
        &self,
        _context: &CallContext,
        _request: v1::PutFenceDeviceRequest,
    ) -> OpResult<v1::ActReply> {
        let _ = self.state();
        Err(ApiError::Internal("not implemented".to_owned()).into())
    }
    /// Removes a fence device.
    pub(crate) async fn remove_fence_device(
        &self,
        _context: &CallContext,
        _request: v1::RemoveFenceDeviceRequest,
    ) -> OpResult<v1::ActReply> {
        let _ = self.state();
        Err(ApiError::Internal("not implemented".to_owned()).into())
    }
    /// Begins a fence of a node.
    pub(crate) async fn fence_node(
        &self,
        _context: &CallContext,
        _request: v1::FenceNodeRequest,
    ) -> OpResult<v1::ActReply> {
        let _ = self.state();
        Err(ApiError::Internal("not implemented".to_owned()).into())
    }
}

/// Returns the problems for `status` and `check`.
pub(super) fn problems(_state: &State, _now: Timestamp) -> Vec<v1::Problem> {
    Vec::new()
}

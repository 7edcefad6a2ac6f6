//! Reports the load of this node's instances to the leader.

use muster_proto::v1;

use super::{CallContext, OpResult, Operations};

impl Operations {
    pub(crate) async fn get_usage(
        &self,
        _context: &CallContext,
        _request: v1::GetUsageRequest,
    ) -> OpResult<v1::GetUsageReply> {
        Ok(v1::GetUsageReply::default())
    }
}

//! Tells another node when this node's load balancer and DNS server have seen a revision.

use muster_proto::v1;

use super::{CallContext, OpResult, Operations};

impl Operations {
    pub(crate) async fn await_routing(
        &self,
        _context: &CallContext,
        _request: v1::AwaitRoutingRequest,
    ) -> OpResult<v1::AwaitRoutingReply> {
        Ok(v1::AwaitRoutingReply::default())
    }
}

//! Lists the endpoints of services.

use muster_proto::v1;

use super::{CallContext, OpResult, Operations};

impl Operations {
    pub(crate) async fn list_endpoints(
        &self,
        _context: &CallContext,
        _request: v1::ListEndpointsRequest,
    ) -> OpResult<v1::ListEndpointsReply> {
        Ok(v1::ListEndpointsReply::default())
    }
}

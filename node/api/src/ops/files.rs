//! Lists the files of running tasks.

use muster_proto::v1;

use super::{CallContext, OpResult, Operations};

impl Operations {
    pub(crate) async fn list_files(
        &self,
        _context: &CallContext,
        _request: v1::ListFilesRequest,
    ) -> OpResult<v1::ListFilesReply> {
        Ok(v1::ListFilesReply::default())
    }
}

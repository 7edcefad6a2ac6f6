//! Sends service specs only to an agent that knows all of their keys.

use muster_proto::v1 as pb;

use super::{Client, feature_level};
use crate::failure::Failure;

impl Client {
    /// Applies service specs. `level` is the feature level that they need.
    pub async fn apply(&mut self, request: pb::ApplyRequest, level: u32) -> Result<pb::ApplyReply, Failure> {
        let request = pb::ApplyRequest { request: self.next_request(&request), ..request };
        // Every attempt asks again, because a retry may reach another agent.
        self.write_or_plan(request.dry_run, request, |mut grpc, request| async move {
            feature_level::require(&mut grpc, level, "the service file").await?;

            grpc.apply(request).await
        })
        .await
    }
}

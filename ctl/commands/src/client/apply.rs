//! Sends service specs only to an agent that knows all of their keys.
//!
//! Agents of version 0.1.0 skip unknown fields, so the client has to ask first.

use muster_core::state::features;
use muster_proto::codec::agent_too_old;
use muster_proto::v1 as pb;
use tonic::{Code, Status};

use super::{Client, Grpc};
use crate::failure::Failure;

impl Client {
    /// Applies service specs. `level` is the feature level that they need.
    pub async fn apply(&mut self, request: pb::ApplyRequest, level: u32) -> Result<pb::ApplyReply, Failure> {
        let request = pb::ApplyRequest { request: self.next_request(&request), ..request };
        // Every attempt asks again, because a retry may reach another agent.
        self.write_or_plan(request.dry_run, request, |mut grpc, request| async move {
            if level > features::LEVEL_2_AGENT_NOTES {
                let known = feature_level(&mut grpc).await?;
                if known < level {
                    return Err(agent_too_old(format!(
                        "the service file needs feature level {level}, but the agent has level {known} and would ignore \
                         some keys; nothing was applied"
                    )));
                }
            }
            grpc.apply(request).await
        })
        .await
    }
}

pub(super) async fn feature_level(grpc: &mut Grpc) -> Result<u32, Status> {
    let level = grpc.get_raft(pb::GetRaftRequest { stale: true }).await?.into_inner().feature_level;
    if level > 0 {
        return Ok(level);
    }
    // Neither release of 0.1.0 reports its level. Only the second has this method; its response does not matter.
    match grpc.list_processes(pb::ListProcessesRequest { local_only: true, ..Default::default() }).await {
        Err(status) if status.code() == Code::Unimplemented => Ok(features::LEVEL_2_AGENT_NOTES),
        Err(status) if super::is_transport(&status) => Err(status),
        Ok(_) | Err(_) => Ok(features::LEVEL_7_CONTAINER_MOUNTS),
    }
}

//! Keeps a request from an agent that is too old for it.
//!
//! An agent ignores the fields that it does not know, so the client has to ask first.

use muster_core::state::features;
use muster_proto::codec::agent_too_old;
use muster_proto::v1 as pb;
use tonic::{Code, Status};

use super::Grpc;

/// Refuses an agent below the feature level `needed`. `subject` is the part of the request that needs it.
pub(super) async fn require(grpc: &mut Grpc, needed: u32, subject: &str) -> Result<(), Status> {
    // Every release has this level.
    if needed <= features::LEVEL_2_AGENT_NOTES {
        return Ok(());
    }
    let level = query(grpc).await?;
    if level >= needed {
        return Ok(());
    }
    Err(agent_too_old(format!(
        "{subject} needs feature level {needed}, but the agent has level {level}; nothing was changed"
    )))
}

pub(super) async fn query(grpc: &mut Grpc) -> Result<u32, Status> {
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

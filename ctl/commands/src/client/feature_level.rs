//! Keeps a request from an agent that is too old for it.
//!
//! An agent ignores the fields that it does not know, so the client has to ask first.

use muster_core::state::features;
use muster_proto::codec::agent_too_old;
use muster_proto::v1 as pb;
use tonic::Status;

use super::Grpc;

/// Refuses an agent below the feature level `needed`. `subject` is the part of the request that needs it.
pub(super) async fn require(grpc: &mut Grpc, needed: u32, subject: &str) -> Result<(), Status> {
    if needed <= features::PREVIOUS {
        return Ok(());
    }
    let level = grpc.get_raft(pb::GetRaftRequest { stale: true }).await?.into_inner().feature_level;
    if level >= needed {
        return Ok(());
    }
    Err(agent_too_old(format!(
        "{subject} needs feature level {needed}, but the agent has level {level}; nothing was changed"
    )))
}

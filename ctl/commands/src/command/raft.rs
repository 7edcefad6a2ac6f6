//! `raft …`: shows the Raft status and transfers the leadership.

use muster_proto::v1 as pb;
use muster_view::raft::Raft;

use super::Run;
use crate::cli::raft::RaftVerb;
use crate::exit::Exit;
use crate::failure::Failure;

/// Runs a `raft` subcommand.
///
/// # Errors
/// As for any call.
pub async fn raft(run: &mut Run, verb: RaftVerb) -> Result<Exit, Failure> {
    match verb {
        RaftVerb::Status => {
            let view = run.client.get_raft(pb::GetRaftRequest { stale: run.stale }).await?;
            run.out.show(&Raft::from(view))?;
        }
        RaftVerb::TransferLeader { to } => {
            let request = pb::HandOverRequest { to: to.clone().unwrap_or_default() };
            let reply = run.client.transfer_leader(request).await?;
            let target = to.as_deref().unwrap_or("another voter");
            run.acted(reply, target, &format!("leadership is being transferred to {target}"))?;
        }
    }
    Ok(Exit::Done)
}

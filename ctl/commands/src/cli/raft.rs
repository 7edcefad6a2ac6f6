//! Arguments of `raft …`.

use clap::Subcommand;
use clap_complete::ArgValueCandidates;

use crate::complete;

/// `raft …`
#[derive(Debug, Subcommand)]
pub enum RaftVerb {
    /// Show the Raft members, the leader and replication progress
    #[command(after_help = "Examples:
  musterctl raft status
  musterctl raft status --stale --endpoint n2:7420    show n2's local view")]
    Status,
    /// Transfer leadership to another node
    #[command(after_help = "Example:\n  musterctl raft transfer-leader --to n2")]
    TransferLeader {
        /// Target node [default: the best follower]
        #[arg(long, value_name = "NODE", add = ArgValueCandidates::new(complete::nodes))]
        to: Option<String>,
    },
}

//! Arguments of `cluster …`.

use clap::Subcommand;

/// `cluster …`
#[derive(Debug, Subcommand)]
pub enum ClusterVerb {
    /// Show the cluster's name, quorum and timing
    #[command(after_help = "Example:\n  musterctl cluster show -o json")]
    Show,
    /// Change the timing settings; they take effect on each node at its next session
    #[command(after_help = "Keys: timing.profile (fastest, fast, lan, cloud, wan), \
timing.heartbeat_ms, timing.lease_ttl_ms,
timing.kill_budget_ms, timing.raft_heartbeat_ms, timing.raft_election_ms (MIN-MAX).

Examples:
  musterctl cluster set timing.profile=cloud
  musterctl cluster set timing.lease_ttl_ms=2000 timing.raft_election_ms=300-600")]
    Set {
        /// Settings to change
        #[arg(required = true, value_name = "KEY=VALUE")]
        assignments: Vec<String>,
    },
}

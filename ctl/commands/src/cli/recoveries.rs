//! Arguments of `recoveries`.

use clap::Args;
use clap_complete::ArgValueCandidates;

use crate::complete;

/// `recoveries …`
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  musterctl recoveries                     show the last 50 failovers
  musterctl recoveries --service orders-db --since 30d
  musterctl recoveries --missed -o json    those that exceeded their rto
  musterctl recoveries -o wide             add the time of each phase")]
pub struct RecoveriesArgs {
    /// Show only failovers of these services
    #[arg(long, value_name = "SERVICE", num_args = 1.., add = ArgValueCandidates::new(complete::services))]
    pub service: Vec<String>,
    /// Show only failovers from or to these nodes
    #[arg(long, value_name = "NODE", num_args = 1.., add = ArgValueCandidates::new(complete::nodes))]
    pub node: Vec<String>,
    /// Start point: a duration before now, or a time (ISO 8601, UTC)
    #[arg(long, value_name = "SINCE")]
    pub since: Option<String>,
    /// Show only failovers that took, or are taking, longer than their service's rto
    #[arg(long)]
    pub missed: bool,
    /// Maximum number of records, up to 5000; the newest are shown
    #[arg(long, value_name = "N", default_value = "50", value_parser = clap::value_parser!(u32).range(1..=5000))]
    pub limit: u32,
}

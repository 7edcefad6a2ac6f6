//! Arguments of `wait`.

use clap::Args;
use clap_complete::ArgValueCandidates;

use crate::complete;

/// `wait …`
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  musterctl wait service/orders-db service/web --for running
  musterctl wait node/n1 --for drained --timeout 10m
  musterctl wait cluster --for quorum")]
pub struct WaitArgs {
    /// Objects to wait for: service/NAME, node/NAME or cluster
    #[arg(required = true, value_name = "OBJECT", add = ArgValueCandidates::new(complete::awaited))]
    pub what: Vec<String>,
    /// State to wait for
    #[arg(long = "for", value_enum, value_name = "STATE")]
    pub state: WaitState,
}

/// The states that `wait --for` accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum WaitState {
    /// Service: all instances are running
    Running,
    /// Service: no instance is running
    Stopped,
    /// Service: all instances are running and healthy
    Healthy,
    /// Node: alive and holding a lease
    Alive,
    /// Node: no instances remain on it
    Drained,
    /// Cluster: has a leader and a majority of voters
    Quorum,
}

//! Arguments of the subcommands for promotable services.

use clap::Args;
use clap_complete::ArgValueCandidates;

use crate::complete;

/// `service switchover …`
#[derive(Debug, Args)]
#[command(
    after_help = "The standby catches up, then the primary stops and restarts as a standby. No acknowledged write is lost.
Open connections to the primary are closed.

Examples:
  musterctl service switchover orders-db
  musterctl service switchover orders-db --to db2"
)]
pub struct SwitchoverArgs {
    /// Service name
    #[arg(add = ArgValueCandidates::new(complete::services))]
    pub service: String,
    /// Node of the new primary [default: the best standby]
    #[arg(long, value_name = "NODE", add = ArgValueCandidates::new(complete::nodes))]
    pub to: Option<String>,
    /// Do not wait until the new primary accepts writes
    #[arg(long)]
    pub detach: bool,
    /// The conditions.
    #[command(flatten)]
    pub conditions: super::conditions::ConditionArgs,
}

/// `service promote …`
#[derive(Debug, Args)]
#[command(
    after_help = "Without --accept-loss, the promotion is refused unless the instance provably has every acknowledged write.
'musterctl service show' lists the position of each instance and the responses that are missing.

Examples:
  musterctl service promote orders-db --node db2                  while automatic failover is paused
  musterctl service promote orders-db --node db3 --accept-loss    when the newer copies are gone for good"
)]
pub struct PromoteArgs {
    /// Service name
    #[arg(add = ArgValueCandidates::new(complete::services))]
    pub service: String,
    /// Node of the instance to promote
    #[arg(long, value_name = "NODE", add = ArgValueCandidates::new(complete::nodes))]
    pub node: String,
    /// Promote it even if it may lack acknowledged writes, and give those up (asks for confirmation)
    #[arg(long)]
    pub accept_loss: bool,
    /// Do not wait until the new primary accepts writes
    #[arg(long)]
    pub detach: bool,
    /// The conditions.
    #[command(flatten)]
    pub conditions: super::conditions::ConditionArgs,
}

/// `service reinit …`
#[derive(Debug, Args)]
#[command(
    after_help = "The old data directory is renamed and kept, subject to keep_old_data, so the host needs room for a second copy.

Examples:
  musterctl service reinit orders-db --node db3
  musterctl service reinit orders-db --node db3 --detach"
)]
pub struct ReinitArgs {
    /// Service name
    #[arg(add = ArgValueCandidates::new(complete::services))]
    pub service: String,
    /// Node of the standby
    #[arg(long, value_name = "NODE", add = ArgValueCandidates::new(complete::nodes))]
    pub node: String,
    /// Do not wait until the standby is in sync
    #[arg(long)]
    pub detach: bool,
    /// The conditions.
    #[command(flatten)]
    pub conditions: super::conditions::ConditionArgs,
}

/// `service pause-failover …` and `service resume-failover …`
#[derive(Debug, Args)]
pub struct FailoverPauseArgs {
    /// Service names
    #[arg(required = true, value_name = "SERVICE", add = ArgValueCandidates::new(complete::services))]
    pub services: Vec<String>,
    /// The conditions.
    #[command(flatten)]
    pub conditions: super::conditions::ConditionArgs,
}

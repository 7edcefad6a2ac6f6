//! Arguments of the subcommands for promotable services.

use clap::{ArgGroup, Args};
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
    /// Switch over even if a probe of the new primary has failed
    #[arg(long)]
    pub force: bool,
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
A read-only standby always needs --accept-loss. It commits alone, and is read-only again after a switchover.

Examples:
  musterctl service promote orders-db --node db2                  while automatic failover is paused
  musterctl service promote orders-db --node db3 --accept-loss    when the newer copies are gone for good
  musterctl service promote orders-db --node dr1 --accept-loss    a read-only standby in another region"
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

/// `service upgrade …`
#[derive(Debug, Args)]
#[command(
    group(ArgGroup::new("request").required(true).args(["version", "bin", "rollback", "finish"])),
    after_help = "Every host is checked while the database still serves. Then the primary stops, pg_upgrade copies its data into a
new directory, and the standbys are copied from it. If that fails, the old version starts again. The old data stays
on every host until --finish. The cluster continues if this command is interrupted; run it again to keep waiting.

Examples:
  musterctl service upgrade orders-db --version 18 --check    only run the checks
  musterctl service upgrade orders-db --version 18
  musterctl service upgrade orders-db --bin /opt/pg18/bin --data /srv/pg18/orders
  musterctl service upgrade orders-db --rollback              until the first write
  musterctl service upgrade orders-db --finish                delete the old data"
)]
pub struct UpgradeArgs {
    /// Service name
    #[arg(add = ArgValueCandidates::new(complete::services))]
    pub service: String,
    /// New major version, from Debian's or Ubuntu's package
    #[arg(long, value_name = "MAJOR")]
    pub version: Option<u32>,
    /// Directory of the new version's programs on the database's hosts
    #[arg(long, value_name = "DIR")]
    pub bin: Option<String>,
    /// Data directory of the new version [default: the present one, with the new version in place of the old]
    #[arg(long, value_name = "DIR", conflicts_with_all = ["rollback", "finish"])]
    pub data: Option<String>,
    /// Archive command of the new version [default: unchanged]
    #[arg(long, value_name = "COMMAND", requires = "restore_command", conflicts_with_all = ["rollback", "finish"])]
    pub archive_command: Option<String>,
    /// Restore command of the new version [default: unchanged]
    #[arg(long, value_name = "COMMAND", requires = "archive_command", conflicts_with_all = ["rollback", "finish"])]
    pub restore_command: Option<String>,
    /// Run the checks, and change nothing
    #[arg(long, conflicts_with_all = ["rollback", "finish"])]
    pub check: bool,
    /// Cancel the upgrade, or return to the old version and its data
    #[arg(long)]
    pub rollback: bool,
    /// Roll back even if the new version was written to, and give those writes up (asks for confirmation)
    #[arg(long, conflicts_with_all = ["version", "bin", "finish"])]
    pub accept_loss: bool,
    /// Delete the old version's data on every host (asks for confirmation)
    #[arg(long)]
    pub finish: bool,
    /// Do not wait for the result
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

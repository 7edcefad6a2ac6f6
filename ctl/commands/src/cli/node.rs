//! Arguments of `node …` and `drain`.

use std::time::Duration;

use clap::{Args, Subcommand};
use clap_complete::ArgValueCandidates;

use super::conditions::{ConditionArgs, Conditional};
use crate::complete;
use crate::time_format::parse_duration;

/// `node …`
#[derive(Debug, Subcommand)]
pub enum NodeVerb {
    /// List all nodes
    List,
    /// Show node details and the instances on each node
    #[command(after_help = "Example:\n  musterctl node show n1")]
    Show(Nodes),
    /// Set node labels, or remove them with a trailing '-'
    #[command(after_help = "Examples:
  musterctl node label n1 zone=a disk=ssd
  musterctl node label n1 n2 disk-")]
    Label {
        /// Node name
        #[arg(add = ArgValueCandidates::new(complete::nodes))]
        node: String,
        /// Additional nodes, if any, then KEY=VALUE to set a label or KEY- to remove one
        #[arg(required = true, value_name = "KEY=VALUE|KEY-")]
        labels: Vec<String>,
    },
    /// Stop scheduling new instances on a node; existing instances keep running
    #[command(after_help = "Example:\n  musterctl node cordon n1 n2")]
    Cordon(Conditional<Nodes>),
    /// Allow new instances on a node again
    #[command(after_help = "Example:\n  musterctl node uncordon n1")]
    Uncordon(Conditional<Nodes>),
    /// Turn maintenance mode on or off; in this mode, instances keep running and Muster does not change them
    #[command(after_help = "Examples:
  musterctl node maintenance on n1
  musterctl node maintenance off n1")]
    Maintenance {
        /// New setting: on or off
        #[arg(value_name = "on|off")]
        switch: String,
        /// Node names
        #[arg(required = true, value_name = "NODE", add = ArgValueCandidates::new(complete::nodes))]
        nodes: Vec<String>,
        /// The conditions.
        #[command(flatten)]
        conditions: ConditionArgs,
    },
    /// Make a node a voter, in place of another one if the cluster has all its voters
    #[command(after_help = "The node stays pinned as a voter until 'musterctl node unpin'.

Example:
  musterctl node promote n4")]
    Promote(PinArgs),
    /// Move a node's vote to another node; its services keep running
    #[command(after_help = "The node stays pinned as a non-voter until 'musterctl node unpin'.

Example:
  musterctl node demote n2")]
    Demote(PinArgs),
    /// Let Muster decide again whether a promoted or demoted node votes
    #[command(after_help = "Example:\n  musterctl node unpin n4")]
    Unpin(PinArgs),
    /// Power off a node with a fence device, test the device, or confirm that the host is off
    Fence(super::fence::FenceNodeArgs),
    /// Switch a fenced node's power or storage access on again
    Unfence(super::fence::UnfenceNodeArgs),
    /// Remove a node permanently; drain it and stop its agent and guard first
    #[command(
        after_help = "A partitioned host may still be running non-exclusive instances. The command lists them and asks
whether the host is powered off; either --yes or --host-is-off confirms that it is.

If instances wait for a fence of the node, --yes is not sufficient. With --host-is-off, which then needs the role admin,
the command first confirms the fence, as 'musterctl node fence --confirm' does. A false confirmation can corrupt shared data.

Examples:
  musterctl node remove n1
  musterctl node remove n1 --host-is-off --yes"
    )]
    Remove {
        /// Node names
        #[arg(required = true, value_name = "NODE", add = ArgValueCandidates::new(complete::nodes))]
        nodes: Vec<String>,
        /// Confirm that the host is powered off or will never return, so nothing runs on it
        #[arg(long)]
        host_is_off: bool,
        /// Do not wait until the node is removed
        #[arg(long)]
        detach: bool,
    },
}

/// Nodes.
#[derive(Debug, Args)]
pub struct Nodes {
    /// Node names
    #[arg(required = true, value_name = "NODE", add = ArgValueCandidates::new(complete::nodes))]
    pub nodes: Vec<String>,
}

/// `node promote`, `node demote` and `node unpin`.
#[derive(Debug, Args)]
pub struct PinArgs {
    /// Node names
    #[arg(required = true, value_name = "NODE", add = ArgValueCandidates::new(complete::nodes))]
    pub nodes: Vec<String>,
    /// Do not wait until the voters have changed
    #[arg(long)]
    pub detach: bool,
}

/// `drain …`
#[derive(Debug, Args)]
#[command(
    after_help = "Waits up to --timeout for the node to empty (default: --deadline plus 30s, otherwise 10m).

Examples:
  musterctl drain n1 --dry-run
  musterctl drain n1 n2                           drain both; neither is used as a target
  musterctl drain n1 --deadline 1h --max-parallel 2
  musterctl drain n1 --detach
  musterctl drain n1 --force                      stop instances even if that breaks min_ready
  musterctl drain n1 --deadline 60s --while-moving      drain during a host shutdown
  musterctl drain n1 --reboot                     first wait until no other host is away
  musterctl drain n1 --reboot --force --detach    let a host reboot that waits for its turn"
)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub struct DrainArgs {
    /// Node names
    #[arg(required = true, value_name = "NODE", add = ArgValueCandidates::new(complete::nodes))]
    pub nodes: Vec<String>,
    /// Stop instances that could not be moved after this time [default: they keep running]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub deadline: Option<Duration>,
    /// Maximum number of instances to move at once [default: no limit]
    #[arg(long, value_name = "N")]
    pub max_parallel: Option<u32>,
    /// Stop instances even if their service is left with fewer ready instances than its `min_ready`
    #[arg(long)]
    pub force: bool,
    /// Show the planned moves without making them
    #[arg(long)]
    pub dry_run: bool,
    /// Do not wait until the node is empty
    #[arg(long)]
    pub detach: bool,
    /// Return early if the remaining instances cannot be moved (no eligible node, or no quorum)
    #[arg(long, conflicts_with = "detach")]
    pub while_moving: bool,
    /// First wait for the node's turn to reboot, for at most 20m; with --force, take the turn at once
    #[arg(long, conflicts_with_all = ["dry_run", "if_revision"])]
    pub reboot: bool,
    /// Refuse if the node or the placement of its instances has changed after this revision
    #[arg(long, value_name = "REVISION", conflicts_with = "dry_run")]
    pub if_revision: Option<u64>,
}

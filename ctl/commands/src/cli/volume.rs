//! Arguments of `volume`.

use std::fmt;
use std::str::FromStr;

use clap::{Args, Subcommand};
use clap_complete::ArgValueCandidates;

use crate::complete;

/// Subcommands of `volume`.
#[derive(Debug, Subcommand)]
pub enum VolumeVerb {
    /// List volumes with their use and their copies, and the pools of the nodes
    #[command(after_help = "Examples:
  musterctl volume list
  musterctl volume list -o json")]
    List,
    /// Show the volumes of a service, and the state of each copy
    #[command(after_help = "Examples:
  musterctl volume show git
  musterctl volume show git/data -o json")]
    Show(AnyVolume),
    /// Replace the secondary copy by a new one on another node
    #[command(
        after_help = "All volumes of the service move together. The old copy is given up first, so there is no redundancy until
the new one is complete. The service keeps running. To move the primary copy, first run 'musterctl move SERVICE'.

Examples:
  musterctl volume move git --from n2 --to n3
  musterctl volume move git --from n2 --to n2    copy all data to n2 again"
    )]
    Move {
        /// The volumes.
        #[command(flatten)]
        target: AnyVolume,
        /// Node of the copy to replace
        #[arg(long, value_name = "NODE", add = ArgValueCandidates::new(complete::nodes))]
        from: String,
        /// Node of the new copy [default: the best one]
        #[arg(long, value_name = "NODE", add = ArgValueCandidates::new(complete::nodes))]
        to: Option<String>,
        /// Do not wait until the new copy is current
        #[arg(long)]
        detach: bool,
    },
    /// Start a service on a copy that may lack writes, when the other copy is lost
    #[command(
        after_help = "The other copy is overwritten when its host returns. Without --accept-loss, the command only shows since
when the copy is stale. It requires the role admin.

Examples:
  musterctl volume promote git --node n2 --accept-loss"
    )]
    Promote {
        /// The volumes.
        #[command(flatten)]
        target: AnyVolume,
        /// Node of the copy to use
        #[arg(long, value_name = "NODE", add = ArgValueCandidates::new(complete::nodes))]
        node: String,
        /// Give up the acknowledged writes that this copy lacks (asks for confirmation)
        #[arg(long)]
        accept_loss: bool,
        /// Do not wait until the service runs
        #[arg(long)]
        detach: bool,
    },
    /// Take a snapshot of a volume, or remove it
    #[command(
        after_help = "The snapshot is kept on the host of the primary copy, is not replicated, and replaces the previous one.

Examples:
  musterctl volume snapshot git/data
  musterctl volume snapshot git/data --remove"
    )]
    Snapshot {
        /// The volume.
        #[command(flatten)]
        target: OneVolume,
        /// Remove the snapshot
        #[arg(long)]
        remove: bool,
        /// Do not wait until the snapshot is taken
        #[arg(long)]
        detach: bool,
    },
    /// Return a volume to its snapshot, and give up all later changes
    #[command(
        after_help = "The service is stopped, and starts again on the host of the snapshot once both copies are restored. A stopped
service is restored at its next start. The snapshot is kept. It requires the role admin.

Examples:
  musterctl volume snapshot git/data    before a risky change
  musterctl volume restore git/data --yes"
    )]
    Restore {
        /// The volume.
        #[command(flatten)]
        target: OneVolume,
        /// Do not wait until the service runs
        #[arg(long)]
        detach: bool,
    },
    /// Compare the two copies block by block
    #[command(
        after_help = "The service keeps running, but both hosts read all data. The exit status is 1 if the copies differ. Each host
then takes a snapshot, which keeps its version until you replace a copy or use --forget.

Examples:
  musterctl volume verify git
  musterctl volume verify git --detach    'musterctl volume show git' has the result later"
    )]
    Verify {
        /// The volumes.
        #[command(flatten)]
        target: AnyVolume,
        /// Compare nothing, and delete the snapshots that an earlier comparison has kept (asks for confirmation)
        #[arg(long)]
        forget: bool,
        /// Do not wait for the result
        #[arg(long)]
        detach: bool,
    },
    /// Delete all volumes of a service, with their data and pending imports
    #[command(
        after_help = "Their snapshots are deleted too. Remove the service first, and unmount the snapshots. It requires the role admin.

Examples:
  musterctl volume remove git --yes"
    )]
    Remove(AnyVolume),
    /// Fill a new volume from a directory or a container engine's volume
    #[command(
        after_help = "The command only records the request: the data is copied when the service first starts. Stop the old
application, run this command, and then apply the service. The source is not changed. It requires the role admin.

Examples:
  musterctl volume import git/data --node n1 --from /srv/gitea
  musterctl volume import git/data --node n1 --from gitea_data    a volume of Docker or Podman"
    )]
    Import {
        /// The volume.
        #[command(flatten)]
        target: OneVolume,
        /// Node that has the data
        #[arg(long, value_name = "NODE", add = ArgValueCandidates::new(complete::nodes))]
        node: String,
        /// Absolute path of a directory on that node, or name of a container engine's volume
        #[arg(long, value_name = "SOURCE")]
        from: String,
    },
}

/// The operand of a subcommand that concerns all volumes of a service.
#[derive(Debug, Args)]
pub struct AnyVolume {
    /// Service, or one of its volumes
    #[arg(value_name = "SERVICE[/VOLUME]", add = ArgValueCandidates::new(complete::volumes))]
    pub name: Target,
}

/// The operand of a subcommand that concerns one volume.
#[derive(Debug, Args)]
pub struct OneVolume {
    /// Volume name
    #[arg(value_name = "SERVICE/VOLUME", add = ArgValueCandidates::new(complete::volumes))]
    pub name: Target,
}

/// `SERVICE` or `SERVICE/VOLUME`.
#[derive(Clone, Debug)]
pub struct Target {
    /// The service.
    pub service: String,
    /// The volume; empty: all of them.
    pub volume: String,
}

impl FromStr for Target {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.split('/').any(str::is_empty) {
            return Err("write SERVICE or SERVICE/VOLUME, such as git/data");
        }
        let (service, volume) = text.split_once('/').unwrap_or((text, ""));
        Ok(Self { service: service.to_owned(), volume: volume.to_owned() })
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.volume.is_empty() { "" } else { "/" };
        write!(f, "{}{separator}{}", self.service, self.volume)
    }
}

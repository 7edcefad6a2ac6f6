//! The reasons for which `muster recover` refuses or fails.

use std::path::PathBuf;

use muster_backup::{BackupError, KitError};
use muster_cluster::secrets::SecretError;
use muster_core::calendar::UtcTime;
use muster_core::refusal::Refusal;
use muster_core::time::Timestamp;
use muster_storage::superseded::Superseded;

/// Why a disaster recovery was refused or failed.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The backup or its key cannot be used.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The recovery kit cannot be used.
    #[error(transparent)]
    Kit(#[from] KitError),
    /// The kit does not lead to a usable state.
    #[error("cannot read the cluster's state from {url} with this kit: {cause}")]
    Repository {
        /// The repository.
        url: String,
        /// The cause and the remedy.
        cause: String,
    },
    /// Hosts that were confirmed off respond.
    #[error(
        "these hosts of the old cluster are not off: {0}. Power them off, or run 'systemctl disable --now muster muster-guard' there"
    )]
    NotOff(String),
    /// The agent holds the data directory.
    #[error(
        "an agent is using {}: stop it first ('systemctl stop muster', or 'muster@NAME' for a witness). Its tasks keep running",
        .0.display()
    )]
    AgentRunning(PathBuf),
    /// `--now` does not stop the agent of a working cluster.
    #[error(
        "this host's cluster has a quorum, so it needs no recovery: see 'musterctl status', or 'musterctl recover status' if it \
         was already recovered. To replace its state nevertheless, stop the agents first"
    )]
    HasQuorum,
    /// A copy was requested in the data directory of a running agent.
    #[error("an agent is using {}, and a copy never replaces a member: rehearse on another host, or give the copy its own data_dir and run_dir", .0.display())]
    CopyOnMember(PathBuf),
    /// There is no log from which to recover.
    #[error(
        "{} has no Raft log: run this command on a voter or standby, or restore a backup with --from FILE --key FILE or --kit FILE",
        .0.display()
    )]
    NoLog(PathBuf),
    /// There is no membership to retire.
    #[error(
        "{} does not belong to a cluster, so there is nothing to retire: run 'muster join' instead. If this host replaces \
         one of the same name, first run 'musterctl recover finish --confirm-off NAME'",
        .0.display()
    )]
    NoMembership(PathBuf),
    /// The directory must not be replaced.
    #[error(
        "{} belongs to node '{node}' of cluster '{cluster}', and {why}: use another host, or move the directory away",
        path.display()
    )]
    OtherMember {
        /// The data directory.
        path: PathBuf,
        /// Its node.
        node: String,
        /// Its cluster.
        cluster: String,
        /// Why it is not replaced.
        why: &'static str,
    },
    /// A copy would take over the guard of a real cluster.
    #[error("the guard in {} belongs to another node: use another host, or give the copy its own run_dir. If it is left from an earlier rehearsal, stop it", .0.display())]
    GuardInUse(PathBuf),
    /// This host has received the notice of a recovery.
    #[error(
        "this cluster was already recovered at {}: run 'muster recover --follow {}' instead. If that cluster is lost too, \
         repeat this command with --above {}",
        UtcTime(.0.time_ms),
        .0.addresses.join(" "),
        .0.incarnation
    )]
    AlreadyRecovered(Superseded),
    /// The old cluster works.
    #[error(
        "the cluster still has a leader, {leader}, according to {host}: it needs no recovery. To restore a backup anyway, \
         stop the agents on all hosts first"
    )]
    LeaderAlive {
        /// The host that responded.
        host: String,
        /// The leader that it knows.
        leader: String,
    },
    /// A majority of the old voters runs without its agents.
    #[error(
        "the voter processes on {0} are running and form a majority, so the old cluster can still run its services. Start the \
         agents there, and it needs no recovery. If they cannot start, run 'systemctl stop muster muster-guard' there, which \
         stops all tasks, or power the hosts off"
    )]
    VotersAlive(String),
    /// Another host is a better source.
    #[error(
        "{host} has a newer log (it ends at index {theirs}, the source at {own}; a later term counts first): run 'muster recover' on {host}. To discard its \
         changes, stop its agent first"
    )]
    NewerLog {
        /// The host that responded.
        host: String,
        /// The end of its log.
        theirs: u64,
        /// The end of the source.
        own: u64,
    },
    /// A host runs in a recovered cluster.
    #[error(
        "{host} belongs to a cluster that was recovered after the source ended: run 'muster recover --follow {address}' \
         instead, or stop the agents of that cluster first"
    )]
    SuccessorAlive {
        /// The host that responded.
        host: String,
        /// Its address.
        address: String,
    },
    /// An agent of the cluster runs, and cannot be inspected.
    #[error(
        "the agent on {0} belongs to this cluster but did not report its log; its CA may be newer than the source. Run \
         'muster recover' there, or stop that agent first"
    )]
    Uninspected(String),
    /// The clock cannot provide the base.
    #[error(
        "this host's clock ({}) is behind the last change in the source ({}), so fencing tokens could repeat: correct the \
         clock, or pass --above N with N greater than every fencing token that was issued",
        UtcTime(.now.0),
        UtcTime(.last.0)
    )]
    ClockBehind {
        /// The wall clock.
        now: Timestamp,
        /// The source's last time stamp.
        last: Timestamp,
    },
    /// Revisions would go back.
    #[error(
        "the new cluster would start at revision {base}, but revision {known} is already in use: correct the clock, or \
         pass --above N with N greater than every fencing token that was issued"
    )]
    BaseTooLow {
        /// The base from the clock and `--above`.
        base: u64,
        /// The highest known revision.
        known: u64,
    },
    /// The cluster's name was not given.
    #[error(
        "not confirmed, and nothing was changed: type the cluster's name at the prompt, or pass --confirm {0}"
    )]
    Unconfirmed(String),
    /// The rules of the state refuse.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// A secret cannot be encrypted again.
    #[error("cannot encrypt the secrets for the recovered cluster: {0}")]
    Secret(#[from] SecretError),
    /// The guard did not end its session.
    #[error(
        "cannot end the old session: {0}. Check the guard's log ('journalctl -u muster-guard') or reboot this host, then \
         repeat this command"
    )]
    Guard(#[source] std::io::Error),
}

impl RecoverError {
    /// The stable exit status.
    #[must_use]
    pub fn exit_status(&self) -> u8 {
        match self {
            Self::Backup(_)
            | Self::Kit(_)
            | Self::Repository { .. }
            | Self::NoLog(_)
            | Self::NoMembership(_) => 78,
            Self::OtherMember { .. } => 108,
            Self::Unconfirmed(_) => 64,
            Self::Secret(_) | Self::Guard(_) => 1,
            Self::AgentRunning(_)
            | Self::HasQuorum
            | Self::NotOff(_)
            | Self::CopyOnMember(_)
            | Self::GuardInUse(_)
            | Self::AlreadyRecovered(_)
            | Self::LeaderAlive { .. }
            | Self::VotersAlive(_)
            | Self::NewerLog { .. }
            | Self::SuccessorAlive { .. }
            | Self::Uninspected(_)
            | Self::ClockBehind { .. }
            | Self::BaseTooLow { .. }
            | Self::Refused(_) => 107,
        }
    }
}

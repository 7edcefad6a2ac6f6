//! The errors that prevent an agent from starting, or make it exit.

use std::path::PathBuf;

use muster_auth::store::StoreError;
use muster_cluster::raft;
use muster_cluster::secrets::KeyringError;
use muster_config::ConfigError;
use muster_core::calendar::UtcTime;
use muster_core::id::NodeName;
use muster_core::problem::runbook::Runbook;
use muster_storage::directory::DirectoryError;
use muster_storage::keys::KeyError;
use muster_storage::superseded::Superseded;

/// Why an agent could not start or had to exit.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The configuration.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data directory.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// Neither `init` nor `join` ran here.
    #[error(
        "{} does not belong to a cluster yet: run 'muster init' for a new cluster, or 'muster join' with \
         a token from 'musterctl token create'",
        .0.display()
    )]
    NoCluster(PathBuf),
    /// `muster recover --follow` has retired the old membership, but has not joined.
    #[error("{} has left its old cluster but has not joined the recovered one: run 'muster recover --follow' again", .0.display())]
    FollowUnfinished(PathBuf),
    /// A listener could not be opened.
    #[error("cannot listen on {address}: {source}{hint}")]
    Listen {
        address: String,
        source: std::io::Error,
        /// The suggested remedy.
        hint: &'static str,
    },
    /// The runtime directory, which holds the sockets.
    #[error("cannot use the run directory {}: {source}", path.display())]
    RunDir { path: PathBuf, source: std::io::Error },
    /// The log or a snapshot.
    #[error("{0}")]
    Raft(#[from] raft::StartError),
    /// The seed file.
    #[error("cannot read seed.json: {0}")]
    Seed(#[source] std::io::Error),
    /// A thread could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(#[source] std::io::Error),
    /// The node's key and certificates.
    #[error(transparent)]
    Credentials(#[from] StoreError),
    /// A key or certificate cannot be created or used.
    #[error("the node's certificate: {0}")]
    Certificate(#[from] muster_tls::CertificateError),
    /// The key of this node's storage.
    #[error(transparent)]
    StorageKey(#[from] KeyError),
    /// The keys of the secrets.
    #[error(transparent)]
    Keyring(#[from] KeyringError),
    /// The system's random number generator failed.
    #[error("cannot get random bytes from the system: {0}")]
    Random(#[from] getrandom::Error),
    /// Another agent is running as this voter.
    #[error(
        "another agent has started as node {0}: this data directory was cloned, or restored from a copy \
         that is older than the cluster. Two agents must never act as the same voter. No action is \
         needed on the host that you keep. On the other host, stop Muster, move its data directory away, \
         remove its node if that is a different node, and run 'muster join'; see {runbook}",
        runbook = Runbook::RestoredHost
    )]
    Twin(NodeName),
    /// Raft has stopped.
    #[error(
        "the agent is stopping because its Raft log failed: {0}. Free space on the disk of its data \
         directory, or repair the disk, and start the agent again: all acknowledged writes are kept"
    )]
    RaftStopped(String),
    /// A disaster recovery has replaced this node's cluster.
    #[error(
        "this node's cluster was replaced by a disaster recovery at {}, so this agent must not run. Run 'muster recover \
         --follow {} --now' on this host, with a token from 'musterctl token create' on the recovered cluster",
        UtcTime(.0.time_ms),
        .0.addresses.join(" ")
    )]
    Superseded(Superseded),
}

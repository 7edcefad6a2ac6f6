//! The agent's I/O dependencies: all of its access to the outside, except for the small files in its data directory.
//! [`super::run`] uses the real host; simulations substitute a simulated network and disk.

use std::sync::Arc;

use muster_core::id::SessionId;
use muster_core::state::State;
use muster_tls::ReloadableCredentials;
use tokio::net::{TcpListener, UnixListener};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::sockets::Sockets;
use super::{NodeError, RunOptions};
use muster_auth::connection::Incoming;
use muster_auth::dial::{Dial, SecureDial};
use muster_auth::listen::Acceptor;
use muster_auth::rejections::Rejections;
use muster_auth::store::Store;
use muster_base::blocking;
use muster_cluster::lease_voter::LeaseVoter;
use muster_cluster::raft::{self, StartError};
use muster_controller::planner::{BackgroundPlanner, Planner};
use muster_host::guard_link::door::{GuardConnector, LocalGuard};
use muster_storage::directory::DataDirectory;
use muster_storage::history::History;
use muster_storage::log::{EntryLog, Log};
use muster_storage::reserve::Reserve;

/// Starts responding to heartbeats, until the returned value is dropped.
pub type ServeHeartbeats =
    Box<dyn FnOnce(LeaseVoter, mpsc::Sender<SessionId>) -> std::io::Result<Box<dyn Send>> + Send>;

/// Accepts connections, and closes those whose clients the state no longer admits.
pub type IncomingFactory =
    Box<dyn FnOnce(watch::Receiver<Arc<State>>, &CancellationToken) -> Incoming + Send>;

/// The agent's I/O dependencies.
pub struct NodeIo {
    /// The runtime of Raft and its connections.
    pub raft_runtime: Handle,
    /// The opened Raft log.
    pub log: Arc<dyn EntryLog>,
    /// The number of entries between snapshots.
    pub snapshot_every: u64,
    /// The history of events.
    pub history: History,
    /// How Raft reaches its peers.
    pub raft_dialer: Arc<dyn Dial>,
    /// How all other calls reach other agents.
    pub agent_dialer: Arc<dyn Dial>,
    /// The connection to the guard.
    pub guard: Arc<dyn GuardConnector>,
    /// Connections for gRPC.
    pub incoming: IncomingFactory,
    /// The connections that were rejected.
    pub rejections: Rejections,
    /// This node's credentials, which must be renewed before they expire; `None` if no certificates are needed.
    pub live: Option<ReloadableCredentials>,
    /// The operator's socket on this host.
    pub unix: Option<UnixListener>,
    /// For probes and metrics.
    pub http: Vec<TcpListener>,
    /// Replaces the voter process and the UDP sockets of this host.
    pub heartbeats: Option<ServeHeartbeats>,
    /// The planner with which the leader computes placements.
    pub planner: Arc<dyn Planner>,
    /// Whether there is a real disk, wall clock and process table to monitor.
    pub is_real_host: bool,
}

/// Opens this host's disk and sockets.
pub(super) async fn on_this_host(
    options: &RunOptions,
    directory: &DataDirectory,
    raft_runtime: Handle,
) -> Result<NodeIo, NodeError> {
    let live = ReloadableCredentials::new(Store::new(directory.path()).load()?)?;
    let rejections = Rejections::default();
    let sockets = Sockets::open(&options.config).await?;
    let path = directory.raft().join(raft::LOG_DIRECTORY);
    let reserve = Reserve::new(&directory.raft());
    let log = blocking::run(move || Log::open_with_reserve(&path, reserve)).await;
    let log = log.map_err(|panic| StartError::Restore { detail: panic.to_string() })?;
    let Sockets { tcp, http, unix } = sockets;
    Ok(NodeIo {
        log: Arc::new(log.map_err(StartError::from)?),
        snapshot_every: raft::SNAPSHOT_EVERY,
        history: History::open(&directory.history()),
        raft_dialer: Arc::new(SecureDial(live.clone())),
        agent_dialer: Arc::new(SecureDial(live.clone())),
        guard: Arc::new(LocalGuard {
            run_dir: options.config.node.run_dir.clone(),
            data_dir: directory.path().to_owned(),
            guard_exe: options.guard_exe.clone(),
            autostart_guard: options.autostart_guard,
        }),
        incoming: Box::new({
            let live = live.clone();
            let rejections = rejections.clone();
            let runtime = raft_runtime.clone();
            move |state, stop| {
                // A socket wakes the runtime that accepted it.
                let _there = runtime.enter();
                Acceptor::new(live, state, rejections).open(tcp, stop)
            }
        }),
        raft_runtime,
        rejections,
        live: Some(live),
        unix,
        http,
        heartbeats: None,
        planner: Arc::new(BackgroundPlanner::default()),
        is_real_host: true,
    })
}

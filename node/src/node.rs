//! Assembles an agent: opens its storage, starts its components, and stops them in order.

mod boots;
mod error;
mod last_contact;
pub mod node_io;
mod parts;
mod registration;
mod sockets;
mod supersession;
mod voter;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use muster_auth::store::Store;
use muster_base::notify;
use muster_base::raft_thread::{self, RaftThread};
use muster_cluster::address_book::AddressBook;
use muster_cluster::lease_voter::LeaseVoter;
use muster_cluster::raft::{self, Group};
use muster_cluster::replica::NodeReplica;
use muster_cluster::secrets::Keyring;
use muster_config::Config;
use muster_core::id::{BootId, ClusterId, Incarnation, NodeId, NodeName};
use muster_core::lease::voter::VoterIdentity;
use muster_core::time::Timing;
use muster_host::guard_link::door::GuardConnector;
use muster_storage::directory::{DataDirectory, Identity};
use muster_storage::keys::{self, KeyError};
use muster_storage::seed::Seed;
use muster_storage::switch::FOLLOW_FILE;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::boots::Boots;
pub use self::error::NodeError;
use self::node_io::NodeIo;
use self::parts::{Parts, Started, Voting};
use self::voter::Supervisor;

/// How long the components may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for writing the last audit records, which needs a quorum.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// The capacity of the queue of guards' `Fenced` messages for the controller. There is at most one per session, and guards repeat
/// them.
const FENCED_QUEUE: usize = 256;
/// The control socket of the voter process, in the run directory.
pub(crate) const VOTER_SOCKET: &str = "voter.sock";

/// The options for running an agent.
#[derive(Clone, Debug)]
pub struct RunOptions {
    pub config: Config,
    /// The program that a missing guard is started from.
    pub guard_exe: PathBuf,
    /// Whether to start a guard if none responds.
    pub autostart_guard: bool,
}

/// The facts about this node that are known before any state is loaded.
struct Origin {
    identity: Identity,
    me: NodeId,
    name: NodeName,
    cluster: ClusterId,
    incarnation: Incarnation,
    seed: Seed,
}

/// Runs an agent until `stop` or a fatal error.
///
/// # Errors
/// A [`NodeError`] with the cause and the remedy.
pub async fn run(options: RunOptions, stop: CancellationToken) -> Result<(), NodeError> {
    options.config.check()?;
    let directory = DataDirectory::open(&options.config.node.data_dir)?;
    let origin = Origin::read(&directory)?;
    supersession::check_at_start(&options.config, &origin).await?;
    let thread = RaftThread::start().await.map_err(NodeError::Thread)?;
    let node_io = node_io::on_this_host(&options, &directory, thread.runtime.clone()).await?;
    run_from(origin, options, directory, node_io, stop).await
}

/// Like [`run`], with other I/O dependencies than this host's. The configuration has been checked.
///
/// # Errors
/// As [`run`].
#[must_use]
pub fn run_on(
    options: RunOptions,
    directory: DataDirectory,
    node_io: NodeIo,
    stop: CancellationToken,
) -> BoxFuture<'static, Result<(), NodeError>> {
    Box::pin(async move { run_from(Origin::read(&directory)?, options, directory, node_io, stop).await })
}

async fn run_from(
    origin: Origin,
    options: RunOptions,
    directory: DataDirectory,
    mut node_io: NodeIo,
    stop: CancellationToken,
) -> Result<(), NodeError> {
    let lease_voter = LeaseVoter::new(VoterIdentity {
        cluster: origin.cluster,
        incarnation: origin.incarnation,
        node: origin.me,
        boot: random_boot()?,
    });
    let (sender, fenced) = mpsc::channel(FENCED_QUEUE);
    let voting = match node_io.heartbeats.take() {
        Some(serve) => Voting::Custom(serve),
        None => Voting::Supervised(Box::new(
            Supervisor::start(&options, lease_voter.clone(), sender.clone()).await?,
        )),
    };
    let boots = Boots::begin(directory.path(), origin.me, lease_voter.identity().boot);
    let (replica, published) = NodeReplica::new(lease_voter.clone(), node_io.history.clone());
    let bystander = LeaseVoter::new(VoterIdentity { boot: BootId(0), ..lease_voter.identity() });
    let follower = replica.beside(bystander);
    let address_book = AddressBook::from(published.state.clone());
    let raft_options =
        raft_options(&origin, &directory, &lease_voter, &node_io, replica, address_book.clone())?;
    let keyring = Keyring::open(directory.path())?;
    let starting = raft::start_on(raft_options, Arc::clone(&node_io.log));
    let (raft, service) = raft_thread::on(&node_io.raft_runtime, starting).await?;
    let running = CancellationToken::new();
    let tasks = TaskTracker::new();
    let history = node_io.history.clone();
    let store = Store::new(directory.path());
    let parts = Parts {
        last_contact: watch::Sender::new(last_contact::read(&directory.raft())),
        options,
        origin,
        directory,
        boots,
        lease_voter,
        fenced: sender,
        history,
        raft,
        published,
        address_book,
        store,
        keyring,
        superseded: watch::Sender::default(),
    };
    let guard = Arc::clone(&node_io.guard);
    let started = parts.start(node_io, service, follower, (voting, fenced), &running, &tasks)?;
    run_until_stopped(&parts, started, guard.as_ref(), &running, &tasks, &stop).await
}

/// Waits for a reason to stop, and then stops the components in order.
async fn run_until_stopped(
    parts: &Parts,
    started: Started,
    guard: &dyn GuardConnector,
    running: &CancellationToken,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) -> Result<(), NodeError> {
    let mut notices = parts.superseded.subscribe();
    let ended = tokio::select! {
        _received = notices.wait_for(Option::is_some) => Ok(()),
        () = stop.cancelled() => Ok(()),
        why = parts.raft.stopped() => Err(NodeError::RaftStopped(why)),
        () = parts.boots.twin(parts.published.structural_changes.clone(), || parts.lease_voter.identity().boot) => Err(NodeError::Twin(parts.origin.name.clone())),
    };
    notify::stopping();
    let state = parts.published.state.borrow().clone();
    let notice = parts.superseded.borrow().clone();
    let Started { agent, heartbeats, recorder, proposer } = started;
    if let Some(notice) = &notice {
        // No lease of the old cluster is renewed from here on.
        drop(heartbeats);
        agent.stop().await;
        let peers = state.nodes.values().filter(|node| node.id != parts.origin.me);
        let peers = peers.flat_map(|node| node.description.addresses.clone()).collect();
        supersession::accept(parts.directory.path(), guard, notice, peers).await;
    } else if matches!(ended, Err(NodeError::Twin(_))) {
        drop(heartbeats);
        registration::hand_over(&parts.raft, &state).await;
        agent.stop().await;
        stop_voter(guard).await;
    } else {
        if tokio::time::timeout(FLUSH_TIMEOUT, recorder.flush(parts.origin.me, &proposer)).await.is_err() {
            tracing::warn!("the cluster did not accept the last audit records in time");
        }
        registration::hand_over(&parts.raft, &state).await;
        agent.stop().await;
    }
    running.cancel();
    tasks.close();
    if tokio::time::timeout(STOP_TIMEOUT, tasks.wait()).await.is_err() {
        tracing::warn!("some components of the agent did not stop in time");
    }
    parts.raft.shutdown().await;
    notice.map_or(ended, |notice| Err(NodeError::Superseded(notice.superseded)))
}

async fn stop_voter(guard: &dyn GuardConnector) {
    if let Err(error) = crate::guard_session::stop_voter(guard).await {
        tracing::error!(%error, "cannot confirm that the voter process has stopped; stop the guard");
    }
}

impl Origin {
    fn read(directory: &DataDirectory) -> Result<Self, NodeError> {
        let no_cluster = || NodeError::NoCluster(directory.path().to_owned());
        if directory.identity().is_none() && directory.path().join(FOLLOW_FILE).exists() {
            return Err(NodeError::FollowUnfinished(directory.path().to_owned()));
        }
        let identity = directory.identity().cloned().ok_or_else(no_cluster)?;
        let cluster = u128::from_str_radix(&identity.cluster_id, 16).map_err(|_| no_cluster())?;
        let seed = Seed::read(directory.path()).map_err(NodeError::Seed)?;
        Ok(Self {
            me: NodeId(identity.node_id),
            name: NodeName::new(&identity.node_name).map_err(|_| no_cluster())?,
            cluster: ClusterId(cluster),
            incarnation: Incarnation(identity.incarnation),
            seed: seed.unwrap_or(Seed { timing: Timing::LAN, peers: Vec::new(), bootstrap: None }),
            identity,
        })
    }
}

fn random_boot() -> Result<BootId, getrandom::Error> {
    Ok(BootId(getrandom::u64()?.max(1)))
}

fn raft_options(
    origin: &Origin,
    directory: &DataDirectory,
    lease_voter: &LeaseVoter,
    node_io: &NodeIo,
    replica: NodeReplica,
    address_book: AddressBook,
) -> Result<raft::Options, KeyError> {
    Ok(raft::Options {
        id: origin.me.0,
        group: Group { cluster_id: origin.cluster.0, incarnation: origin.incarnation.0 },
        timing: origin.seed.timing,
        directory: directory.raft(),
        storage_key: Arc::new(keys::storage_key(directory.path())?),
        dialer: Arc::clone(&node_io.raft_dialer),
        locate: Arc::new(move |peer| address_book.of(NodeId(peer))),
        gate: Arc::new(lease_voter.clone()),
        replica: Box::new(replica),
        snapshot_every: node_io.snapshot_every,
        snapshot_bytes: raft::SNAPSHOT_BYTES,
    })
}

//! Assembles an agent: opens its storage, starts its components, and stops them in order.

mod boots;
pub mod node_io;
mod registration;
mod sockets;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use muster_core::id::{BootId, ClusterId, Incarnation, NodeId, NodeName, SessionId};
use muster_core::lease::voter::VoterIdentity;
use muster_core::problem::HostReport;
use muster_core::state::features;
use muster_core::time::Timing;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::transport::server::Connected;

use crate::monitor::Monitor;
use boots::Boots;
use muster_api::handles::Handles;
use muster_auth::authorizer::Authorizer;
use muster_auth::principal::Caller;
use muster_auth::recorder::Recorder;
use muster_auth::store::{Store, StoreError};
use muster_base::notify;
use muster_base::raft_thread::{self, RaftThread};
use muster_cluster::address_book::AddressBook;
use muster_cluster::follow;
use muster_cluster::followers::Followers;
use muster_cluster::leader_view::LeaderView;
use muster_cluster::lease_voter::LeaseVoter;
use muster_cluster::peers::{Peers, sender};
use muster_cluster::proposer::Proposer;
use muster_cluster::raft::{self, Group, RaftHandle, RaftService};
use muster_cluster::renewal::Renewal;
use muster_cluster::replica::{NodeReplica, Published};
use muster_cluster::secrets::fetch::Fetcher;
use muster_cluster::secrets::keeper::Keeper;
use muster_cluster::secrets::{Keyring, KeyringError};
use muster_cluster::session_health::Healths;
use muster_config::{Config, ConfigError};
use muster_controller::planner::Planner;
use muster_host::agent;
use muster_host::guard_link::door::GuardDoor;
use muster_storage::directory::{DataDirectory, DirectoryError, Identity};
use muster_storage::history::History;
use muster_storage::keys::{self, KeyError};
use muster_storage::seed::{self, Seed};
use node_io::NodeIo;

/// Proofs of guards that wait for the controller: one for each session at most, repeated by the guards.
const FENCED_QUEUE: usize = 256;
/// How long the parts may take to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Why an agent could not start or had to end.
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
    /// A socket.
    #[error("cannot listen on {address}: {source}{hint}")]
    Listen {
        /// Where.
        address: String,
        /// Why.
        source: std::io::Error,
        /// What to do.
        hint: &'static str,
    },
    /// The directory of sockets.
    #[error("cannot use the run directory {}: {source}", path.display())]
    RunDir {
        /// Which.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// The log or a snapshot.
    #[error("{0}")]
    Raft(#[from] raft::StartError),
    /// The seed file.
    #[error("cannot read seed.json: {0}")]
    Seed(#[source] std::io::Error),
    /// A thread.
    #[error("cannot start a thread: {0}")]
    Thread(#[source] std::io::Error),
    /// The node's key and certificates.
    #[error(transparent)]
    Credentials(#[from] StoreError),
    /// They can't be made or used.
    #[error("the node's certificate: {0}")]
    Certificate(#[from] muster_tls::CertificateError),
    /// The key of this node's storage.
    #[error(transparent)]
    StorageKey(#[from] KeyError),
    /// The keys of the secrets.
    #[error(transparent)]
    Keyring(#[from] KeyringError),
    /// Randomness.
    #[error("cannot get random bytes from the system: {0}")]
    Random(#[from] getrandom::Error),
    /// Somebody else answers as this voter.
    #[error(
        "another agent has started as node {0}: this data directory was cloned, or restored from a copy \
         that is older than the cluster. Two agents must never act as the same voter. No action is \
         needed on the host that you keep. On the other host, stop Muster, move its data directory away, \
         remove its node if that is a different node, and run 'muster join'"
    )]
    Twin(NodeName),
    /// Raft ended underneath.
    #[error(
        "the agent is stopping because its Raft log failed: {0}. Free space on the disk of its data \
         directory, or repair the disk, and start the agent again: all acknowledged writes are kept"
    )]
    RaftStopped(String),
}

/// How an agent is run.
#[derive(Clone, Debug)]
pub struct RunOptions {
    /// The configuration.
    pub config: Config,
    /// The program that a missing guard is started from.
    pub guard_exe: PathBuf,
    /// Start a guard when none answers.
    pub autostart_guard: bool,
}

/// What is known of this node before any state.
struct Origin {
    identity: Identity,
    me: NodeId,
    name: NodeName,
    cluster: ClusterId,
    incarnation: Incarnation,
    seed: Seed,
}

/// Runs an agent until `stop`, or until it can't go on.
///
/// # Errors
/// [`NodeError`] says why and what to do.
pub async fn run(options: RunOptions, stop: CancellationToken) -> Result<(), NodeError> {
    options.config.check()?;
    let directory = DataDirectory::open(&options.config.node.data_dir)?;
    let origin = Origin::read(&directory)?;
    let thread = RaftThread::start().await.map_err(NodeError::Thread)?;
    let node_io = node_io::on_this_host(&options, &directory, thread.runtime.clone()).await?;
    run_from(origin, options, directory, node_io, stop).await
}

/// [`run`] on another ground than this host's. The configuration has been checked.
///
/// # Errors
/// As [`run`].
pub async fn run_on<I, C>(
    options: RunOptions,
    directory: DataDirectory,
    node_io: NodeIo<I>,
    stop: CancellationToken,
) -> Result<(), NodeError>
where
    I: Stream<Item = std::io::Result<C>> + Send + 'static,
    C: AsyncRead + AsyncWrite + Connected<ConnectInfo = Caller> + Send + Unpin + 'static,
{
    let origin = Origin::read(&directory)?;
    run_from(origin, options, directory, node_io, stop).await
}

async fn run_from<I, C>(
    origin: Origin,
    options: RunOptions,
    directory: DataDirectory,
    node_io: NodeIo<I>,
    stop: CancellationToken,
) -> Result<(), NodeError>
where
    I: Stream<Item = std::io::Result<C>> + Send + 'static,
    C: AsyncRead + AsyncWrite + Connected<ConnectInfo = Caller> + Send + Unpin + 'static,
{
    let boot = random_boot()?;
    let boots = Boots::begin(directory.path(), origin.me, boot);
    let lease_voter = LeaseVoter::new(VoterIdentity {
        cluster: origin.cluster,
        incarnation: origin.incarnation,
        node: origin.me,
        boot,
    });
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
        options,
        origin,
        directory,
        boots,
        lease_voter,
        history,
        raft,
        published,
        address_book,
        store,
        keyring,
    };
    let started = parts.start(node_io, service, follower, &running, &tasks)?;
    let ended = tokio::select! {
        () = stop.cancelled() => Ok(()),
        why = parts.raft.stopped() => Err(NodeError::RaftStopped(why)),
        () = parts.boots.twin(parts.published.structural_changes.clone()) => Err(NodeError::Twin(parts.origin.name.clone())),
    };
    notify::stopping();
    let state = parts.published.state.borrow().clone();
    registration::hand_over(&parts.raft, &state).await;
    started.agent.stop().await;
    running.cancel();
    tasks.close();
    if tokio::time::timeout(STOP_TIMEOUT, tasks.wait()).await.is_err() {
        tracing::warn!("some components of the agent did not stop in time");
    }
    parts.raft.shutdown().await;
    ended
}

impl Origin {
    fn read(directory: &DataDirectory) -> Result<Self, NodeError> {
        let no_cluster = || NodeError::NoCluster(directory.path().to_owned());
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

fn raft_options<I>(
    origin: &Origin,
    directory: &DataDirectory,
    lease_voter: &LeaseVoter,
    node_io: &NodeIo<I>,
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

struct Parts {
    options: RunOptions,
    origin: Origin,
    directory: DataDirectory,
    boots: Boots,
    lease_voter: LeaseVoter,
    history: History,
    raft: RaftHandle,
    published: Published,
    address_book: AddressBook,
    store: Store,
    keyring: Keyring,
}

struct Started {
    agent: agent::AgentHandle,
    _heartbeats: Box<dyn Send>,
}

impl Parts {
    fn start<I, C>(
        &self,
        node_io: NodeIo<I>,
        service: RaftService,
        follower: NodeReplica,
        running: &CancellationToken,
        tasks: &TaskTracker,
    ) -> Result<Started, NodeError>
    where
        I: Stream<Item = std::io::Result<C>> + Send + 'static,
        C: AsyncRead + AsyncWrite + Connected<ConnectInfo = Caller> + Send + Unpin + 'static,
    {
        let me = self.origin.me;
        let state = self.published.state.clone();
        let peers = Peers::new(self.address_book.clone(), node_io.agent_dialer);
        let (rejections, recorder) = (node_io.rejections, Recorder::default());
        let name = self.origin.identity.node_name.as_str();
        let leader_view = LeaderView::new(me, self.raft.clone(), state.clone());
        let proposer =
            Proposer::new(me, name, self.raft.clone(), leader_view.clone(), peers.clone(), state.clone());
        let (fenced_tx, fenced) = mpsc::channel(FENCED_QUEUE);
        let (healths, healths_rx) = watch::channel(Healths::default());
        let heartbeats =
            (node_io.heartbeats)(self.lease_voter.clone(), fenced_tx.clone()).map_err(NodeError::Thread)?;
        let options = self.agent_options(node_io.guard, &peers);
        let agent =
            agent::start(options, self.published.structural_changes.clone(), Arc::new(proposer.clone()));
        let followers = Followers::default();
        let controller =
            self.controller_options(&proposer, &peers, &followers, fenced, healths, node_io.planner);
        let (stalled, report) = (controller.stalled.subscribe(), watch::Sender::default());
        tasks.spawn(muster_controller::run(controller, running.clone()));
        let (is_in_touch, in_touch) = watch::channel(false);
        let handles = Handles {
            me,
            name: name.into(),
            data_dir: self.directory.path().to_owned(),
            published: self.published.clone(),
            is_in_touch: in_touch,
            followers,
            proposer: proposer.clone(),
            leader_view,
            raft: self.raft.clone(),
            peers: peers.clone(),
            lease_voter: self.lease_voter.clone(),
            history: self.history.clone(),
            healths: healths_rx,
            stalled,
            report: report.subscribe(),
            fenced: fenced_tx,
            agent: agent.clone(),
            warnings: self.warnings().into(),
            authorizer: Authorizer::new(me, state.clone(), rejections.clone(), recorder.clone()),
            joins: muster_auth::join_rate::JoinRate::default(),
            live: node_io.live.clone(),
            keyring: self.keyring.clone(),
            rejections,
            recorder: recorder.clone(),
        };
        tasks.spawn(recorder.run(me, Arc::new(proposer.clone()), running.clone()));
        if let Some(live) = node_io.live {
            tasks.spawn(self.renewal(live, &handles).run(running.clone()));
        }
        if node_io.is_real_host {
            tasks.spawn(self.monitor(report, &handles).run(running.clone()));
            tasks.spawn(crate::backups::run(handles.clone(), running.clone()));
            tasks.spawn(crate::fencer::run(handles.clone(), running.clone()));
        }
        let incoming = (node_io.incoming)(self.published.state.clone(), running);
        let api = muster_api::serve(handles.clone(), incoming, node_io.unix, service, running.clone());
        tasks.spawn_on(api, &node_io.raft_runtime);
        let details = self.options.config.http.details;
        tasks.spawn(muster_api::http::serve(handles, node_io.http, details, running.clone()));
        let follower = self.follower(follower, peers.clone(), is_in_touch);
        tasks.spawn(follower.run(running.clone()));
        self.start_duties(&proposer, peers, running, tasks)?;
        notify::ready();
        tracing::info!(node = name, id = %me, "the agent is listening");
        Ok(Started { agent, _heartbeats: heartbeats })
    }

    fn renewal(&self, live: muster_tls::ReloadableCredentials, handles: &Handles) -> Renewal {
        Renewal {
            me: handles.me,
            live,
            store: self.store.clone(),
            state: handles.published.state.clone(),
            proposer: handles.proposer.clone(),
            peers: handles.peers.clone(),
        }
    }

    fn monitor(&self, report: watch::Sender<Arc<HostReport>>, handles: &Handles) -> Monitor {
        Monitor {
            me: handles.me,
            name: self.origin.name.clone(),
            raft_dir: self.directory.raft(),
            state: handles.published.state.clone(),
            proposer: handles.proposer.clone(),
            raft: handles.raft.clone(),
            peers: handles.peers.clone(),
            agent: handles.agent.clone(),
            rejections: handles.rejections.clone(),
            report,
        }
    }

    fn follower(
        &self,
        replica: NodeReplica,
        peers: Peers,
        is_in_touch: watch::Sender<bool>,
    ) -> follow::Follower {
        let (me, state) = (self.origin.me, self.published.structural_changes.clone());
        let mut who = sender(&state.borrow(), me);
        who.cluster_id = self.origin.cluster.0.to_be_bytes().to_vec().into();
        who.incarnation = self.origin.incarnation.0;
        let seeds = self.origin.seed.peers.clone();
        let told = self.options.config.node.peers.iter().map(ToString::to_string).collect();
        follow::Follower {
            me,
            sender: who,
            peers,
            address_book: self.address_book.clone(),
            seeds,
            told,
            raft: self.raft.clone(),
            replica,
            state,
            is_in_touch,
        }
    }

    fn start_duties(
        &self,
        proposer: &Proposer,
        peers: Peers,
        running: &CancellationToken,
        tasks: &TaskTracker,
    ) -> Result<(), NodeError> {
        let me = self.origin.me;
        let state = self.published.structural_changes.clone();
        let keeper = Keeper {
            me,
            keyring: self.keyring.clone(),
            state: state.clone(),
            raft: self.raft.clone(),
            proposer: proposer.clone(),
            peers,
        };
        tasks.spawn(keeper.run(running.clone()));
        let data_dir = self.directory.path().to_owned();
        let undone = self.origin.seed.bootstrap.clone();
        tasks.spawn(seed::keep(data_dir, me, undone, state.clone(), running.clone()));
        tasks.spawn(registration::announce_voter(
            self.lease_voter.identity(),
            self.boots.clone(),
            state.clone(),
            proposer.clone(),
            running.clone(),
        ));
        let config = self.options.config.clone();
        tasks.spawn(registration::compare_timing(config, state.clone(), running.clone()));
        let host = self.host()?;
        tasks.spawn(host.clone().describe(me, state, proposer.clone(), running.clone()));
        if let Some(token) = self.origin.seed.bootstrap.clone() {
            let bootstrap = registration::Bootstrapping {
                identity: self.origin.identity.clone(),
                cluster: self.origin.cluster,
                timing: self.origin.seed.timing,
                host,
                token,
                store: self.store.clone(),
            };
            let (raft, proposer, state) = (self.raft.clone(), proposer.clone(), self.published.state.clone());
            tasks.spawn(registration::bootstrap(bootstrap, raft, proposer, state, running.clone()));
        } else {
            // A start that made the cluster may have been cut short.
            let (store, proposer, stop) = (self.store.clone(), proposer.clone(), running.clone());
            let state = self.published.state.clone();
            tasks.spawn(async move {
                tokio::select! {
                    () = stop.cancelled() => {}
                    _done = registration::hand_over_authority(&store, &proposer, state) => {}
                }
            });
        }
        Ok(())
    }

    fn controller_options(
        &self,
        proposer: &Proposer,
        peers: &Peers,
        followers: &Followers,
        fenced: mpsc::Receiver<SessionId>,
        healths: watch::Sender<Healths>,
        planner: Arc<dyn Planner>,
    ) -> muster_controller::Options {
        muster_controller::Options {
            me: self.origin.me,
            raft: self.raft.clone(),
            proposer: proposer.clone(),
            peers: peers.clone(),
            followers: followers.clone(),
            lease_voter: self.lease_voter.clone(),
            state: self.published.state.clone(),
            to_control: self.published.to_control.clone(),
            fenced,
            healths,
            stalled: watch::Sender::default(),
            planner,
        }
    }

    fn agent_options(&self, guard: Arc<dyn GuardDoor>, peers: &Peers) -> agent::Options {
        let secrets = Fetcher {
            me: self.origin.me,
            keyring: self.keyring.clone(),
            state: self.published.state.clone(),
            peers: peers.clone(),
        };
        agent::Options {
            node: self.origin.me,
            node_name: self.origin.name.clone(),
            cluster: self.origin.cluster,
            incarnation: self.origin.incarnation,
            data_dir: self.directory.path().to_owned(),
            journal: self.options.config.log.tasks_in_journal,
            guard,
            secrets: Arc::new(secrets),
        }
    }

    fn host(&self) -> Result<registration::Host, ConfigError> {
        let config = &self.options.config;
        let description = muster_core::command::NodeDescription {
            addresses: Vec::new(),
            labels: config.labels(),
            capacity: config.capacity(),
            version: muster_guard::version::get().to_owned(),
            features: (features::LOWEST, features::HIGHEST),
        };
        Ok(registration::Host { addresses: config.own_addresses()?, description })
    }

    fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        let torn = self.raft.status().torn_tail_bytes;
        if torn > 0 {
            warnings.push(format!(
                "{torn} bytes at the end of the log were partially written and were truncated at \
                 startup; no acknowledged write was lost"
            ));
        }
        warnings
    }
}

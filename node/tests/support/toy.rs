//! A toy application on a real Raft node, which records every command in order.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use muster_cluster::raft::{
    ChangeError, FatalApply, Frozen, Group, Locate, MembershipView, Options, Peer, Position, ProposeError,
    RaftHandle, ReadError, RecordReader, RecordWriter, Replica, Reply, Role, SnapshotError, StartError,
    TransferError, VoterGate,
};
use muster_core::time::Timing;
use muster_storage::log::EntryLog;
use muster_test_support::PATIENCE;
pub use muster_test_support::wait::until;
use tokio::net::TcpListener;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

pub const GROUP: Group = Group { cluster_id: 7, incarnation: 1 };
/// A command that the toy does not know.
pub const UNKNOWN: &[u8] = b"a command of the future";
/// The number of bytes of commands after which a snapshot is taken.
pub const SNAPSHOT_BYTES: u64 = 4 << 20;
/// Election timeouts that are longer than any wait of a test. The leader changes only on request, however busy the
/// machine is.
pub const NO_ELECTIONS: Timing =
    Timing { raft_election_min_ms: 600_000, raft_election_max_ms: 1_200_000, ..Timing::LAN };
/// The pause before a refused request is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// The toy's state, as published.
#[derive(Clone, Default, Debug)]
pub struct Published {
    pub commands: Vec<Bytes>,
    pub membership: MembershipView,
    pub installs: usize,
    pub publishes: usize,
}

#[derive(Default)]
struct Toy {
    commands: Vec<Bytes>,
    membership: MembershipView,
    installs: usize,
    published: Arc<Mutex<Published>>,
}

impl Replica for Toy {
    fn apply(&mut self, at: Position, payload: Bytes) -> Result<Option<Reply>, FatalApply> {
        if payload == UNKNOWN {
            return Err(FatalApply {
                detail: "a later version of Muster wrote it: upgrade this agent".into(),
            });
        }
        self.commands.push(payload);
        Ok(Some(Arc::new((at.index, self.commands.len()))))
    }

    fn apply_membership(&mut self, membership: &MembershipView) {
        self.membership = membership.clone();
    }

    fn apply_blank(&mut self, _: Position) {}

    fn publish(&mut self) {
        let mut published = self.published.lock().unwrap();
        let publishes = published.publishes + 1;
        let (commands, membership) = (self.commands.clone(), self.membership.clone());
        *published = Published { commands, membership, installs: self.installs, publishes };
    }

    fn freeze(&self) -> Box<dyn Frozen> {
        Box::new(FrozenToy(self.commands.clone()))
    }

    fn install(
        &mut self,
        _: Position,
        membership: &MembershipView,
        records: &mut RecordReader,
    ) -> Result<(), SnapshotError> {
        self.commands.clear();
        while let Some(record) = records.next()? {
            self.commands.push(record);
        }
        self.membership = membership.clone();
        self.installs += 1;
        self.publish();
        Ok(())
    }
}

struct FrozenToy(Vec<Bytes>);

impl Frozen for FrozenToy {
    fn write(self: Box<Self>, records: &mut RecordWriter) -> Result<(), SnapshotError> {
        self.0.iter().try_for_each(|command| records.record(command))
    }
}

/// A notification from the log to the gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GateEvent {
    Appended(u64),
    Truncated(Option<u64>),
}

/// A gate that records its notifications.
#[derive(Default)]
pub struct Gate(pub Mutex<Vec<GateEvent>>);

impl VoterGate for Gate {
    fn appended_membership(&self, index: u64) {
        self.0.lock().unwrap().push(GateEvent::Appended(index));
    }

    fn truncated(&self, last_unapplied_membership: Option<u64>) {
        self.0.lock().unwrap().push(GateEvent::Truncated(last_unapplied_membership));
    }
}

/// Reaches peers without encryption. Exists in tests alone.
pub struct PlainDial;

impl muster_auth::dial::Dial for PlainDial {
    fn dial(
        &self,
        settings: &tonic::transport::Endpoint,
        _address: &str,
        _expected: muster_tls::Expected,
    ) -> tonic::transport::Channel {
        settings.connect_lazy()
    }
}

/// Trusts the identity that callers claim. Other tests cover authentication by certificate.
fn trust_claimed_identity(mut request: tonic::Request<()>) -> Result<tonic::Request<()>, tonic::Status> {
    use muster_auth::principal::{Caller, Principal};
    use prost::Message;
    let origin = request.metadata().get_bin("muster-origin-bin").and_then(|value| value.to_bytes().ok());
    if let Some(origin) = origin.and_then(|bytes| muster_proto::v1::RaftOrigin::decode(bytes).ok()) {
        let id = muster_core::id::NodeId(origin.from);
        let certificate = muster_core::id::CertificateId(origin.from);
        let principal = Principal::Node { id, certificate, ends: muster_core::time::Timestamp(u64::MAX) };
        request.extensions_mut().insert(Caller::new(principal));
    }
    Ok(request)
}

/// A running node.
pub struct Node {
    pub id: u64,
    pub address: SocketAddr,
    pub raft: RaftHandle,
    pub gate: Arc<Gate>,
    published: Arc<Mutex<Published>>,
    stop: tokio::sync::oneshot::Sender<()>,
    server: tokio::task::JoinHandle<()>,
}

/// The options of a node that only some tests set.
pub struct Setup {
    pub group: Group,
    pub timing: Timing,
    /// Provides further addresses of the peers.
    pub locate: Locate,
    /// A log that the test has opened.
    pub log: Option<Arc<dyn EntryLog>>,
    /// The address of a node that is restarted.
    pub address: Option<SocketAddr>,
    pub snapshot_every: u64,
}

impl Default for Setup {
    fn default() -> Self {
        let locate = Arc::new(|_| Vec::new());
        Self { group: GROUP, timing: Timing::LAN, locate, log: None, address: None, snapshot_every: 10_000 }
    }
}

impl Node {
    /// Starts a node on a loopback port; `address` is for a node that restarts.
    pub async fn start(
        id: u64,
        directory: &Path,
        address: Option<SocketAddr>,
        snapshot_every: u64,
    ) -> Result<Self, StartError> {
        Self::start_with(id, directory, Setup { address, snapshot_every, ..Setup::default() }).await
    }

    pub async fn start_with(id: u64, directory: &Path, setup: Setup) -> Result<Self, StartError> {
        let Setup { group, timing, locate, log, address, snapshot_every } = setup;
        let address = address.unwrap_or_else(|| "127.0.0.1:0".parse().unwrap());
        let listener = TcpListener::bind(address).await.unwrap();
        let address = listener.local_addr().unwrap();
        let published = Arc::new(Mutex::new(Published::default()));
        let gate = Arc::new(Gate::default());
        let options = Options {
            id,
            group,
            timing,
            directory: directory.to_owned(),
            storage_key: Arc::new(muster_storage::keys::storage_key(directory).unwrap()),
            dialer: Arc::new(PlainDial),
            locate,
            gate: Arc::clone(&gate) as Arc<dyn VoterGate>,
            replica: Box::new(Toy { published: Arc::clone(&published), ..Toy::default() }),
            snapshot_every,
            snapshot_bytes: SNAPSHOT_BYTES,
        };
        let (raft, service) = match log {
            Some(log) => muster_cluster::raft::start_on(options, log).await?,
            None => muster_cluster::raft::start(options).await?,
        };
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let serving = Server::builder()
            .add_service(InterceptedService::new(service.into_server(), trust_claimed_identity))
            .serve_with_incoming_shutdown(
                // Without this, every response waits for the peer's delayed acknowledgement.
                TcpIncoming::from(listener).with_nodelay(Some(true)),
                async {
                    drop(stopped.await);
                },
            );
        let server = tokio::spawn(async move { serving.await.unwrap() });
        Ok(Self { id, address, raft, gate, published, stop, server })
    }

    pub fn peer(&self) -> Peer {
        Peer { name: format!("n{}", self.id), addresses: vec![self.address.to_string()] }
    }

    pub fn published(&self) -> Published {
        self.published.lock().unwrap().clone()
    }

    /// Shuts Raft down gracefully, and releases all resources.
    pub async fn stop(self) {
        self.raft.shutdown().await;
        self.vanish().await;
    }

    /// Drops the node's server and handle without telling its peers.
    pub async fn vanish(self) {
        self.server.abort();
        drop(self.stop);
        drop(self.server.await);
        self.raft.shutdown().await;
    }
}

/// Returns the index of the leader, once all these nodes agree on one among them.
pub async fn leader(nodes: &[Node]) -> usize {
    let mut found = 0;
    until("a leader is known to all", || {
        let leaders: BTreeSet<_> = nodes.iter().map(|node| node.raft.status().leader).collect();
        let agreed = leaders.len() == 1;
        let Some(Some(id)) = leaders.first() else { return false };
        let Some(position) = nodes.iter().position(|node| node.id == *id) else { return false };
        found = position;
        agreed
    })
    .await;
    found
}

/// Three voters; the first creates the cluster and leads.
pub async fn three(directories: &[tempfile::TempDir; 3], timing: Timing, snapshot_every: u64) -> Vec<Node> {
    let mut nodes = Vec::new();
    for (id, directory) in (1..).zip(directories) {
        let setup = Setup { timing, snapshot_every, ..Setup::default() };
        nodes.push(Node::start_with(id, directory.path(), setup).await.unwrap());
    }
    form_cluster(&nodes).await;
    nodes
}

/// Forms a cluster in which all nodes vote and the first leads.
pub async fn form_cluster(nodes: &[Node]) {
    let first = &nodes[0];
    first.raft.initialize_single(first.peer()).await.unwrap();
    for node in &nodes[1..] {
        change(nodes, async |raft| raft.add_learner(node.id, node.peer()).await).await;
    }
    change(nodes, async |raft| raft.change_voters(nodes.iter().map(|node| node.id).collect()).await).await;
    hand_over(nodes, first.id).await;
}

/// Changes the membership on whichever node leads, and repeats the request after a retryable refusal.
pub async fn change(nodes: &[Node], request: impl AsyncFn(&RaftHandle) -> Result<(), ChangeError>) {
    let (deadline, mut refusal) = (Instant::now() + PATIENCE, None);
    loop {
        for node in nodes.iter().filter(|node| node.raft.status().role == Role::Leader) {
            match request(&node.raft).await {
                Ok(()) => return,
                Err(
                    error @ (ChangeError::Refused { .. } | ChangeError::Propose(ProposeError::Fatal { .. })),
                ) => {
                    panic!("{error}")
                }
                Err(error) => refusal = Some(error),
            }
        }
        assert!(Instant::now() < deadline, "no leader accepts the change: {refusal:?}");
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Requests the leadership for a node until it has it.
///
/// The leader refuses after a late heartbeat, and names another voter if the requested one is slow.
pub async fn hand_over(nodes: &[Node], to: u64) {
    let take_over_time = Duration::from_millis(2 * u64::from(Timing::LAN.raft_heartbeat_ms));
    let deadline = Instant::now() + PATIENCE;
    loop {
        let old = &nodes[leader(nodes).await];
        if old.id == to {
            return;
        }
        assert!(Instant::now() < deadline, "node {to} does not take over");
        let (term, asked) = (old.raft.status().term, Instant::now());
        match old.raft.transfer_leader(to).await {
            Ok(()) => {
                until("an election begins", || old.raft.status().term > term).await;
                let new = nodes[leader(nodes).await].id;
                assert!(
                    new == to || asked.elapsed() >= take_over_time,
                    "node {new} took over instead of {to}"
                );
            }
            Err(TransferError::Fatal(reason)) => panic!("{reason}"),
            Err(TransferError::NotLeader { .. } | TransferError::Silent(_)) => {
                tokio::time::sleep(RETRY_PAUSE).await
            }
        }
    }
}

/// Confirms the leadership for a read, and repeats that while the followers respond too late.
pub async fn read_barrier(node: &Node) {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match node.raft.read_barrier().await {
            Err(ReadError::NoQuorum) if Instant::now() < deadline => tokio::time::sleep(RETRY_PAUSE).await,
            outcome => return outcome.unwrap(),
        }
    }
}

/// Proposes on whichever node leads, as a client would. The command must differ from all earlier ones.
pub async fn propose(nodes: &[Node], command: Bytes) {
    let (deadline, mut may_be_applied) = (Instant::now() + PATIENCE, false);
    loop {
        for node in nodes {
            // The toy has no request IDs, so an unknown outcome is resolved by a read before the command is repeated.
            if may_be_applied {
                if node.raft.read_barrier().await.is_err() {
                    continue;
                }
                if node.published().commands.contains(&command) {
                    return;
                }
            }
            match node.raft.propose(command.clone()).await {
                Ok(_) => return,
                Err(ProposeError::NotLeader { .. }) => {}
                Err(ProposeError::Retry | ProposeError::TimedOut) => may_be_applied = true,
                Err(error) => panic!("{error}"),
            }
        }
        assert!(Instant::now() < deadline, "nobody takes the command");
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

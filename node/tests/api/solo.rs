//! A cluster of one voter in this process, which a second agent may join.

#[path = "solo/facts.rs"]
mod facts;
#[path = "solo/support.rs"]
mod support;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use muster_cluster::lease_voter::LeaseVoter;
use muster_host::agent;
use muster_test_support::PATIENCE;

use muster_api::handles::Handles;
use muster_api::http;
use muster_auth::authorizer::Authorizer;
use muster_auth::dial::SecureDial;
use muster_auth::join_rate::JoinRate;
use muster_auth::listen::Acceptor;
use muster_auth::principal::ListenerKind;
use muster_auth::recorder::Recorder;
use muster_auth::rejections::Rejections;
use muster_base::clock;
use muster_base::submit::Submit;
use muster_cluster::leader_view::LeaderView;
use muster_cluster::peers::{self, Peers};
use muster_cluster::proposer::Proposer;
use muster_cluster::raft::{self, Group, Peer};
use muster_cluster::replica::NodeReplica;
use muster_cluster::secrets::Keyring;
use muster_cluster::secrets::fetch::Fetcher;
use muster_cluster::secrets::keeper::Keeper;
use muster_cluster::session_health::Healths;
use muster_core::command::{
    AddNode, AuthorityKey, Bootstrap, Command, NewAuthority, NewCertificate, NodeDescription, OpenSession,
    Proposal, Role, SessionKey, TokenGrant, UserRole,
};
use muster_core::id::{
    BootId, ClusterId, Incarnation, NodeId, NodeName, ServiceName, SessionId, SlotId, UserName,
};
use muster_core::lease::voter::VoterIdentity;
use muster_core::plan::{Action, ActionKind, Plan, Target};
use muster_core::spec::Enforcement;
use muster_core::state::{State, features};
use muster_core::time::Timing;
use muster_host::guard_link::door::LocalGuard;
use muster_proto::v1;
use muster_proto::v1::cluster_client::ClusterClient;
use muster_proto::v1::joining_client::JoiningClient;
use muster_proto::v1::node_link_client::NodeLinkClient;
use muster_storage::history::History;
use muster_storage::keys;
use muster_tls::{
    Authority, Credentials, Expected, KeyPair, Pinned, ReloadableCredentials, SecureConnector, Subject,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

pub use self::support::{between, change, credentials, exec_service, found, meta, until};

pub const CLUSTER: ClusterId = ClusterId(0x5010);
const ME: NodeId = NodeId(1);

/// The agent and the resources that keep it running.
pub struct Solo {
    pub handles: Handles,
    address: String,
    http: String,
    stop: CancellationToken,
    servers: JoinSet<()>,
    pub authority: Arc<Authority>,
    pub rejections: Rejections,
    /// The sessions that are proven to have no running tasks.
    pub fenced: mpsc::Receiver<SessionId>,
    /// Replaces the output of the failure detector, which does not run here.
    pub healths: watch::Sender<Healths>,
    service: raft::RaftService,
    _directory: tempfile::TempDir,
}

/// A client for a guard that is not running.
fn no_guard(directory: &Path) -> Arc<LocalGuard> {
    Arc::new(LocalGuard {
        run_dir: directory.join("run"),
        data_dir: directory.to_owned(),
        guard_exe: "/nonexistent".into(),
        autostart_guard: false,
    })
}

/// An agent's identity and address.
struct Member {
    id: NodeId,
    name: &'static str,
    timing: Timing,
    authority: Arc<Authority>,
    address: String,
}

fn lease_voter(node: NodeId) -> LeaseVoter {
    LeaseVoter::new(VoterIdentity { cluster: CLUSTER, incarnation: Incarnation(1), node, boot: BootId(11) })
}

fn raft_options(
    member: &Member,
    directory: &std::path::Path,
    live: &ReloadableCredentials,
    lease_voter: &LeaseVoter,
    replica: NodeReplica,
) -> raft::Options {
    raft::Options {
        id: member.id.0,
        group: Group { cluster_id: CLUSTER.0, incarnation: 1 },
        timing: member.timing,
        directory: directory.join("raft"),
        storage_key: Arc::new(keys::storage_key(directory).unwrap()),
        dialer: Arc::new(SecureDial(live.clone())),
        locate: Arc::new(|_| Vec::new()),
        gate: Arc::new(lease_voter.clone()),
        replica: Box::new(replica),
        snapshot_every: raft::SNAPSHOT_EVERY,
        snapshot_bytes: raft::SNAPSHOT_BYTES,
    }
}

fn keeper(me: NodeId, handles: &Handles) -> Keeper {
    Keeper {
        me,
        keyring: handles.keyring.clone(),
        state: handles.published.state.clone(),
        raft: handles.raft.clone(),
        proposer: handles.proposer.clone(),
        peers: handles.peers.clone(),
    }
}

fn agent_options(
    member: &Member,
    directory: &std::path::Path,
    keyring: &Keyring,
    state: &watch::Receiver<Arc<State>>,
    peers: &Peers,
) -> agent::Options {
    let (keyring, state, peers) = (keyring.clone(), state.clone(), peers.clone());
    agent::Options {
        secrets: Arc::new(Fetcher { me: member.id, keyring, state, peers }),
        node: member.id,
        node_name: NodeName::new(member.name).unwrap(),
        cluster: CLUSTER,
        incarnation: Incarnation(1),
        data_dir: directory.to_owned(),
        journal: false,
        dns: None,
        routers: Arc::new(muster_base::routing::NoRouters),
        problems: Default::default(),
        guard: no_guard(directory),
    }
}

/// Starts the servers of an agent, which run until the token is cancelled.
fn serve(
    handles: &Handles,
    service: &raft::RaftService,
    grpc: TcpListener,
    http: TcpListener,
) -> (CancellationToken, JoinSet<()>) {
    let (stop, mut servers) = (CancellationToken::new(), JoinSet::new());
    servers.spawn(keeper(handles.me, handles).run(stop.clone()));
    let (live, state) = (handles.live.clone().unwrap(), handles.published.state.clone());
    let secured =
        Acceptor::new(live, state, handles.rejections.clone()).open(vec![(grpc, ListenerKind::Any)], &stop);
    let unix = tokio::net::UnixListener::bind(handles.data_dir.join("api.sock")).unwrap();
    servers.spawn(muster_api::serve(handles.clone(), secured, Some(unix), service.clone(), stop.clone()));
    servers.spawn(http::serve(handles.clone(), vec![http], false, stop.clone()));
    (stop, servers)
}

/// Returns a listener and its address.
async fn listening() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

impl Solo {
    /// Starts the agent and creates the cluster.
    pub async fn start() -> Self {
        Self::start_as(ME).await
    }

    /// The same with a cluster that an agent of this feature level has created.
    pub async fn start_at(level: u32) -> Self {
        Self::found(ME, Timing::FAST, level).await
    }

    /// The same with an API that identifies as the node `me`. For any other node, it forwards calls to the leader, and so
    /// receives them itself.
    pub async fn start_as(me: NodeId) -> Self {
        Self::found(me, Timing::FAST, features::HIGHEST).await
    }

    /// The voter n1 and the standby n2. Their Raft timeouts are long, so that a busy machine causes no election.
    pub async fn pair() -> [Self; 2] {
        let (first, (listener, address)) =
            (Self::found(ME, Timing::WAN, features::HIGHEST).await, listening().await);
        let (id, _) = first.node_at("n2", Role::Auto, &address).await;
        let peer = Peer { name: "n2".into(), addresses: vec![address.clone()] };
        let member =
            Member { id, name: "n2", timing: Timing::WAN, authority: first.authority.clone(), address };
        let second = Self::launch(member, id, listener).await;
        change(async || first.handles.raft.add_learner(id.0, peer.clone()).await).await;
        until("it follows", async || second.state().standbys.contains(&id)).await;
        [first, second]
    }

    async fn found(me: NodeId, timing: Timing, level: u32) -> Self {
        let authority = Authority::generate(CLUSTER, clock::wall_now()).unwrap().into();
        let (listener, address) = listening().await;
        let solo =
            Self::launch(Member { id: ME, name: "n1", timing, authority, address }, me, listener).await;
        tokio::time::timeout(PATIENCE, solo.make_cluster(level)).await.expect("the cluster is made in time");
        solo
    }

    async fn launch(member: Member, me: NodeId, listener: TcpListener) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (http_listener, http_address) = listening().await;
        let Member { id, name, .. } = member;
        let live = node_credentials(&member);
        let (rejections, recorder) = (Rejections::default(), Recorder::default());
        let (history, lease_voter) = (History::open(&directory.path().join("history")), lease_voter(id));
        let (replica, published) = NodeReplica::new(lease_voter.clone(), history.clone());
        let options = raft_options(&member, directory.path(), &live, &lease_voter, replica);
        let ((raft, service), state) = (raft::start(options).await.unwrap(), published.state.clone());
        let peers = Peers::new(state.clone(), Arc::new(SecureDial(live.clone())));
        let leader_view = LeaderView::new(id, raft.clone(), state.clone());
        let proposer =
            Proposer::new(id, name, raft.clone(), leader_view.clone(), peers.clone(), state.clone());
        let keyring = Keyring::open(directory.path()).unwrap();
        let options = agent_options(&member, directory.path(), &keyring, &state, &peers);
        let (fenced, fenced_receiver) = mpsc::channel(1);
        let (healths, healths_receiver) = watch::channel(Healths::default());
        let handles = Handles {
            agent: agent::start(options, state.clone(), Arc::new(proposer.clone())),
            dashboard_urls: Arc::default(),
            balancer_addresses: Arc::default(),
            authorizer: Authorizer::new(id, state.clone(), rejections.clone(), recorder.clone()),
            joins: JoinRate::default(),
            stalled: watch::channel(Default::default()).1,
            report: watch::channel(Arc::default()).1,
            keyring,
            live: Some(live),
            rejections,
            recorder,
            me,
            name: name.into(),
            data_dir: directory.path().to_owned(),
            published,
            is_in_touch: watch::channel(false).1,
            followers: muster_cluster::followers::Followers::default(),
            proposer,
            leader_view,
            raft,
            peers,
            lease_voter,
            history,
            healths: healths_receiver,
            fenced,
            warnings: Arc::new([]),
            superseded: watch::Sender::default(),
            traces: watch::Sender::default(),
            autoscaler: watch::Sender::default(),
            balancer: watch::Sender::default(),
            ingress: watch::Sender::default(),
            usage_records: Default::default(),
            supplied: Default::default(),
            dns: Default::default(),
            problems: Default::default(),
        };
        let (stop, servers) = serve(&handles, &service, listener, http_listener);
        Self {
            authority: member.authority,
            rejections: handles.rejections.clone(),
            handles,
            address: member.address,
            http: http_address,
            stop,
            servers,
            fenced: fenced_receiver,
            healths,
            service,
            _directory: directory,
        }
    }

    /// Applies a command, whatever the feature level is.
    pub async fn write_as_older_agent(&self, command: Command) {
        let proposal = Proposal {
            stamp: Default::default(),
            request: Default::default(),
            actor: "test".into(),
            command,
        };
        self.handles.proposer.propose_here(&muster_wire::encode_proposal(&proposal)).await.unwrap().unwrap();
    }

    async fn make_cluster(&self, level: u32) {
        let addresses = vec![self.address.clone()];
        let peer = Peer { name: "n1".into(), addresses: addresses.clone() };
        self.handles.raft.initialize_single(peer).await.unwrap();
        let bootstrap = Bootstrap {
            cluster: CLUSTER,
            name: "solo".into(),
            incarnation: Incarnation(1),
            timing: Timing::FAST,
            node: NodeDescription {
                addresses,
                features: (features::LOWEST, level),
                ..NodeDescription::default()
            },
            node_name: NodeName::new("n1").unwrap(),
        };
        self.handles.proposer.submit(Command::Bootstrap(bootstrap)).await.unwrap();
        let authority = NewAuthority {
            certificate: self.authority.certificate().der().as_ref().into(),
            introduction: None,
            key: AuthorityKey(self.authority.key_der().into()),
        };
        self.write_as_older_agent(Command::AddAuthority(authority)).await;
        let mut state = self.handles.published.state.clone();
        state.wait_for(|state| !state.authorities.is_empty() && state.membership.contains(ME)).await.unwrap();
    }

    /// Returns the API of another node outside Raft, which forwards calls to this one, and its copy of the state, which changes
    /// only if the test changes it. Both nodes share their files.
    pub async fn follower(&mut self, me: NodeId) -> (ClusterClient<Channel>, watch::Sender<Arc<State>>) {
        let (copy, state) = watch::channel(self.state());
        let leader_view = LeaderView::new(me, self.handles.raft.clone(), state.clone());
        let name = self.state().name_of(me).into();
        let mut handles = Handles { me, name, leader_view, ..self.handles.clone() };
        handles.published.state = state.clone();
        let acceptor = Acceptor::new(handles.live.clone().unwrap(), state, self.rejections.clone());
        let secured = acceptor.open(vec![(listening().await.0, ListenerKind::Any)], &self.stop);
        let unix = tokio::net::UnixListener::bind(self.data_dir().join("follower.sock")).unwrap();
        self.servers.spawn(muster_api::serve(
            handles,
            secured,
            Some(unix),
            self.service.clone(),
            self.stop.clone(),
        ));
        (ClusterClient::new(self.socket("follower.sock")), copy)
    }

    /// The current state.
    pub fn state(&self) -> Arc<State> {
        self.handles.published.state.borrow().clone()
    }

    /// Records this start of the voter, as an agent's registration does.
    pub async fn announce_voter(&self) {
        let boot = self.handles.lease_voter.identity().boot;
        let up = Command::VoterUp { voter: ME, boot, replaces: None };
        self.handles.proposer.submit(up).await.unwrap();
    }

    /// From here on, refusals are written to the audit trail, as on any agent. Tests that count revisions do not call this.
    pub fn record_calls(&self) {
        let proposer: Arc<dyn Submit> = Arc::new(self.handles.proposer.clone());
        tokio::spawn(self.handles.recorder.clone().run(ME, proposer, self.stop.clone()));
    }

    /// The revision of the state.
    pub fn revision(&self) -> u64 {
        self.handles.published.state.borrow().revision.0
    }

    pub fn data_dir(&self) -> &Path {
        self._directory.path()
    }

    /// The address of the API.
    pub fn address(&self) -> String {
        self.address.clone()
    }

    /// The address of the HTTP server.
    pub fn http_address(&self) -> &str {
        &self.http
    }

    /// A local client with full permissions.
    pub fn cluster(&self) -> ClusterClient<Channel> {
        ClusterClient::new(self.local())
    }

    /// The local socket.
    pub fn local(&self) -> Channel {
        self.socket("api.sock")
    }

    fn socket(&self, name: &str) -> Channel {
        let socket = self._directory.path().join(name);
        tonic::transport::Endpoint::from_shared(format!("unix:{}", socket.display())).unwrap().connect_lazy()
    }

    /// A channel to this agent with credentials.
    pub fn with(&self, credentials: Credentials) -> Channel {
        let live = ReloadableCredentials::new(credentials).unwrap();
        let connector = SecureConnector::new(
            live,
            &self.address,
            Expected::Node(self.handles.lease_voter.identity().node),
        );
        muster_tls::channel(&peers::settings(&self.address).unwrap(), connector)
    }

    /// A channel without credentials that pins the CA.
    pub fn stranger(&self) -> Channel {
        let pinned = Pinned::new(self.authority.certificate().pin()).unwrap();
        let connector = SecureConnector::pinned(&pinned, &self.address);
        muster_tls::channel(&peers::settings(&self.address).unwrap(), connector)
    }

    /// Credentials signed by this cluster's CA.
    pub fn credentials(&self, subject: Subject, certificate: u64) -> Credentials {
        credentials(&self.authority, subject, certificate)
    }

    /// A client that uses this node's credentials.
    pub fn link(&self) -> NodeLinkClient<Channel> {
        NodeLinkClient::new(self.with(self.credentials(Subject::Node(ME), 1)))
    }

    /// A host that asks to join.
    pub fn joining(&self) -> JoiningClient<Channel> {
        JoiningClient::new(self.stranger())
    }

    /// The sender field of this agent's requests.
    pub fn sender(&self) -> v1::Sender {
        peers::sender(&self.handles.published.state.borrow(), ME)
    }

    /// Status and body of a GET.
    pub async fn get(&self, path: &str) -> (u16, String) {
        let mut stream = TcpStream::connect(&self.http).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: muster\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        let code = head.split_whitespace().nth(1).and_then(|code| code.parse().ok()).unwrap();
        (code, body.to_owned())
    }

    /// Stops all components in order.
    pub async fn stop(mut self) {
        self.handles.agent.stop().await;
        self.stop.cancel();
        let ended = async { while self.servers.join_next().await.is_some() {} };
        tokio::time::timeout(PATIENCE, ended).await.expect("the servers end in time");
        self.handles.raft.shutdown().await;
    }
}

fn node_credentials(member: &Member) -> ReloadableCredentials {
    ReloadableCredentials::new(credentials(&member.authority, Subject::Node(member.id), member.id.0)).unwrap()
}

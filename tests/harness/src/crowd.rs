//! Simulates more workers than one machine can run, as the voters see them. Each has joined, has its own certificate, session and
//! connection, follows the log, and sends heartbeats. They run no tasks, and cannot enforce the lease of an exclusive service.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use muster_auth::issue::issued_from_proto;
use muster_core::command::{self, Command, NodeDescription, OpenSession, Proposal};
use muster_core::id::{BootId, ClusterId, Incarnation, MembershipId, NodeId, RequestId, Revision};
use muster_core::lease::{Heartbeat, ListVersion, SessionIdentity};
use muster_core::spec::Enforcement;
use muster_core::state::apply::ReplyValue;
use muster_core::state::features;
use muster_core::time::Timestamp;
use muster_guard::datagram::{self, FromGuard};
use muster_guard::key::SessionKey;
use muster_proto::v1;
use muster_proto::v1::follow_item::Item;
use muster_proto::v1::joining_client::JoiningClient;
use muster_proto::v1::node_link_client::NodeLinkClient;
use muster_tls::{Credentials, Expected, KeyPair, ReloadableCredentials, SecureConnector};
use tokio::runtime::Runtime;
use tonic::transport::{Channel, Endpoint};

use super::wait::{self, Moment};
use super::{Cluster, HarnessError, Host, network};

/// A label that every simulated worker has, with the value `true`.
pub const SIMULATED: &str = "simulated";
/// The number of zones over which they are spread.
const ZONES: u16 = 10;
/// The number of workers that join, or open their sessions, concurrently.
const AT_ONCE: usize = 8;
/// Due heartbeats are sent at this interval, because real hosts do not send theirs in bursts either.
const STEP: Duration = Duration::from_micros(100);
const KEY: [u8; 32] = [7; 32];
/// Each worker advertises a port of the switch, starting from this one. Nothing connects to these ports.
const FIRST_PORT: u16 = 20_000;
/// The pause before a worker follows another voter.
const PAUSE: Duration = Duration::from_millis(50);

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The simulated workers, which stop when this is dropped.
#[derive(Debug)]
pub struct Crowd {
    is_over: Arc<AtomicBool>,
    runtime: Runtime,
}

struct Worker {
    sender: v1::Sender,
    live: ReloadableCredentials,
    tenure: OnceLock<SessionIdentity>,
}

impl Crowd {
    /// Joins `count` workers to a cluster of three voters.
    ///
    /// # Errors
    /// If a worker is rejected.
    pub fn join(cluster: &Cluster, count: u16) -> Result<Self, HarnessError> {
        let token = cluster.api().create_token(Duration::from_secs(600), count.into())?;
        let leader = cluster.api().leader()?;
        let timing =
            cluster.api().status()?.timing.ok_or_else(|| HarnessError::broken("the status has no timing"))?;
        let period = Duration::from_millis(timing.heartbeat_ms.into());
        let mut hosts: Vec<&Host> = cluster.hosts().iter().collect();
        hosts.sort_by_key(|host| host.name() != leader);
        let voters: Vec<SocketAddr> = hosts.iter().filter_map(|host| host.endpoint().parse().ok()).collect();
        let crowd =
            Self { is_over: Arc::default(), runtime: network::runtime(&cluster.network().switch(), 1)? };
        let (operator, is_over) = (cluster.operator().clone(), Arc::clone(&crowd.is_over));
        let gathering = crowd.runtime.spawn(async move {
            // Join over the operator's connection, because unauthenticated clients are limited to four per second.
            let door = operator.channel(&settings(), &voters[0].to_string());
            gather(door, &token, count, voters, period, is_over).await
        });
        let gathered = crowd.runtime.block_on(gathering).unwrap_or_else(|panic| Err(panic.into()));
        gathered.map_err(|error| HarnessError::broken(format!("a worker of the crowd: {error}")))?;
        Ok(crowd)
    }
}

impl Drop for Crowd {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

fn settings() -> Endpoint {
    Endpoint::from_static("http://agent").timeout(Duration::from_secs(30))
}

/// The leader must be the first of `voters`.
async fn gather(
    door: Channel,
    token: &str,
    count: u16,
    voters: Vec<SocketAddr>,
    period: Duration,
    is_over: Arc<AtomicBool>,
) -> Result<(), Failure> {
    let socket = UdpSocket::bind((own_address(voters[0])?, 0))?;
    socket.set_nonblocking(true)?;
    let here = socket.local_addr()?.ip();
    let join = |number| Worker::join(door.clone(), token, SocketAddr::new(here, FIRST_PORT + number));
    let workers: Vec<_> = futures::stream::iter(0..count).map(join).buffered(AT_ONCE).try_collect().await?;
    let (beating, to) = (workers.clone(), voters.clone());
    tokio::task::spawn_blocking(move || beat(&socket, &beating, &to, period, &is_over));
    for some in workers.chunks(AT_ONCE) {
        let opened = futures::future::try_join_all(some.iter().map(|worker| worker.open(voters[0]))).await?;
        for (worker, revision) in some.iter().zip(opened) {
            tokio::spawn(Arc::clone(worker).follow(voters.clone(), revision));
        }
    }
    Ok(())
}

fn own_address(towards: SocketAddr) -> std::io::Result<IpAddr> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.connect(towards)?;
    Ok(socket.local_addr()?.ip())
}

impl Worker {
    async fn join(door: Channel, token: &str, address: SocketAddr) -> Result<Arc<Self>, Failure> {
        let key = KeyPair::generate()?;
        let labels = [(SIMULATED, "true".to_owned()), ("zone", format!("z{}", address.port() % ZONES))];
        let description = NodeDescription {
            labels: labels.map(|(name, value)| (name.to_owned(), value)).into(),
            addresses: vec![address.to_string()],
            features: (features::LOWEST, features::HIGHEST),
            ..NodeDescription::default()
        };
        let request = v1::JoinRequest {
            token: token.to_owned(),
            name: format!("w{}", address.port()),
            description: Some(muster_wire::description_to_proto(&description)),
            role: v1::Role::Worker.into(),
            certificate_request: key.request()?.into(),
            ..v1::JoinRequest::default()
        };
        let v1::JoinReply { cluster_id, incarnation, node, certificates, .. } =
            JoiningClient::new(door).join(request).await?.into_inner();
        let issued = issued_from_proto(&certificates.unwrap_or_default())?;
        let live = ReloadableCredentials::new(Credentials::new(key, issued.chain, issued.trust)?)?;
        Ok(Arc::new(Self {
            sender: v1::Sender { cluster_id, incarnation, node },
            live,
            tenure: OnceLock::new(),
        }))
    }

    fn link(&self, voter: SocketAddr) -> NodeLinkClient<Channel> {
        let connector = SecureConnector::new(self.live.clone(), &voter.to_string(), Expected::AnyNode);
        NodeLinkClient::new(muster_tls::channel(&settings(), connector))
    }

    /// Opens the worker's session, and returns the revision of that entry.
    async fn open(&self, leader: SocketAddr) -> Result<u64, Failure> {
        let node = NodeId(self.sender.node);
        let command = Command::OpenSession(OpenSession {
            node,
            guard_boot: BootId(1),
            key: command::SessionKey(KEY),
            inventory: Vec::new(),
            enforcement: Enforcement::User,
        });
        let proposal =
            Proposal { stamp: Timestamp(0), request: RequestId::default(), actor: "".into(), command };
        let proposal = muster_wire::encode_proposal(&proposal);
        let request = v1::ForwardRequest { sender: Some(self.sender.clone()), proposal };
        let reply = muster_wire::reply_from_proto(self.link(leader).forward(request).await?.into_inner())??;
        let ReplyValue::Session(session) = reply.value else { return Err("it got no session".into()) };
        let cluster = ClusterId(u128::from_be_bytes(self.sender.cluster_id.as_ref().try_into()?));
        let incarnation = Incarnation(self.sender.incarnation);
        self.tenure.get_or_init(|| SessionIdentity { cluster, incarnation, node, session });
        Ok(reply.revision.0)
    }

    /// Follows one voter, and switches to the next when the stream ends.
    async fn follow(self: Arc<Self>, voters: Vec<SocketAddr>, mut after_revision: u64) {
        let first = usize::try_from(self.sender.node).unwrap_or_default() % voters.len();
        for turn in first.. {
            let request = v1::FollowRequest { sender: Some(self.sender.clone()), after_revision };
            if let Ok(mut items) = self.link(voters[turn % voters.len()]).follow(request).await {
                while let Ok(Some(update)) = items.get_mut().message().await {
                    if let Some(Item::Alive(revision)) = update.item {
                        after_revision = revision;
                    }
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Sends each worker's heartbeats at its own offset within the period. Acks are not read; the voters count them.
fn beat(
    socket: &UdpSocket,
    workers: &[Arc<Worker>],
    voters: &[SocketAddr],
    period: Duration,
    is_over: &AtomicBool,
) {
    let apart = period / u32::try_from(workers.len()).unwrap_or(u32::MAX);
    // Claim to hold the newest list.
    let list = ListVersion { membership: MembershipId(u64::MAX), addresses: Revision(u64::MAX) };
    let (begin, mut due, mut buffer) = (Moment::now(), Duration::ZERO, [0; datagram::DATAGRAM_BYTES_MAX]);
    for seq in (1..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
        // Heartbeats that a busy machine has missed are skipped.
        due = due.max(begin.elapsed().saturating_sub(period));
        for worker in workers {
            due += apart;
            if let Some(early) = due.checked_sub(begin.elapsed()) {
                wait::pass(early.max(STEP));
            }
            let Some(&tenure) = worker.tenure.get() else { continue };
            let heartbeat =
                FromGuard::Heartbeat(Heartbeat { tenure, seq, list, agent_present: true, lease: None });
            let length = datagram::encode_from_guard(&heartbeat, &SessionKey(KEY), &mut buffer);
            for voter in voters {
                let _lost = socket.send_to(&buffer[..length], voter);
            }
        }
    }
}

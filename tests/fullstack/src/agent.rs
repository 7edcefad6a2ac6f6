//! The agent of a simulated host: the production agent with simulated I/O.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::TryStreamExt;
use futures::future::BoxFuture;
use muster::command::init;
use muster::node::node_io::NodeIo;
use muster::node::{self, RunOptions};
use muster_auth::api_error::EXIT_KEY;
use muster_auth::dial::Dial;
use muster_auth::principal::Principal;
use muster_auth::rejections::Rejections;
use muster_auth::store::Store;
use muster_auth::token::Token;
use muster_cluster::lease_voter::LeaseVoter;
use muster_cluster::peers;
use muster_config::Config;
use muster_core::command::NodeDescription;
use muster_core::id::SessionId;
use muster_core::state::features;
use muster_core::time::Timing;
use muster_host::guard_link::door::{GuardConnector, GuardStream};
use muster_proto::v1;
use muster_proto::v1::joining_client::JoiningClient;
use muster_runners::replica::channel::Connection;
use muster_storage::directory::{DataDirectory, Identity};
use muster_storage::history::History;
use muster_storage::seed::Seed;
use muster_tls::{Expected, Pin};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::disk::Disk;
use crate::machine::Place;
use crate::network::{Network, SimDial, SimUdp, node};
use crate::planning::SimPlanner;
use crate::process::Exit;

/// The tick interval of the lease voter, as in the production thread.
const TICK: Duration = Duration::from_millis(20);
/// The pause between two join attempts.
const JOIN_PAUSE: Duration = Duration::from_millis(200);
/// The timeout of one join attempt.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);

/// The parameters of a simulated agent.
#[derive(Clone)]
pub struct Setting {
    pub place: Place,
    pub network: Network,
    pub disk: Disk,
    /// The cluster's timing profile.
    pub profile: &'static str,
    /// The number of entries between two snapshots.
    pub snapshot_every: u64,
    /// Used to join the cluster if the agent has no identity yet.
    pub invitation: Option<Invitation>,
    /// Requests a graceful shutdown.
    pub stop: CancellationToken,
    /// The planner that it uses as the leader.
    pub thinking: SimPlanner,
}

/// The arguments of `muster join`.
#[derive(Clone, Debug)]
pub struct Invitation {
    pub token: String,
    /// The addresses of the agents to join through.
    pub agents: Vec<String>,
}

/// The configuration of a host.
///
/// # Panics
/// Never: the text is well-formed.
#[must_use]
pub fn config(place: &Place, profile: &str) -> Config {
    let data_dir = place.data_dir.display();
    let text = format!(
        "[node]\nname = '{}'\ndata_dir = '{data_dir}'\nrun_dir = '{data_dir}/run'\nlisten = ['{}']\n\
         capacity = {{ cpu_millis = 4000, memory_mib = 4096 }}\n[http]\nlisten = []\n[timing]\nprofile = '{profile}'\n",
        place.name,
        place.agent(),
    );
    toml::from_str(&text).expect("the text is well-formed")
}

/// Simulates `muster init`, and returns the join token.
///
/// # Errors
/// If the data directory cannot be used.
pub fn init(place: &Place, profile: &str) -> Result<String, String> {
    init::prepare(&config(place, profile), "simulated").map_err(|e| e.to_string())?;
    // The simulation uses no TLS, and keys would differ between runs because their randomness bypasses the simulated kernel. The
    // cluster therefore has no CA, and its token has a dummy pin.
    Store::new(&place.data_dir).forget_authority().map_err(|e| e.to_string())?;
    let token = Token::generate(Pin::of(b"simulated")).map_err(|e| e.to_string())?;
    let seed = Seed::read(&place.data_dir).map_err(|e| e.to_string())?;
    let mut seed = seed.ok_or("init left no seed")?;
    if let Some(first) = seed.bootstrap.as_mut() {
        first.id.clone_from(&token.id);
        first.hash = token.hash().iter().map(|byte| format!("{byte:02x}")).collect();
    }
    seed.write(&place.data_dir).map_err(|e| e.to_string())?;
    Ok(token.text)
}

/// Runs the agent until it is stopped or fails.
///
/// # Errors
/// The cause of the failure.
pub async fn run(setting: Setting) -> Exit {
    let config = config(&setting.place, setting.profile);
    let mut directory = DataDirectory::open(&setting.place.data_dir).map_err(|e| e.to_string())?;
    if directory.identity().is_none() {
        let invitation = setting.invitation.clone().ok_or("it has neither identity nor invitation")?;
        join(&setting, &config, &invitation, &mut directory).await?;
    }
    let incoming = setting.network.listen(setting.place.agent()).map_err(|e| e.to_string())?;
    let id = directory.identity().map_or(0, |identity| identity.node_id);
    let principal = node(id);
    let dialer = Arc::new(SimDial { network: setting.network.clone(), from: setting.place.ip(), principal });
    let (network, place) = (setting.network.clone(), setting.place.clone());
    let node_io = NodeIo {
        raft_runtime: tokio::runtime::Handle::current(),
        log: setting.disk.open(),
        snapshot_every: setting.snapshot_every,
        history: History::nowhere(),
        raft_dialer: Arc::clone(&dialer) as Arc<dyn Dial>,
        agent_dialer: dialer,
        guard: Arc::new(SimGuardConnector { network: network.clone(), place: place.clone() }),
        incoming: Box::new(move |_, _| Box::pin(incoming.map_ok(|stream| stream.into_connection()))),
        rejections: Rejections::default(),
        live: None,
        unix: None,
        http: Vec::new(),
        heartbeats: Some(Box::new(move |acks, fenced| {
            let socket = network.datagrams(place.agent())?;
            let answering = tokio::spawn(answer_heartbeats(acks, fenced, socket));
            Ok(Box::new(AbortOnDropHandle::new(answering)) as Box<dyn Send>)
        })),
        planner: Arc::new(setting.thinking.clone()),
        is_real_host: false,
    };
    let options = RunOptions { config, guard_exe: PathBuf::new(), autostart_guard: false };
    node::run_on(options, directory, node_io, setting.stop).await.map_err(|e| e.to_string())
}

/// In production, this runs on a dedicated thread with its own sockets.
async fn answer_heartbeats(acks: LeaseVoter, fenced: mpsc::Sender<SessionId>, socket: SimUdp) {
    loop {
        let first = tokio::time::timeout(TICK, socket.receive()).await.ok();
        acks.tick();
        let mut next = first;
        while let Some((from, content)) = next {
            if let Some((bytes, length)) = acks.answer(&content, &fenced) {
                socket.send(&bytes[..length], from);
            }
            next = socket.received();
        }
    }
}

/// `muster join`, over the simulated network.
async fn join(
    setting: &Setting,
    config: &Config,
    invitation: &Invitation,
    directory: &mut DataDirectory,
) -> Exit {
    let (network, principal) = (setting.network.clone(), Principal::Stranger);
    let dialer = SimDial { network, from: setting.place.ip(), principal };
    let description = NodeDescription {
        addresses: vec![setting.place.agent().to_string()],
        capacity: config.capacity(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        features: (features::LOWEST, features::HIGHEST),
        ..NodeDescription::default()
    };
    let mut request = v1::JoinRequest {
        token: invitation.token.clone(),
        name: setting.place.name.clone(),
        description: Some(muster_wire::description_to_proto(&description)),
        role: v1::Role::Auto.into(),
        ..v1::JoinRequest::default()
    };
    let mut rounds = 1u64;
    let reply = 'joined: loop {
        for agent in &invitation.agents {
            let settings = peers::settings(agent).map_err(|e| e.to_string())?;
            let mut joining = JoiningClient::new(dialer.dial(&settings, agent, Expected::AnyNode));
            match tokio::time::timeout(JOIN_TIMEOUT, joining.join(request.clone())).await {
                Ok(Ok(reply)) => break 'joined reply.into_inner(),
                Ok(Err(status)) => {
                    tracing::info!(agent, status = status.message(), "could not join yet");
                    // A rejection is remembered by the request's content, so change that. Without a rejection, the attempt may
                    // still be applied.
                    if status.metadata().contains_key(EXIT_KEY) {
                        request.certificate_request = rounds.to_be_bytes().to_vec().into();
                        rounds += 1;
                    }
                }
                Err(_) => tracing::info!(agent, "no answer"),
            }
        }
        tokio::time::sleep(JOIN_PAUSE).await;
    };
    let timing = reply.timing.as_ref().map(muster_wire::timing_from_proto);
    let peers = reply.peers.iter().flat_map(|p| p.addresses.iter().cloned()).collect();
    let seed = Seed { timing: timing.unwrap_or(Timing::LAN), peers, bootstrap: None };
    seed.write(directory.path()).map_err(|e| e.to_string())?;
    let identity = Identity {
        cluster_id: reply.cluster_id.iter().map(|b| format!("{b:02x}")).collect(),
        cluster_name: reply.cluster_name,
        node_id: reply.node,
        node_name: setting.place.name.clone(),
        incarnation: reply.incarnation,
        machine_id: directory.machine_id().to_owned(),
    };
    directory.claim(identity).map_err(|e| e.to_string())
}

/// Connects the agent to the simulated guard.
#[derive(Debug)]
struct SimGuardConnector {
    network: Network,
    place: Place,
}

impl GuardConnector for SimGuardConnector {
    fn connect(&self) -> BoxFuture<'_, std::io::Result<Box<dyn GuardStream>>> {
        async {
            let connecting = self.network.connect(self.place.ip(), self.place.guard());
            // A local connection fails at once if no guard is listening.
            let stream = tokio::time::timeout(Duration::from_millis(100), connecting).await;
            let stream = stream.unwrap_or(Err(ErrorKind::ConnectionRefused.into()))?;
            Ok(Box::new(stream) as Box<dyn GuardStream>)
        }
        .boxed()
    }

    fn connect_runner<'a>(&'a self, _: &'a str, pid: i32) -> BoxFuture<'a, std::io::Result<Connection>> {
        async move {
            let stream = self.network.connect(self.place.ip(), self.place.runner(pid)).await?;
            Ok(Connection::new(stream))
        }
        .boxed()
    }

    fn start_guard(&self) -> std::io::Result<bool> {
        Ok(false)
    }
}

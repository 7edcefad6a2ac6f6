//! `muster join`: asks an agent of the cluster to admit this host.

use std::io::{BufRead, IsTerminal, Read};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use muster_core::command::NodeDescription;
use muster_core::state::features;
use muster_proto::v1;
use muster_proto::v1::joining_client::JoiningClient;
use muster_storage::superseded::Superseded;
use muster_tls::{ConnectError, Credentials, KeyPair, Pinned, SecureConnector};
use tonic::transport::Channel;

use super::{CommandError, Join, systemd};
use crate::node::NodeError;
use muster_api::joining::proven;
use muster_auth::issue;
use muster_auth::store::Store;
use muster_auth::token;
use muster_base::clock;
use muster_base::loopback::are_loopback;
use muster_cluster::peers::settings;
use muster_config::{Config, DEFAULT_PORT};
use muster_storage::directory::{DataDirectory, DirectoryError, Identity};
use muster_storage::seed::Seed;

/// How long one agent may take to respond; joining needs a commit by a quorum.
const ASK_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an agent's host may take to accept the connection. The cluster's timing is not known yet, so this allows for a
/// distant site and one lost packet.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum length of the line with the token.
const MAX_TOKEN_LINE: u64 = 4096;

/// Contacts the agents in turn, and prepares the data directory from the response. A host whose certificate has expired rejoins
/// as the same node.
///
/// # Errors
/// If the configuration or directory cannot be used, no agent responds, or the cluster refuses.
pub async fn join(config: &Config, token_text: &str, agents: &[String]) -> Result<Identity, CommandError> {
    config.check().map_err(NodeError::from)?;
    let name = config.node_name().map_err(NodeError::from)?.to_string();
    let addresses = own_addresses(config, agents).await?;
    let pin = token::pin(token_text).ok_or(CommandError::MalformedToken);
    let mut directory = DataDirectory::open(&config.node.data_dir).map_err(NodeError::from)?;
    let store = Store::new(directory.path());
    let key = KeyPair::generate().map_err(NodeError::from)?;
    let certificate_request = key.request().map_err(NodeError::from)?;
    let old = directory.identity().cloned();
    let returning = match &old {
        Some(owner) => Some(returning(owner, &store, &certificate_request, token_text)?),
        None => None,
    };
    let pinned = Pinned::new(pin?).map_err(NodeError::from)?;
    let name = old.as_ref().map_or(name, |owner| owner.node_name.clone());
    let request = v1::JoinRequest {
        returning,
        ..request_for(config, &name, addresses, token_text, certificate_request)
    };
    let call = |mut client: JoiningClient<Channel>| {
        let request = request.clone();
        async move { client.join(request).await }
    };
    let reply = ask(&pinned, agents, call).await?;
    save_credentials(&store, key, &reply)?;
    match old {
        Some(owner) => Ok(owner),
        None => claim(config, &mut directory, name, reply),
    }
}

/// Stores the certificate that the cluster has issued.
pub(super) fn save_credentials(store: &Store, key: KeyPair, reply: &v1::JoinReply) -> Result<(), NodeError> {
    let issued = issue::issued_from_proto(&reply.certificates.clone().unwrap_or_default())?;
    Ok(store.save(&Credentials::new(key, issued.chain, issued.trust)?)?)
}

/// Gives the directory the identity that the cluster has assigned.
pub(super) fn claim(
    config: &Config,
    directory: &mut DataDirectory,
    name: String,
    reply: v1::JoinReply,
) -> Result<Identity, CommandError> {
    let timing = reply.timing.as_ref().map(muster_wire::timing_from_proto);
    if let Some(warning) = timing.as_ref().and_then(|timing| config.timing_mismatch(timing)) {
        super::note(&warning);
    }
    let peers = reply.peers.iter().flat_map(|p| p.addresses.iter().cloned()).collect();
    let seed = Seed { timing: timing.unwrap_or(muster_core::time::Timing::LAN), peers, bootstrap: None };
    seed.write(directory.path()).map_err(|e| NodeError::from(DirectoryError::from(e)))?;
    let machine_id = directory.machine_id().to_owned();
    let identity = Identity {
        cluster_id: hex::encode(&reply.cluster_id),
        cluster_name: reply.cluster_name,
        node_id: reply.node,
        node_name: name,
        incarnation: reply.incarnation,
        machine_id,
    };
    directory.claim(identity.clone()).map_err(NodeError::from)?;
    Ok(identity)
}

/// The addresses at which other nodes will reach this host. A loopback address would break the control plane.
pub(super) async fn own_addresses(config: &Config, agents: &[String]) -> Result<Vec<String>, NodeError> {
    let addresses = config.own_addresses()?.now().await?;
    if !are_loopback(&addresses) || are_loopback(agents) {
        return Ok(addresses);
    }
    let remedy = match address_towards(agents).await {
        Some(address) => {
            format!("write listen = [\"{address}\"], or add --listen {address}")
        }
        None => "specify an address of this host that other hosts can reach".to_owned(),
    };
    Err(config.unreachable_error(&remedy).into())
}

/// This host's own address, as seen by the first agent whose name resolves. No packet is sent.
pub(super) async fn address_towards(agents: &[String]) -> Option<SocketAddr> {
    for agent in agents {
        let Some(there) = tokio::net::lookup_host(agent).await.ok().and_then(|mut found| found.next()) else {
            continue;
        };
        let any: IpAddr =
            if there.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let own = UdpSocket::bind((any, 0)).and_then(|socket| socket.connect(there).and(socket.local_addr()));
        if let Some(own) = own.ok().filter(|own| !own.ip().is_loopback()) {
            return Some(SocketAddr::new(own.ip(), DEFAULT_PORT));
        }
    }
    None
}

/// Builds the proof that this host was a node. Fails if it still is one.
fn returning(
    owner: &Identity,
    store: &Store,
    request: &[u8],
    token_text: &str,
) -> Result<v1::Returning, CommandError> {
    let taken = || {
        NodeError::from(DirectoryError::Taken {
            path: store.data_dir().to_owned(),
            node: owner.node_name.clone(),
            cluster: owner.cluster_name.clone(),
        })
    };
    if let Some(superseded) = Superseded::read(store.data_dir()).map_err(NodeError::from)? {
        return Err(NodeError::Superseded(superseded).into());
    }
    let credentials = store.load().map_err(|_| taken())?;
    if credentials.identity().ends > clock::wall_now() {
        return Err(taken().into());
    }
    let proof = credentials.key().prove(&proven(request, token_text)).map_err(NodeError::from)?;
    Ok(v1::Returning {
        node: owner.node_id,
        certificate: credentials.chain()[0].der().to_vec().into(),
        proof: proof.0.into(),
    })
}

/// Describes this host to the cluster.
pub(super) fn description_of(config: &Config, addresses: Vec<String>) -> NodeDescription {
    NodeDescription {
        addresses,
        labels: config.labels(),
        capacity: config.capacity(),
        version: muster_guard::version::get().to_owned(),
        features: (features::LOWEST, features::HIGHEST),
        service_addresses: Vec::new(),
    }
}

/// Builds the request of a new node. Every agent must get the same request, so that it is applied once.
pub(super) fn request_for(
    config: &Config,
    name: &str,
    addresses: Vec<String>,
    token: &str,
    certificate_request: Vec<u8>,
) -> v1::JoinRequest {
    v1::JoinRequest {
        token: token.trim().to_owned(),
        name: name.to_owned(),
        description: Some(muster_wire::description_to_proto(&description_of(config, addresses))),
        role: muster_wire::role_to_proto(config.node.role.into()).into(),
        request: None,
        certificate_request: certificate_request.into(),
        returning: None,
    }
}

/// Calls the agents in turn until one accepts or refuses.
pub(super) async fn ask<F>(
    pinned: &Pinned,
    agents: &[String],
    call: impl Fn(JoiningClient<Channel>) -> F,
) -> Result<v1::JoinReply, CommandError>
where
    F: Future<Output = Result<tonic::Response<v1::JoinReply>, tonic::Status>>,
{
    let mut tried = Vec::new();
    for agent in agents {
        let why = match settings(agent) {
            Ok(settings) => {
                let settings = settings.connect_timeout(CONNECT_TIMEOUT);
                let channel = muster_tls::channel(&settings, SecureConnector::pinned(pinned, agent));
                match tokio::time::timeout(ASK_TIMEOUT, call(JoiningClient::new(channel))).await {
                    Ok(Ok(reply)) => return Ok(reply.into_inner()),
                    Ok(Err(status)) if status.metadata().contains_key("muster-exit") => {
                        return Err(CommandError::from_status(&status));
                    }
                    Ok(Err(status)) => why_unreachable(&status),
                    Err(_) => format!("no response within {} s", ASK_TIMEOUT.as_secs()),
                }
            }
            Err(error) => error.to_string(),
        };
        tried.push(format!("{agent}: {why}"));
    }
    Err(CommandError::NoAgent { tried: tried.join("; ") })
}

/// Describes a connection failure for an operator.
fn why_unreachable(status: &tonic::Status) -> String {
    let mut cause = std::error::Error::source(status);
    while let Some(inner) = cause {
        if let Some(connect) = inner.downcast_ref::<ConnectError>() {
            return match connect {
                ConnectError::UntrustedServer => {
                    format!("{connect}; the token is for another cluster, or older than its CA")
                }
                other => other.to_string(),
            };
        }
        cause = inner.source();
    }
    status.message().to_owned()
}

/// Reads the token from standard input, so that it does not appear in process listings.
pub(super) fn ask_for_token(origin: &str) -> Result<String, CommandError> {
    let token = prompt(&format!("join token (from '{origin}' or 'musterctl token create'):"))?;
    if token.is_empty() { Err(CommandError::NoToken) } else { Ok(token) }
}

/// Reads one line from standard input. The question is shown only at a terminal.
pub(super) fn prompt(question: &str) -> Result<String, CommandError> {
    let mut input = std::io::stdin().lock();
    if input.is_terminal() {
        super::note(question);
    }
    let mut line = String::new();
    let read = input.by_ref().take(MAX_TOKEN_LINE).read_line(&mut line);
    read.map_err(|source| CommandError::Io { operation: "reading standard input".to_owned(), source })?;
    Ok(line.trim().to_owned())
}

/// Runs the command.
///
/// # Errors
/// As for [`join`], or if systemd fails with `--now`.
pub async fn run(args: &Join) -> Result<(), CommandError> {
    if args.now {
        systemd::check()?;
    }
    if let Some(address) = args.listen {
        super::listen::configure(args.config.config.as_deref(), address)?;
    } else if args.now {
        let own = address_towards(&args.agents).await;
        systemd::write_missing_config(args.config.config.as_deref(), own)?;
    }
    let variables: Vec<_> = std::env::vars().collect();
    let config = muster_config::load(args.config.config.as_deref(), &variables).map_err(NodeError::from)?;
    let token = match &args.token {
        Some(token) => token.clone(),
        None => ask_for_token("muster init")?,
    };
    let identity = join(&config, &token, &args.agents).await?;
    super::print_line(&format!("node {} joined cluster '{}'", identity.node_name, identity.cluster_name));
    if args.now {
        systemd::start(&config).await
    } else {
        super::print_line(&format!("\nstart it:\n  {}", super::agent_command(&args.config)));
        Ok(())
    }
}

//! `muster init`: creates a new cluster with this host as its first node.

use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_core::id::{CertificateId, ClusterId, NodeId};
use muster_core::state::apply::NODE_CERTIFICATE_LIFE;
use muster_core::time::Timestamp;
use muster_tls::{Authority, CertificateError, Credentials, KeyPair, Subject, Trust};

use super::{Init, systemd};
use crate::node::NodeError;
use muster_auth::store::Store;
use muster_auth::token::Token;
use muster_base::clock;
use muster_base::loopback::are_loopback;
use muster_config::own::only_address_of_host;
use muster_config::{Config, DEFAULT_PATH, DEFAULT_PORT};
use muster_storage::directory::{DataDirectory, Identity};
use muster_storage::seed::{FirstToken, Seed};

/// How long the token that `init` prints can be used.
pub const TOKEN_TTL: Duration = Duration::from_secs(24 * 3600);
/// How many hosts can join with it.
pub const TOKEN_USES: u32 = 16;

/// The node that creates the cluster.
const FIRST_NODE: NodeId = NodeId(1);

/// The result of `init`.
#[derive(Debug)]
pub struct Initialized {
    /// The node's name.
    pub node: String,
    pub data_dir: PathBuf,
    /// The join token for the other hosts.
    pub token: String,
    /// The addresses at which they join.
    pub addresses: Vec<String>,
}

/// Prepares the data directory; the agent creates the cluster when it first starts.
///
/// # Errors
/// When the configuration or the directory can't be used, or the directory belongs to a cluster already.
pub fn prepare(config: &Config, cluster_name: &str) -> Result<Initialized, NodeError> {
    config.check()?;
    let timing = config.timing_of_new_cluster()?;
    let node = config.node_name()?.to_string();
    let mut directory = DataDirectory::open(&config.node.data_dir)?;
    let mut id = [0u8; 16];
    getrandom::fill(&mut id)?;
    let cluster = ClusterId(u128::from_be_bytes(id));
    let now = clock::wall_now();
    let authority = Authority::generate(cluster, now)?;
    let token = Token::generate(authority.certificate().pin())?;
    let first = FirstToken {
        id: token.id.clone(),
        hash: hex::encode(token.hash()),
        expires_ms: now.plus(TOKEN_TTL).0,
        uses: TOKEN_USES,
    };
    if directory.identity().is_none() {
        let store = Store::new(directory.path());
        store.save(&node_credentials(
            &authority,
            cluster,
            (FIRST_NODE, CertificateId(FIRST_NODE.0)),
            now,
        )?)?;
        store.save_authority(&authority)?;
        let seed = Seed { timing, peers: Vec::new(), bootstrap: Some(first) };
        seed.write(directory.path()).map_err(muster_storage::directory::DirectoryError::from)?;
    }
    let machine_id = directory.machine_id().to_owned();
    directory.claim(Identity {
        cluster_id: cluster.to_string(),
        cluster_name: cluster_name.to_owned(),
        node_id: FIRST_NODE.0,
        node_name: node.clone(),
        incarnation: 1,
        machine_id,
    })?;
    let addresses = config.advertised()?.iter().map(ToString::to_string).collect();
    Ok(Initialized { node, data_dir: config.node.data_dir.clone(), token: token.text, addresses })
}

/// Issues a node's certificate before there is a Raft log through which it could be issued.
pub(super) fn node_credentials(
    authority: &Authority,
    cluster: ClusterId,
    (node, certificate): (NodeId, CertificateId),
    now: Timestamp,
) -> Result<Credentials, CertificateError> {
    let key = KeyPair::generate()?;
    let identity = muster_tls::Identity {
        cluster,
        subject: Subject::Node(node),
        certificate,
        begins: now,
        ends: now.plus(NODE_CERTIFICATE_LIFE),
    };
    let own = authority.sign(&key.request()?, &identity)?;
    let trust = Trust::new(cluster, vec![authority.certificate().clone()]);
    Credentials::new(key, vec![own, authority.certificate().clone()], trust)
}

/// Runs the command.
///
/// # Errors
/// As for [`prepare`], or if systemd fails with `--now`.
pub async fn run(args: &Init) -> Result<(), super::CommandError> {
    if args.now {
        systemd::check()?;
    }
    if let Some(address) = args.listen {
        super::listen::configure(args.config.config.as_deref(), address)?;
    } else if args.now {
        systemd::write_missing_config(args.config.config.as_deref(), None)?;
    }
    let variables: Vec<_> = std::env::vars().collect();
    let config = muster_config::load(args.config.config.as_deref(), &variables).map_err(NodeError::from)?;
    let made = prepare(&config, &args.name)?;
    super::print_line(&format!("cluster '{}' is initialized in {}", args.name, made.data_dir.display()));
    super::print_line(&format!("this host is its first node, {}", made.node));
    if args.now {
        systemd::start(&config).await?;
    } else {
        super::print_line(&format!("\nstart it:\n  {}", super::agent_command(&args.config)));
    }
    let now = if args.now { "--now " } else { "" };
    let how = if are_loopback(&made.addresses) {
        // A single-host cluster works as it is, but a join command with a loopback address would not.
        let own = only_address_of_host().map_or_else(|| "ADDRESS".to_owned(), |ip| ip.to_string());
        let file = args.config.config.as_deref().unwrap_or(Path::new(DEFAULT_PATH)).display();
        format!(
            "\nthe cluster is reachable only from this host. To let other hosts join, set this host's \
             address in {file}:\n  [node]\n  listen = [\"{own}:{DEFAULT_PORT}\"]\nrestart the agent, \
             then run on every other host (it prompts for the token):\n  muster join \
             {now}{own}:{DEFAULT_PORT}"
        )
    } else {
        format!(
            "\nrun on every other host (it prompts for the token):\n  muster join {now}{}",
            made.addresses.join(" ")
        )
    };
    super::print_line(&format!("{how}\n\ntoken: {}", made.token));
    super::print_line("(valid for one day and 16 hosts; 'musterctl token create' creates another)");
    Ok(())
}

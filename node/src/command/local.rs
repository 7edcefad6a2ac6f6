//! A client for this host's agent, over its Unix socket.

use std::time::Duration;

use muster_auth::local_socket;
use muster_proto::v1;
use muster_proto::v1::cluster_client::ClusterClient;
use muster_view::state::{HasState, NodeState};
use tonic::transport::Channel;

use super::CommandError;
use muster_base::clock;
use muster_cluster::peers::MAX_ANSWER_BYTES;
use muster_config::Config;

/// The polling interval for the status.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// How long a read may take before the quorum counts as lost. It allows for one election.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

/// Connects to this host's agent.
///
/// # Errors
/// If it does not respond.
pub(super) async fn local_agent(config: &Config) -> Result<Channel, CommandError> {
    let path = config.api_socket();
    let connected = local_socket::connect(&path).await;
    connected.map_err(|e| CommandError::NoAgent { tried: format!("{}: {e}", path.display()) })
}

/// Waits until this host's node is alive in the cluster.
///
/// # Errors
/// On timeout, with the condition that was not met, and a `journalctl` command with `journal_options`.
pub(super) async fn wait_alive(
    config: &Config,
    name: &str,
    limit: Duration,
    journal_options: &str,
) -> Result<(), CommandError> {
    let until = clock::monotonic() + limit;
    loop {
        let missing = match state_of(config, name).await {
            Ok(Some(NodeState::Alive)) => return Ok(()),
            Ok(Some(state)) => format!("node {name} is {state}"),
            Ok(None) => format!("node {name} is not in the cluster yet"),
            Err(error) => error.to_string(),
        };
        if clock::monotonic() > until {
            return Err(CommandError::TimedOut(format!(
                "{missing}; check the logs: journalctl {journal_options}"
            )));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Returns whether this host's agent completes a linearizable read, which needs a quorum.
pub(super) async fn has_quorum(config: &Config) -> bool {
    matches!(tokio::time::timeout(QUORUM_TIMEOUT, state_of(config, "")).await, Ok(Ok(_)))
}

async fn state_of(config: &Config, name: &str) -> Result<Option<NodeState>, CommandError> {
    let cluster = ClusterClient::new(local_agent(config).await?);
    let mut cluster = cluster.max_decoding_message_size(MAX_ANSWER_BYTES);
    let status = cluster.get_status(v1::GetStatusRequest { stale: false, ..Default::default() }).await;
    let status = status.map_err(|s| CommandError::from_status(&s))?.into_inner();
    let node = status.nodes.into_iter().find(|n| n.name == name);
    Ok(node.map(|n| n.state()))
}

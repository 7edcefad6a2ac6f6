//! `muster leave`: removes this host from its cluster gracefully. A repeated run finishes an interrupted one.

use std::time::Duration;

use muster_config::Config;
use muster_proto::v1;
use muster_proto::v1::cluster_client::ClusterClient;
use muster_proto::v1::node_link_client::NodeLinkClient;
use muster_tls::{Expected, ReloadableCredentials, SecureConnector};
use muster_view::cause;
use muster_view::state::AgentState;
use tonic::transport::Channel;

use super::local::local_agent;
use super::{CommandError, Leave, systemd};
use muster_base::clock;

use crate::node::NodeError;
use muster_auth::api_error;
use muster_auth::store::Store;
use muster_cluster::peers::{MAX_ANSWER_BYTES, settings};
use muster_storage::directory;
use muster_storage::seed::Seed;

/// The polling interval for the status.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// If the leader has not heard from the local agent for this long, that agent will not learn of the drain.
const UNHEARD_AFTER: Duration = Duration::from_secs(5);
/// The peers that are asked about a removal, and the time limit for each. The voters are listed first.
const MAX_ASKED_PEERS: usize = 7;
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer time limits are reduced to a year, so that the deadline cannot overflow.
const MAX_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

/// Parses a duration, or a number of seconds.
pub(super) fn parse_timeout(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().map(Duration::from_secs);
    let timeout = seconds.or_else(|_| muster_commands::time_format::parse_duration(text))?;
    Ok(timeout.min(MAX_TIMEOUT))
}

/// Runs the command.
///
/// # Errors
/// If the local agent does not respond, the cluster refuses, or the host is not empty in time.
pub async fn run(args: &Leave) -> Result<(), CommandError> {
    if args.now {
        systemd::check()?;
    }
    let variables: Vec<_> = std::env::vars().collect();
    let config = muster_config::load(args.config.config.as_deref(), &variables).map_err(NodeError::from)?;
    // Use the name with which it joined: the host may have been renamed, and another node may have its new name.
    let identity = directory::identity_in(&config.node.data_dir).map_err(NodeError::from)?;
    let name = match &identity {
        Some(identity) => identity.node_name.clone(),
        None if directory::has_left(&config.node.data_dir) => {
            super::print_line("this host has already left its cluster");
            return stop_units(args, &config);
        }
        None => config.node_name().map_err(NodeError::from)?.to_string(),
    };
    let channel = local_agent(&config).await?;
    let mut cluster = ClusterClient::new(channel.clone()).max_decoding_message_size(MAX_ANSWER_BYTES);
    let until = clock::monotonic() + args.timeout;

    // Check this first, so that a node that cannot be removed is left unchanged.
    let is_member = match act(&mut cluster, &name, false).await {
        Ok(()) => true,
        Err(status) if identity.is_some() && is_removed(&status) => false,
        Err(status) if api_error::is_without_leader(&status) && peers_report_removal(&config).await => false,
        Err(status) => return Err(CommandError::from_status(&status)),
    };
    if is_member {
        drain(&mut cluster, &name, until).await?;
    } else {
        super::print_line(&format!("node {name} was already removed from the cluster"));
    }

    super::print_line("closing the session of this host's guard");
    if let Err(status) = NodeLinkClient::new(channel).leave(v1::LeaveRequest {}).await {
        // An earlier run may have stopped the guard.
        if is_member && wait_closed(&mut cluster, &name, clock::monotonic()).await.is_err() {
            return Err(CommandError::from_status(&status));
        }
    }
    // The agent removes files through the guard, which has exited. Instances may have run until just now.
    let remaining = muster_host::agent::files::remove_all(&config.node.run_dir, &config.node.data_dir).await;
    for failure in &remaining {
        super::print_line(&format!("files of a task remain, and may contain secrets: {failure}"));
    }
    if is_member {
        wait_closed(&mut cluster, &name, until).await?;
        super::print_line("removing the node");
        remove(&mut cluster, &name, until).await?;
    }

    let old = directory::retire(&config.node.data_dir).map_err(|source| CommandError::Io {
        operation: "archiving the node's identity".to_owned(),
        source,
    })?;
    super::print_line(&format!("node {name} has left; its identity is kept as {}", old.display()));
    stop_units(args, &config)?;
    if remaining.is_empty() {
        return Ok(());
    }
    let source =
        std::io::Error::other("the node has left, but the files listed above remain; delete them manually");
    Err(CommandError::Io { operation: "removing the files of tasks".to_owned(), source })
}

fn stop_units(args: &Leave, config: &Config) -> Result<(), CommandError> {
    if args.now {
        systemd::disable(config)?;
        super::print_line(
            "its units are stopped and disabled; 'muster join' adds this host again as a new node",
        );
    } else {
        super::print_line("stop its agent and guard now; 'muster join' adds this host again as a new node");
    }
    Ok(())
}

async fn drain(
    cluster: &mut ClusterClient<Channel>,
    name: &str,
    until: tokio::time::Instant,
) -> Result<(), CommandError> {
    warn_of_pinned_instances(cluster, name).await;
    super::print_line(&format!("draining {name}"));
    let request = v1::DrainRequest { node: name.to_owned(), ..v1::DrainRequest::default() };
    cluster.drain(request).await.map_err(|s| CommandError::from_status(&s))?;
    wait_empty(cluster, name, until).await?;
    // The other copy of a volume may have failed during the drain.
    act(cluster, name, false).await.map_err(|s| CommandError::from_status(&s))
}

/// Removes the node. An agent that has just been shut out may find no quorum before it learns the reason.
async fn remove(
    cluster: &mut ClusterClient<Channel>,
    name: &str,
    until: tokio::time::Instant,
) -> Result<(), CommandError> {
    loop {
        match act(cluster, name, true).await {
            Ok(()) => return Ok(()),
            Err(status) if is_removed(&status) => return Ok(()),
            Err(status) if api_error::is_without_leader(&status) && clock::monotonic() < until => {}
            Err(status) => return Err(CommandError::from_status(&status)),
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Names the instances that no other node will take over. A failed request does not prevent the removal.
async fn warn_of_pinned_instances(cluster: &mut ClusterClient<Channel>, name: &str) {
    let Ok(status) = cluster.get_status(v1::GetStatusRequest::default()).await else { return };
    let pins = status.into_inner().services.into_iter().flat_map(|service| service.pinned_nodes);
    for (id, _) in pins.filter(|(_, node)| node == name) {
        super::print_line(&format!(
            "warning: {id} is pinned to {name}, and stays down after the removal until you run 'musterctl move {id}'"
        ));
    }
}

/// Removes the node, or only checks that it can be removed.
async fn act(cluster: &mut ClusterClient<Channel>, name: &str, remove: bool) -> Result<(), tonic::Status> {
    let act = Some(v1::act_on_node_request::Act::Remove(remove));
    // The guard has stopped all tasks, so none can run concurrently with its replacement.
    let request = v1::ActOnNodeRequest {
        request: None,
        node: name.to_owned(),
        act,
        host_is_off: true,
        conditions: None,
    };
    cluster.act_on_node(request).await.map(drop)
}

/// The removal closes this node's connections, sometimes before the response arrives. The agent then retries the request,
/// and gets one of these errors.
fn is_removed(status: &tonic::Status) -> bool {
    status.code() == tonic::Code::NotFound || api_error::is_node_removed(status)
}

/// Asks the last known peers whether this node was removed. An agent that was restarted since then only finds no leader.
async fn peers_report_removal(config: &Config) -> bool {
    let data_dir = &config.node.data_dir;
    let credentials = Store::new(data_dir).load().ok().and_then(|own| ReloadableCredentials::new(own).ok());
    let (Some(credentials), Ok(Some(seed))) = (credentials, Seed::read(data_dir)) else { return false };
    for address in seed.peers.iter().take(MAX_ASKED_PEERS) {
        let Ok(settings) = settings(address) else { continue };
        let connector = SecureConnector::new(credentials.clone(), address, Expected::AnyNode);
        let mut peer = ClusterClient::new(muster_tls::channel(&settings, connector));
        let response =
            tokio::time::timeout(PEER_TIMEOUT, peer.get_raft(v1::GetRaftRequest { stale: true })).await;
        if matches!(&response, Ok(Err(status)) if api_error::is_node_removed(status)) {
            return true;
        }
    }
    false
}

async fn wait_empty(
    cluster: &mut ClusterClient<Channel>,
    name: &str,
    until: tokio::time::Instant,
) -> Result<(), CommandError> {
    let mut missed_since = None;
    wait(cluster, name, until, |node| {
        if node.instances == 0 {
            return Ok(());
        }
        let drain = node.drain.as_ref().ok_or("the drain was canceled by another client")?;
        let is_needed = drain.blocked.iter().any(|blocked| cause::of_blocked(blocked).is_min_ready());
        if AgentState::from(&*node.agent) == AgentState::Down && !is_needed {
            let since = *missed_since.get_or_insert_with(clock::monotonic);
            if clock::monotonic() - since >= UNHEARD_AFTER {
                super::print_line(
                    "the leader cannot reach this agent: the instances on this host will be stopped and \
                     started on other nodes",
                );
                return Ok(());
            }
        } else {
            missed_since = None;
        }
        let blocked: Vec<_> = drain.blocked.iter().map(|b| format!("{}: {}", b.instance, b.reason)).collect();
        Err(format!("{} instances remain on the node ({})", drain.remaining, blocked.join("; ")))
    })
    .await
}

async fn wait_closed(
    cluster: &mut ClusterClient<Channel>,
    name: &str,
    until: tokio::time::Instant,
) -> Result<(), CommandError> {
    wait(cluster, name, until, |node| match node.session {
        None => Ok(()),
        Some(session) => Err(format!("its session {session} is still open")),
    })
    .await
}

async fn wait(
    cluster: &mut ClusterClient<Channel>,
    name: &str,
    until: tokio::time::Instant,
    mut is_done: impl FnMut(&v1::NodeStatus) -> Result<(), String>,
) -> Result<(), CommandError> {
    let mut last = String::from("no agent responded");
    loop {
        if let Ok(status) =
            cluster.get_status(v1::GetStatusRequest { stale: false, ..Default::default() }).await
        {
            let status = status.into_inner();
            match status.nodes.iter().find(|n| n.name == name).map(&mut is_done) {
                None | Some(Ok(())) => return Ok(()),
                Some(Err(why)) => last = why,
            }
        }
        if clock::monotonic() > until {
            return Err(CommandError::TimedOut(last));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use muster_core::id::{CertificateId, NodeId};
    use muster_core::refusal::Refusal;
    use muster_core::time::Timestamp;

    use super::*;
    use muster_auth::admission;
    use muster_auth::api_error::ApiError;
    use muster_auth::principal::Principal;

    #[test]
    fn the_timeout_is_a_duration_or_a_number_of_seconds() {
        assert_eq!(["90", "90s", "1m30s"].map(|text| parse_timeout(text).unwrap().as_secs()), [90; 3]);
        assert!(parse_timeout("soon").is_err());
    }

    #[test]
    fn rejection_after_own_removal_counts_as_having_left() {
        let mut state = muster_fixtures::newest();
        state.nodes.clear();
        let node = Principal::Node { id: NodeId(1), certificate: CertificateId(1), ends: Timestamp(1) };
        let removed = admission::admit(&state, &node, Timestamp(0)).unwrap_err();
        let unknown = ApiError::from(Refusal::NoSuchNode("n1".into()));
        let revoked =
            ApiError::NotAdmitted { caller: "n1".into(), why: "its certificate was revoked".into() };
        let errors = [removed, unknown, revoked, ApiError::Busy];
        assert_eq!(errors.map(|error| is_removed(&error.into())), [true, true, false, false]);
    }
}

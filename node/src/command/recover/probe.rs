//! Asks the hosts of the old cluster whether a recovery is needed, and whether they have a better source.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use muster_cluster::peers::settings;
use muster_cluster::raft::Position;
use muster_core::id::{CertificateId, NodeId, NodeName};
use muster_core::state::restore::MAX_BASE;
use muster_core::time::Timestamp;
use muster_proto::v1;
use muster_proto::v1::cluster_client::ClusterClient;
use muster_tls::{Authority, CertificateError, Expected, ReloadableCredentials, SecureConnector, Trust};

use super::RecoverError;
use super::source::Source;
use crate::command::init::node_credentials;
use crate::notices;

/// The time limit for one host.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of concurrent connections.
const MAX_CONCURRENT: usize = 128;

/// The response of one host.
#[derive(Debug, Default)]
pub(super) struct Response {
    address: String,
    /// Its Raft status, if it accepts the source's CA.
    pub(super) raft: Option<v1::RaftView>,
    /// Its incarnation, if it reports one. This is not authenticated, so it can only cause a refusal.
    incarnation: Option<u64>,
}

/// Returns the responses of the hosts on which an agent of this cluster is running.
pub(super) async fn probe(
    source: &Source,
    authorities: &[Authority],
    now: Timestamp,
) -> Result<BTreeMap<NodeName, Response>, CertificateError> {
    let hosts = source.known.hosts.iter();
    let names: BTreeMap<String, &NodeName> = hosts
        .flat_map(|(name, addresses)| addresses.iter().map(move |address| (address.clone(), name)))
        .collect();
    let addresses: Vec<String> = names.keys().cloned().collect();
    let credentials = credentials(source, authorities, now)?;
    let views =
        futures::stream::iter(addresses.clone()).map(|address| raft_view(credentials.as_ref(), address));
    let views = views.buffer_unordered(MAX_CONCURRENT).filter_map(std::future::ready).collect::<Vec<_>>();
    let identities = notices::exchange(addresses, Vec::new(), PROBE_TIMEOUT).collect::<Vec<_>>();
    let (views, identities) = tokio::join!(views, identities);

    let mut responses: BTreeMap<NodeName, Response> = BTreeMap::new();
    for (address, view) in views {
        responses.insert(names[&address].clone(), Response { address, raft: Some(view), incarnation: None });
    }
    for (address, reply) in identities {
        if reply.cluster_id[..] == source.cluster.id.0.to_be_bytes() {
            let response = responses.entry(names[&address].clone()).or_default();
            response.address = address;
            response.incarnation = Some(reply.incarnation);
        }
    }
    Ok(responses)
}

/// Issues a certificate with the source's CA, because a blank host has none. It exists only in memory, and names no real node.
fn credentials(
    source: &Source,
    authorities: &[Authority],
    now: Timestamp,
) -> Result<Option<ReloadableCredentials>, CertificateError> {
    let Some(oldest) = authorities.first() else { return Ok(None) };
    let cluster = source.cluster.id;
    let trust =
        Trust::new(cluster, authorities.iter().map(|authority| authority.certificate().clone()).collect());
    // During a rotation every host trusts the older CA. Afterwards the source has only the newer one.
    let credentials = node_credentials(oldest, cluster, (NodeId(MAX_BASE), CertificateId(MAX_BASE)), now)?;
    ReloadableCredentials::new(credentials.trusting(trust)?).map(Some)
}

async fn raft_view(
    credentials: Option<&ReloadableCredentials>,
    address: String,
) -> Option<(String, v1::RaftView)> {
    let connector = SecureConnector::new(credentials?.clone(), &address, Expected::AnyNode);
    let settings = settings(&address).ok()?.connect_timeout(PROBE_TIMEOUT);
    let mut client = ClusterClient::new(muster_tls::channel(&settings, connector));
    let view = tokio::time::timeout(PROBE_TIMEOUT, client.get_raft(v1::GetRaftRequest { stale: true })).await;
    Some((address, view.ok()?.ok()?.into_inner()))
}

/// Refuses while the old cluster works, a recovered one runs, or a host has a newer log than the source.
pub(super) fn check(source: &Source, responses: &BTreeMap<NodeName, Response>) -> Result<(), RecoverError> {
    for (host, response) in responses {
        let host = host.to_string();
        match &response.raft {
            _ if response.incarnation > Some(source.cluster.incarnation.0) => {
                return Err(RecoverError::SuccessorAlive { host, address: response.address.clone() });
            }
            Some(view) if !view.leader.is_empty() => {
                return Err(RecoverError::LeaderAlive { host, leader: view.leader.clone() });
            }
            None if response.incarnation == Some(source.cluster.incarnation.0) => {
                return Err(RecoverError::Uninspected(host));
            }
            // A host from before an earlier recovery is superseded again.
            Some(_) | None => {}
        }
    }
    let logs = responses.iter().filter_map(|(host, response)| Some((host, response.raft.as_ref()?)));
    // Terms of an earlier incarnation cannot be compared with those of the source.
    let logs = logs.filter(|(_, view)| view.last_log_index >= source.cluster.incarnation.0);
    let newer = logs.filter(|(_, view)| is_newer(view, source.last));
    match newer.max_by_key(|(_, view)| (view.last_log_term, view.last_log_index)) {
        Some((host, view)) => Err(RecoverError::NewerLog {
            host: host.to_string(),
            theirs: view.last_log_index,
            own: source.last.index,
        }),
        None => Ok(()),
    }
}

/// Compares logs as Raft does: by the term of the last entry, then by length.
fn is_newer(view: &v1::RaftView, source: Position) -> bool {
    if view.last_log_term == 0 || source.term == 0 {
        // A backup does not state that term.
        return view.last_log_index > source.index && view.term >= source.term;
    }
    (view.last_log_term, view.last_log_index) > (source.term, source.index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shorter_log_from_a_later_term_is_newer() {
        let newer = |last_log_term, last_log_index, term, index| {
            let view = v1::RaftView { term: 6, last_log_term, last_log_index, ..Default::default() };
            is_newer(&view, Position { term, index })
        };
        assert!(newer(6, 110, 5, 120));
        assert!(!newer(5, 120, 6, 110));
        assert!(newer(6, 111, 6, 110) && !newer(6, 110, 6, 110));
        assert!(newer(6, 111, 0, 110) && !newer(6, 110, 0, 110), "the source is a backup");
        assert!(newer(0, 111, 6, 110) && !newer(0, 110, 5, 120), "the agent is older");
    }
}

//! Exchanges the notices of a disaster recovery with agents that do not trust this host's certificate (LEASES.md R19).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use muster_cluster::peers::settings;
use muster_cluster::raft::RaftHandle;
use muster_core::id::NodeId;
use muster_core::state::State;
use muster_core::state::restore::OldHostStatus;
use muster_proto::v1;
use muster_proto::v1::joining_client::JoiningClient;
use muster_tls::{Pinned, SecureConnector};
use tokio::sync::watch;

/// The pause between two rounds of notices. Returning hosts can run services for about this long.
const NOTIFY_PAUSE: Duration = Duration::from_millis(500);
/// The time limit for one old host: three round trips over a slow link.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of concurrent connections.
const MAX_CONCURRENT: usize = 128;
/// The maximum size of a reply, which comes from an unauthenticated server.
const MAX_REPLY_BYTES: usize = 64 << 10;

/// Sends `notices` to each address, and yields the replies that arrive within `limit`.
pub(crate) fn exchange(
    addresses: Vec<String>,
    notices: Vec<u8>,
    limit: Duration,
) -> impl Stream<Item = (String, v1::ExchangeNoticesReply)> + Send + Unpin {
    let request = v1::ExchangeNoticesRequest { notices: notices.into() };
    let tls = Pinned::unverified().inspect_err(|error| tracing::error!(%error, "cannot set up TLS")).ok();
    let call = move |address: String| {
        let request = request.clone();
        let tls = tls.clone();
        async move {
            let settings = settings(&address).ok()?.connect_timeout(limit);
            let channel = muster_tls::channel(&settings, SecureConnector::pinned(&tls?, &address));
            let mut client = JoiningClient::new(channel).max_decoding_message_size(MAX_REPLY_BYTES);
            let reply = tokio::time::timeout(limit, client.exchange_notices(request)).await.ok()?.ok()?;
            Some((address, reply.into_inner()))
        }
    };
    futures::stream::iter(addresses)
        .map(call)
        .buffer_unordered(MAX_CONCURRENT)
        .filter_map(std::future::ready)
        .boxed()
}

/// While this node leads, keeps sending the notice to the hosts that have not followed.
pub(crate) async fn notify_old_hosts(me: NodeId, raft: RaftHandle, mut states: watch::Receiver<Arc<State>>) {
    let mut reported = BTreeSet::new();
    loop {
        let state = Arc::clone(&states.borrow_and_update());
        let addresses = old_addresses(&state);
        let restore = match &state.restore {
            Some(restore) if !addresses.is_empty() => restore,
            _ => {
                if states.changed().await.is_err() {
                    return;
                }
                continue;
            }
        };

        if raft.leader() == Some(me.0) {
            let own = state.cluster.as_ref().map(|cluster| cluster.id.0.to_be_bytes()).unwrap_or_default();
            let mut replies = exchange(addresses, restore.notice.to_vec(), NOTIFY_TIMEOUT);
            while let Some((address, reply)) = replies.next().await {
                if reply.cluster_id[..] == own
                    && reply.incarnation < restore.base.0
                    && reported.insert(address.clone())
                {
                    tracing::warn!(address, "an agent of the old cluster is running; told it to stop");
                }
            }
        }
        tokio::time::sleep(NOTIFY_PAUSE).await;
    }
}

/// The addresses of hosts that have not followed, except those that a live node uses now.
fn old_addresses(state: &State) -> Vec<String> {
    let Some(restore) = &state.restore else { return Vec::new() };
    let hosts = restore.hosts.values().filter(|host| host.status != OldHostStatus::Followed);
    let mut addresses: BTreeSet<&String> = hosts.flat_map(|host| &host.addresses).collect();
    for node in state.nodes.values().filter(|node| node.session.is_some()) {
        for address in &node.description.addresses {
            addresses.remove(address);
        }
    }
    addresses.into_iter().cloned().collect()
}

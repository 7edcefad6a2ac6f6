//! Connects a voter to the other voters when the leader falls silent, before an election needs the connections.
//!
//! Followers do not otherwise call each other. A pre-vote on a new connection takes three round trips (TCP, TLS and the
//! call), which on a slow link exceeds its timeout, so the election would succeed only in its second round. An election
//! starts no sooner than the leader's lease plus an election timeout after the last contact, so there is time to connect.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use muster_core::time::Timing;
use openraft::async_runtime::WatchReceiver;

use super::contact::Contact;
use super::handle::OpenRaft;
use super::network::Network;
use super::{LeadershipWatch, Role};
use muster_base::clock;

/// Opens the connections that an election will use.
pub(super) struct Preconnect {
    id: u64,
    network: Network,
    contact: Arc<Contact>,
    /// The silence after which it connects: the shortest election timeout, which leaves the whole leader lease for that.
    silence: Duration,
}

impl Preconnect {
    pub(super) fn new(id: u64, network: Network, contact: Arc<Contact>, timing: &Timing) -> Self {
        Self { id, network, contact, silence: Duration::from_millis(timing.raft_election_min_ms.into()) }
    }

    /// Connects once in each silence of the leader, while this node is a follower. Returns when Raft has stopped.
    pub(super) async fn run(self, raft: OpenRaft, mut leadership: LeadershipWatch) {
        let mut connected_after = None;
        loop {
            if leadership.now().role != Role::Follower {
                if leadership.changed().await.is_none() {
                    return;
                }
                continue;
            }
            match self.contact.last_heard().filter(|at| Some(*at) != connected_after) {
                Some(at) if clock::monotonic() >= at + self.silence => {
                    connected_after = Some(at);
                    self.connect(&raft, leadership.now().leader).await;
                }
                Some(at) => tokio::time::sleep_until(at + self.silence).await,
                None => tokio::time::sleep(self.silence).await,
            }
        }
    }

    async fn connect(&self, raft: &OpenRaft, leader: Option<u64>) {
        let stored = Arc::clone(&raft.server_metrics().borrow_watched().membership_config);
        let members = stored.membership();
        let others = members.voter_ids().filter(|id| *id != self.id && Some(*id) != leader);
        let clients = others.filter_map(|id| Some(self.network.client(id, members.get_node(&id)?)));
        join_all(clients.map(|client| async move { client.connect().await })).await;
    }
}

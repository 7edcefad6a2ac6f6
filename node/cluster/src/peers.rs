//! gRPC channels to the other agents.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use muster_core::id::NodeId;
use muster_core::state::State;
use muster_core::time::MIN_CONNECT_TIMEOUT;
use muster_proto::v1;
use muster_proto::v1::cluster_client::ClusterClient;
use muster_proto::v1::joining_client::JoiningClient;
use muster_proto::v1::node_link_client::NodeLinkClient;
use muster_tls::Expected;
use tonic::transport::{Channel, Endpoint};

use crate::address_book::AddressBook;
use muster_auth::dial::Dial;

/// The largest message that an agent accepts from another, in bytes.
pub const MAX_MESSAGE_BYTES: usize = 8 << 20;

/// The largest response of the operator API, in bytes. `musterctl` accepts no larger one, and versions without pagination request
/// everything at once.
pub const MAX_ANSWER_BYTES: usize = 64 << 20;

/// Why a peer can't be called.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The state has no such node, or it has no address.
    #[error("node #{0} has no known address")]
    NoAddress(NodeId),
    /// An address can't be used.
    #[error("'{0}' is not an address")]
    BadAddress(String),
}

/// Channels to other agents, created on first use and cached.
#[derive(Clone)]
pub struct Peers {
    address_book: AddressBook,
    dialer: Arc<dyn Dial>,
    channels: Arc<Mutex<HashMap<NodeId, Connected>>>,
}

struct Connected {
    addresses: Vec<String>,
    /// Which of the addresses is in use; failures move on to the next.
    turn: usize,
    /// The timeout that the channel was created with. A change of the timing replaces the channel.
    connect_timeout: Duration,
    channel: Channel,
}

impl Peers {
    #[must_use]
    pub fn new(address_book: impl Into<AddressBook>, dialer: Arc<dyn Dial>) -> Self {
        Self { address_book: address_book.into(), dialer, channels: Arc::default() }
    }

    /// A channel to HOST:PORT, for an agent that is not known by the state.
    ///
    /// # Errors
    /// [`PeerError::BadAddress`].
    pub fn dial(&self, address: &str) -> Result<Channel, PeerError> {
        Ok(self.dialer.dial(&self.settings(address)?, address, Expected::AnyNode))
    }

    /// See [`Dial::is_resolved`].
    pub(crate) fn is_resolved(&self, address: &str) -> bool {
        self.dialer.is_resolved(address)
    }

    /// A client of another agent's link.
    ///
    /// # Errors
    /// [`PeerError`] when its address isn't known.
    pub fn link(&self, node: NodeId) -> Result<NodeLinkClient<Channel>, PeerError> {
        let channel = self.channel(node)?;
        Ok(NodeLinkClient::new(channel)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES))
    }

    /// A client of another agent's operator API.
    ///
    /// # Errors
    /// [`PeerError`] when its address isn't known.
    pub fn cluster(&self, node: NodeId) -> Result<ClusterClient<Channel>, PeerError> {
        Ok(operators_api(self.channel(node)?))
    }

    /// Like [`Self::cluster`], but on a dedicated connection, for streams that a client may read slowly. On the shared
    /// connection, unread data would block all other traffic between the two agents.
    ///
    /// # Errors
    /// [`PeerError`] when its address isn't known.
    pub fn cluster_dedicated(&self, node: NodeId) -> Result<ClusterClient<Channel>, PeerError> {
        let addresses = self.address_book.of(node);
        let turn = lock(&self.channels).get(&node).filter(|c| c.addresses == addresses).map_or(0, |c| c.turn);
        let address = addresses.get(turn).ok_or(PeerError::NoAddress(node))?;
        Ok(operators_api(self.dial_node(node, address)?))
    }

    /// A client of another agent's join service, for forwarding a join request.
    ///
    /// # Errors
    /// [`PeerError`] when its address isn't known.
    pub fn joining(&self, node: NodeId) -> Result<JoiningClient<Channel>, PeerError> {
        Ok(JoiningClient::new(self.channel(node)?))
    }

    /// The limit of a short call to a voter under the cluster's timing.
    #[must_use]
    pub fn call_timeout(&self) -> Duration {
        self.address_book.timing().call_timeout()
    }

    /// Records that a call failed, so that the next one tries the node's next address.
    pub fn failed(&self, node: NodeId) {
        let mut channels = lock(&self.channels);
        if let Some(old) = channels.get(&node)
            && let Some(turn) = self.dialer.next_address(&old.addresses, old.turn)
        {
            let addresses = old.addresses.clone();
            let connect_timeout = old.connect_timeout;
            if let Ok(channel) = self.dial_node(node, &addresses[turn]) {
                channels.insert(node, Connected { addresses, turn, connect_timeout, channel });
            }
        }
    }

    fn channel(&self, node: NodeId) -> Result<Channel, PeerError> {
        let addresses = self.address_book.of(node);
        let first = addresses.first().ok_or(PeerError::NoAddress(node))?;
        let connect_timeout = self.address_book.timing().connect_timeout();
        let is_current = |c: &&Connected| c.addresses == addresses && c.connect_timeout == connect_timeout;
        let mut channels = lock(&self.channels);
        if let Some(known) = channels.get(&node).filter(is_current) {
            return Ok(known.channel.clone());
        }
        // Start the lookups now, so that the names can be tried after the first failure.
        for address in &addresses {
            self.is_resolved(address);
        }
        let channel = self.dial_node(node, first)?;
        channels.insert(node, Connected { addresses, turn: 0, connect_timeout, channel: channel.clone() });
        Ok(channel)
    }
}

impl Peers {
    fn settings(&self, address: &str) -> Result<Endpoint, PeerError> {
        Ok(settings(address)?.connect_timeout(self.address_book.timing().connect_timeout()))
    }

    fn dial_node(&self, node: NodeId, address: &str) -> Result<Channel, PeerError> {
        // A channel's tasks stay on the runtime where it was created, and all later calls share it.
        let general = muster_base::raft_thread::general();
        let _there = general.enter();
        Ok(self.dialer.dial(&self.settings(address)?, address, Expected::Node(node)))
    }
}

fn operators_api(channel: Channel) -> ClusterClient<Channel> {
    ClusterClient::new(channel)
        .max_decoding_message_size(MAX_ANSWER_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES)
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// The settings of a connection to HOST:PORT, with the connect timeout of a local network.
///
/// # Errors
/// [`PeerError::BadAddress`].
pub fn settings(address: &str) -> Result<Endpoint, PeerError> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|_| PeerError::BadAddress(address.to_owned()))?;
    Ok(endpoint
        .connect_timeout(MIN_CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(Duration::from_secs(5))
        .keep_alive_timeout(Duration::from_secs(2)))
}

/// The sender's identity, which is the first field of every message between agents.
#[must_use]
pub fn sender(state: &State, me: NodeId) -> v1::Sender {
    let (cluster, incarnation) = state.cluster.as_ref().map_or((0, 0), |c| (c.id.0, c.incarnation.0));
    v1::Sender { cluster_id: cluster.to_be_bytes().to_vec().into(), incarnation, node: me.0 }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use muster_core::command::NodeDescription;
    use muster_core::time::{Timestamp, Timing};
    use tokio::sync::watch;

    use super::*;

    #[derive(Default)]
    struct Counted(AtomicUsize, Mutex<Vec<Option<Duration>>>);

    impl Dial for Counted {
        fn dial(&self, settings: &Endpoint, _: &str, _: Expected) -> Channel {
            self.0.fetch_add(1, Ordering::Relaxed);
            lock(&self.1).push(settings.get_connect_timeout());
            settings.connect_lazy()
        }

        fn is_resolved(&self, address: &str) -> bool {
            address != "unresolved:1"
        }
    }

    #[tokio::test]
    async fn failed_address_falls_back_only_to_a_resolved_name() {
        for (names, turns) in [(&["unresolved:1"][..], [0, 0]), (&["unresolved:1", "resolved:1"][..], [2, 0])]
        {
            let addresses = ["10.0.0.1:1"].iter().chain(names).map(|text| (*text).to_owned()).collect();
            let description = NodeDescription { addresses, ..NodeDescription::default() };
            let (_state_sender, states) =
                watch::channel(Arc::new(muster_fixtures::founded(Timestamp(0), description)));
            let peers = Peers::new(states, Arc::new(Counted::default()));
            peers.link(NodeId(1)).unwrap();
            for turn in turns {
                peers.failed(NodeId(1));
                assert_eq!(lock(&peers.channels)[&NodeId(1)].turn, turn);
            }
        }
    }

    #[tokio::test]
    async fn the_connect_timeout_follows_the_timing() {
        let description =
            NodeDescription { addresses: vec!["10.0.0.1:1".to_owned()], ..NodeDescription::default() };
        let mut state = muster_fixtures::founded(Timestamp(0), description);
        let (state_sender, states) = watch::channel(Arc::new(state.clone()));
        let dialed = Arc::new(Counted::default());
        let peers = Peers::new(states, dialed.clone());
        for timing in [Timing::LAN, Timing::CLOUD, Timing::SITES] {
            state.cluster.as_mut().unwrap().timing = timing;
            state_sender.send_replace(Arc::new(state.clone()));
            peers.link(NodeId(1)).unwrap();
        }
        assert_eq!(*lock(&dialed.1), [300, 750].map(|ms| Some(Duration::from_millis(ms))));
    }

    #[tokio::test]
    async fn slow_streams_get_a_dedicated_connection() {
        let description =
            NodeDescription { addresses: vec!["10.0.0.1:1".to_owned()], ..NodeDescription::default() };
        let (_state_sender, states) =
            watch::channel(Arc::new(muster_fixtures::founded(Timestamp(0), description)));
        let dialed = Arc::new(Counted::default());
        let peers = Peers::new(states, dialed.clone());
        let (shared, apart) =
            (|| peers.cluster(NodeId(1)).map(drop), || peers.cluster_dedicated(NodeId(1)).map(drop));
        for (call, connections) in
            [(&shared as &dyn Fn() -> _, 1), (&shared, 1), (&apart, 2), (&apart, 3), (&shared, 3)]
        {
            assert_eq!((call(), dialed.0.load(Ordering::Relaxed)), (Ok(()), connections));
        }
        assert_eq!(peers.cluster_dedicated(NodeId(2)).map(drop), Err(PeerError::NoAddress(NodeId(2))));
    }
}

//! Connections to one peer: one per address, opened lazily and reused. When one fails, the next is tried.
//!
//! openraft keeps its client for a peer for a whole leadership term, even if the peer's addresses change. A client
//! therefore stores no address: the link looks up the peer's current addresses at the start of each call.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use muster_core::id::NodeId;
use muster_tls::Expected;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};

use crate::raft::types::Peer;
use muster_auth::dial::Dial;

/// An idle connection is probed at this interval, to detect a host that has disappeared without closing it.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// The timeout of such a probe.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The flow control window of a stream: the data that may be in flight to a peer that is busy with its disk.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// The window of a connection: a snapshot must not keep the log's stream waiting.
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

/// Why an address is not usable at all.
#[derive(Debug, thiserror::Error)]
#[error("'{address}' is not a usable address (HOST:PORT): {detail}")]
pub struct DialError {
    pub address: String,
    pub detail: String,
}

/// The settings that every connection between peers has.
///
/// # Errors
/// [`DialError`] if the address is invalid.
pub fn endpoint(address: &str, connect_timeout: Duration) -> Result<Endpoint, DialError> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|error| DialError { address: address.to_owned(), detail: error.to_string() })?;
    Ok(endpoint
        .connect_timeout(connect_timeout)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES))
}

/// Returns a peer's current addresses, each as HOST:PORT; empty for an unknown peer.
pub type Locate = Arc<dyn Fn(u64) -> Vec<String> + Send + Sync>;

/// The shared settings for creating links to peers.
struct Maker {
    dialer: Arc<dyn Dial>,
    locate: Locate,
    connect_timeout: Duration,
}

/// The connections to one peer.
pub(super) struct Link {
    id: u64,
    maker: Arc<Maker>,
    lines: Mutex<Lines>,
}

#[derive(Default)]
struct Lines {
    /// The addresses in Raft's membership. They apply until a better source knows the peer.
    listed: Vec<String>,
    /// The addresses that the channels were created for, including unusable ones.
    addresses: Vec<String>,
    channels: Vec<(String, Channel)>,
    current: usize,
    /// Incremented whenever the channel in use changes.
    number: usize,
    /// When the peer last answered a heartbeat.
    answered: Option<Instant>,
}

impl Link {
    fn lock(&self) -> MutexGuard<'_, Lines> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The channel to use now, and its number for [`Self::failed`]; none when the peer has no usable address.
    pub(super) fn channel(&self) -> Option<(usize, Channel)> {
        let known = (self.maker.locate)(self.id);
        let mut lines = self.lock();
        let addresses = if known.is_empty() { lines.listed.clone() } else { known };
        if lines.addresses != addresses {
            self.follow(&mut lines, addresses);
        }
        lines.channels.get(lines.current).map(|(_, channel)| (lines.number, channel.clone()))
    }

    /// Switches to the peer's new addresses. Channels to addresses that remain are kept.
    fn follow(&self, lines: &mut Lines, addresses: Vec<String>) {
        let mut old = std::mem::take(&mut lines.channels);
        let used = old.get(lines.current).map(|(address, _)| address.clone());
        for address in &addresses {
            if let Some(kept) = old.iter().position(|(known, _)| known == address) {
                lines.channels.push(old.swap_remove(kept));
                continue;
            }
            match endpoint(address, self.maker.connect_timeout) {
                Ok(settings) => {
                    let expected = Expected::Node(NodeId(self.id));
                    let channel = self.maker.dialer.dial(&settings, address, expected);
                    lines.channels.push((address.clone(), channel));
                }
                Err(error) => tracing::warn!(peer = self.id, %error, "skipping an address of a peer"),
            }
        }
        lines.addresses = addresses;
        match lines.channels.iter().position(|(address, _)| Some(address) == used.as_ref()) {
            Some(still) => lines.current = still,
            None => {
                lines.current = 0;
                lines.number += 1;
            }
        }
    }

    /// Whether the channel with that number is the one to use now.
    pub(super) fn is_current(&self, number: usize) -> bool {
        self.lock().number == number
    }

    /// Records that the peer has answered a heartbeat.
    pub(super) fn note_answer(&self) {
        self.lock().answered = Some(Instant::now());
    }

    /// Whether the peer has answered a heartbeat within this time, and the channel with that number is still in use.
    pub(super) fn is_alive(&self, number: usize, within: Duration) -> bool {
        let lines = self.lock();
        lines.number == number && lines.answered.is_some_and(|at| at.elapsed() <= within)
    }

    /// Records that the channel with that number has failed, so that the next address is tried.
    pub(super) fn failed(&self, number: usize) {
        let mut lines = self.lock();
        // Several calls that fail together must not skip an address.
        if lines.number != number {
            return;
        }
        let addresses: Vec<String> = lines.channels.iter().map(|(address, _)| address.clone()).collect();
        if let Some(next) = self.maker.dialer.next_address(&addresses, lines.current) {
            lines.current = next;
            lines.number += 1;
            tracing::debug!(peer = self.id, to = lines.current, "trying another address of a peer");
        }
    }
}

/// The connections to all peers, shared by everything that talks to them.
pub(super) struct Links {
    maker: Arc<Maker>,
    links: Mutex<HashMap<u64, Arc<Link>>>,
}

impl Links {
    pub(super) fn new(dialer: Arc<dyn Dial>, locate: Locate, connect_timeout: Duration) -> Self {
        Self { maker: Arc::new(Maker { dialer, locate, connect_timeout }), links: Mutex::default() }
    }

    /// The link to a peer.
    pub(super) fn link(&self, id: u64, peer: &Peer) -> Arc<Link> {
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        let link = links.entry(id).or_insert_with(|| {
            Arc::new(Link { id, maker: Arc::clone(&self.maker), lines: Mutex::default() })
        });
        link.lock().listed.clone_from(&peer.addresses);
        Arc::clone(link)
    }
}

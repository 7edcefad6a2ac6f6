//! The network between the simulated hosts: TCP, which retransmits and preserves order, and UDP, which does neither.
//!
//! Data sent in one simulation step arrives in a later one. Each direction between two hosts can be cut separately, and can lose,
//! duplicate and delay datagrams. A host without power does not respond; after it boots, it resets unknown connections.

mod fabric;
mod tcp;
mod udp;

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use muster_auth::principal::Principal;
use muster_sim::rng::Rng;

use self::fabric::Fabric;
pub use self::tcp::{Incoming, SimDial, SimStream, node};
pub use self::udp::SimUdp;

const MS: u64 = 1_000_000;

/// The quality of the links between hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkQuality {
    /// The percentage of datagrams that are lost, and of TCP segments that are delayed by one retransmission.
    pub loss_percent: u64,
    /// The percentage of datagrams that are duplicated.
    pub twice_percent: u64,
    /// The minimum latency.
    pub latency_ns: u64,
    /// The maximum additional latency.
    pub jitter_ns: u64,
}

impl LinkQuality {
    /// A quiet LAN.
    pub const FAIR: Self = Self { loss_percent: 0, twice_percent: 0, latency_ns: MS / 5, jitter_ns: MS / 2 };
}

/// The network; cheap to clone.
#[derive(Clone)]
pub struct Network(Arc<Mutex<Fabric>>);

impl std::fmt::Debug for Network {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Network")
    }
}

impl Network {
    /// A network without faults.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(Fabric::new(Rng::new(seed)))))
    }

    fn lock(&self) -> MutexGuard<'_, Fabric> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Advances the time to `now_ns`, and delivers everything that is due.
    pub fn advance(&self, now_ns: u64) {
        self.lock().advance(now_ns);
    }

    /// Blocks all traffic from one host to the other.
    pub fn cut(&self, from: IpAddr, to: IpAddr) {
        self.lock().cuts.insert((from, to));
    }

    /// Unblocks the traffic from one host to the other.
    pub fn unblock(&self, from: IpAddr, to: IpAddr) {
        self.lock().cuts.remove(&(from, to));
    }

    /// Sets the quality of all links.
    pub fn set_quality(&self, quality: LinkQuality) {
        self.lock().quality = quality;
    }

    /// A host loses power: its pending data is never sent, and its connections vanish without notifying the peers.
    pub fn power_off(&self, host: IpAddr) {
        self.lock().power_off(host);
    }

    /// Restores a host's power. It has no record of its previous connections.
    pub fn power_on(&self, host: IpAddr) {
        self.lock().without_power.remove(&host);
    }

    /// A digest of all deliveries in order. Identical runs have the same digest.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.lock().digest
    }

    /// How many datagrams and segments arrived.
    #[must_use]
    pub fn delivered(&self) -> u64 {
        self.lock().delivered
    }

    /// Listens for connections.
    ///
    /// # Errors
    /// If the address is in use.
    pub fn listen(&self, address: SocketAddr) -> std::io::Result<Incoming> {
        Incoming::open(self.clone(), address)
    }

    /// Opens a connection. Waits while the host is unreachable.
    ///
    /// # Errors
    /// If there is no listener at the address.
    pub async fn connect(&self, from: IpAddr, to: SocketAddr) -> std::io::Result<SimStream> {
        self.connect_as(from, to, Principal::Stranger).await
    }

    /// Opens a connection that is authenticated as `principal`.
    ///
    /// # Errors
    /// As [`Self::connect`].
    pub async fn connect_as(
        &self,
        from: IpAddr,
        to: SocketAddr,
        principal: Principal,
    ) -> std::io::Result<SimStream> {
        tcp::connect(self.clone(), from, to, principal).await
    }

    /// Binds a UDP socket.
    ///
    /// # Errors
    /// If the address is in use.
    pub fn datagrams(&self, address: SocketAddr) -> std::io::Result<SimUdp> {
        SimUdp::open(self.clone(), address)
    }
}

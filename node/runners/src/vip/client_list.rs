//! The list of a virtual IP's TCP connections. The holder's agent sends it to the hosts that may take the address over. They keep it
//! in their run directories, so that the next holder can end those connections.

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use muster_base::clock;
use muster_guard::atomic_file::{self, Durability, Readers};

use super::connections;

/// The environment variable that gives the holder the path of the list.
pub const VARIABLE: &str = "MUSTER_CLIENT_LIST";
/// The most connections in a list.
const MAX_CONNECTIONS: usize = 10_000;
/// The server's port, the client's port, and the client's address in the form of IPv6.
const ENTRY_BYTES: usize = 20;
/// An unchanged list is sent again after this time, for hosts that have restarted.
pub const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// An older list is ignored. The limit allows for a failover that waits for fencing.
const MAX_AGE: Duration = Duration::from_secs(600);

/// One TCP connection to the address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Connection {
    pub port: u16,
    pub client: SocketAddr,
}

/// The encoded list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientList(Vec<u8>);

impl ClientList {
    /// Lists this host's established connections to the address. That needs no privileges.
    ///
    /// # Errors
    /// If the kernel cannot be queried.
    pub fn of(address: IpAddr) -> io::Result<Self> {
        let mut all = connections::established(address)?;
        all.retain(|connection| connection.client.ip() != address);
        all.sort_unstable();
        Ok(Self::encode(&all))
    }

    /// Returns `None` unless the bytes are a list within the limit.
    #[must_use]
    pub fn from_bytes(bytes: Vec<u8>) -> Option<Self> {
        let is_valid =
            bytes.len().is_multiple_of(ENTRY_BYTES) && bytes.len() <= MAX_CONNECTIONS * ENTRY_BYTES;
        is_valid.then_some(Self(bytes))
    }

    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The number of connections.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.len() / ENTRY_BYTES
    }

    /// The file that holds the list of an address.
    #[must_use]
    pub fn path(run_dir: &Path, address: IpAddr) -> PathBuf {
        run_dir.join(format!("clients-{address}"))
    }

    /// Replaces the file.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn write(&self, path: &Path) -> io::Result<()> {
        let temporary = PathBuf::from(format!("{}.new", path.display()));
        atomic_file::replace(path, &temporary, &self.0, Readers::Owner, Durability::None)
            .map_err(|error| error.source)
    }

    /// Reads the file, if it is recent.
    pub(super) fn read(path: &Path) -> Option<Self> {
        let written = path.metadata().ok()?.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
        let age = Duration::from_millis(clock::wall_now().0).saturating_sub(written);
        if age > MAX_AGE {
            return None;
        }
        Self::from_bytes(fs::read(path).ok()?)
    }

    pub(super) fn connections(&self) -> impl Iterator<Item = Connection> {
        self.0.as_chunks::<ENTRY_BYTES>().0.iter().map(|entry| {
            let [port_high, port_low, client_high, client_low, address @ ..] = *entry;
            let client_port = u16::from_be_bytes([client_high, client_low]);
            let client = SocketAddr::new(Ipv6Addr::from(address).to_canonical(), client_port);
            Connection { port: u16::from_be_bytes([port_high, port_low]), client }
        })
    }

    fn encode(connections: &[Connection]) -> Self {
        let mut bytes = Vec::new();
        for Connection { port, client } in connections.iter().take(MAX_CONNECTIONS) {
            let address = match client.ip() {
                IpAddr::V4(v4) => v4.to_ipv6_mapped(),
                IpAddr::V6(v6) => v6,
            };
            bytes.extend(port.to_be_bytes());
            bytes.extend(client.port().to_be_bytes());
            bytes.extend(address.octets());
        }
        Self(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_keeps_both_families_up_to_its_limit() {
        let pair = ["192.0.2.7:40000", "[2001:db8::7]:1"]
            .map(|it| Connection { port: 443, client: it.parse().unwrap() });
        let all = pair.repeat(MAX_CONNECTIONS);
        let bytes = ClientList::encode(&all).0;
        let list = ClientList::from_bytes(bytes.clone()).unwrap();
        assert!(list.connections().eq(all[..MAX_CONNECTIONS].iter().copied()));

        assert_eq!(ClientList::from_bytes(bytes[1..].to_vec()), None);
        assert_eq!(ClientList::from_bytes(bytes.repeat(2)), None);
    }
}

//! This host's address and key for replication. Two hosts derive DRBD's shared secret from their keys, so that it is in neither
//! the log nor a backup.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use muster_base::blocking;
use muster_core::volume::Endpoint;
use muster_runners::volume::protocol::Resource;
use x25519_dalek::{PublicKey, StaticSecret};

use super::Host;

const KEY_FILE: &str = "volumes.key";
const SECRET_CONTEXT: &str = "muster 2026 shared secret of a DRBD resource";
/// DRBD accepts at most 63 characters.
const SECRET_CHARS: usize = 48;

/// This host's endpoint and its private key.
pub(super) struct Identity {
    pub endpoint: Endpoint,
    key: StaticSecret,
}

impl Identity {
    pub async fn load(host: &Host) -> Result<Self, String> {
        let file = host.agent.data_dir.join(KEY_FILE);
        let shown = file.display().to_string();
        let key =
            blocking::run(move || read_or_create(&file)).await.unwrap_or_else(|error| Err(error.into()));

        let address = address(host).await?;
        let key = key.map_err(|error| format!("{shown}: {error}"))?;
        Ok(Self::new(address, key))
    }

    fn new(address: IpAddr, key: [u8; 32]) -> Self {
        let key = StaticSecret::from(key);
        Self { endpoint: Endpoint { address, key: PublicKey::from(&key).to_bytes() }, key }
    }

    /// V9: the secret depends on the numbers of both copies, so a replaced copy cannot connect.
    pub fn secret(&self, resource: &Resource) -> Option<String> {
        let own = resource.name.number;
        let peer = resource.directive.peer?;

        let mut hasher = blake3::Hasher::new_derive_key(SECRET_CONTEXT);
        hasher.update(self.key.diffie_hellman(&PublicKey::from(peer.endpoint.key)).as_bytes());

        // Both hosts must hash the numbers in the same order.
        let mut copies = [(self.endpoint.key, own), (peer.endpoint.key, peer.number)];
        copies.sort_unstable();
        for (_, number) in copies {
            hasher.update(&number.0.to_be_bytes());
        }

        hasher.update(resource.name.service.as_str().as_bytes());
        Some(hasher.finalize().to_hex()[..SECRET_CHARS].to_owned())
    }
}

async fn address(host: &Host) -> Result<IpAddr, String> {
    if let Some(address) = host.settings.address {
        return Ok(address);
    }

    let state = host.state();
    let node = state.nodes.get(&host.settings.node);
    let mut found = node.and_then(|node| node.socket_addresses().first().copied());
    if found.is_none()
        && let Some(name) = node.and_then(|node| node.description.addresses.first())
    {
        found = tokio::net::lookup_host(name).await.ok().and_then(|mut addresses| addresses.next());
    }

    let why = "the node has no IP address for replication; set volumes.address in agent.toml";
    found.map(|address| address.ip()).ok_or_else(|| why.to_owned())
}

/// A damaged key is replaced. The peers then connect again with the new one.
fn read_or_create(file: &Path) -> io::Result<[u8; 32]> {
    match std::fs::read(file).map(<[u8; 32]>::try_from) {
        Ok(Ok(key)) => return Ok(key),
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(Err(_)) | Err(_) => {}
    }

    let mut key = [0; 32];
    getrandom::fill(&mut key).map_err(|error| io::Error::other(error.to_string()))?;

    let mut new = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(file)?;
    new.write_all(&key)?;
    new.sync_all()?;
    Ok(key)
}

#[cfg(test)]
mod tests {
    use muster_core::id::{Revision, ServiceName};
    use muster_core::volume::host::{Directive, Peer};
    use muster_runners::volume::protocol::CopyName;

    use super::*;

    fn secret(own: (&Identity, u64), peer: (&Identity, u64)) -> String {
        let service = ServiceName::new("git").unwrap();
        let (number, endpoint) = (Revision(peer.1), peer.0.endpoint);
        let peer = Some(Peer { number, endpoint, is_current: true, is_leaving: false, is_empty: false });
        let resource = Resource {
            pool: String::new(),
            name: CopyName { cluster: String::new(), service, number: Revision(own.1) },
            volumes: Vec::new(),
            port: 7500,
            mark: 0,
            kept: None,
            endpoint: own.0.endpoint,
            pending: Vec::new(),
            directive: Directive { peer, ..Directive::default() },
            is_local: false,
            is_measured: false,
        };
        own.0.secret(&resource).unwrap()
    }

    #[test]
    fn only_the_two_recorded_copies_share_a_secret() {
        let [a, b, c] = [1, 2, 3].map(|byte| Identity::new(IpAddr::from([10, 0, 0, byte]), [byte; 32]));
        let shared = secret((&a, 5), (&b, 9));
        assert_eq!(secret((&b, 9), (&a, 5)), shared);
        assert_ne!(secret((&b, 5), (&a, 5)), shared, "a replaced copy on the same host");
        assert_ne!(secret((&c, 9), (&a, 5)), shared, "another host");
    }

    #[test]
    fn the_key_is_kept_and_a_damaged_one_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join(KEY_FILE);
        let key = read_or_create(&file).unwrap();
        assert_eq!(read_or_create(&file).unwrap(), key);
        std::fs::write(&file, b"").unwrap();
        assert_ne!(read_or_create(&file).unwrap(), key);
    }
}

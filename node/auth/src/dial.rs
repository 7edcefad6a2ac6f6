//! Opens connections to other agents.

use muster_tls::{Expected, ReloadableCredentials, SecureConnector, channel};
use tonic::transport::{Channel, Endpoint};

/// Opens connections to agents. The returned channel connects when it is first used, and again whenever the connection was lost.
pub trait Dial: Send + Sync + 'static {
    /// A channel with these settings to HOST:PORT, where `expected` should be listening.
    fn dial(&self, settings: &Endpoint, address: &str, expected: Expected) -> Channel;

    /// Whether a connection to HOST:PORT is possible without a name server. If not, the name is resolved in the background.
    fn is_resolved(&self, _address: &str) -> bool {
        true
    }

    /// The index of the address to try after the one at `failed`. It skips unresolved names, so that an outage of the name server
    /// does not keep calls from a peer's IP addresses. `None` if there is no other address to try.
    fn next_address(&self, addresses: &[String], failed: usize) -> Option<usize> {
        let mut others = (1..addresses.len()).map(|step| (failed + step) % addresses.len());
        others.find(|at| self.is_resolved(&addresses[*at]))
    }
}

/// Connects with TLS, using the credentials that are current at the time of each connection.
#[derive(Clone, Debug)]
pub struct SecureDial(pub ReloadableCredentials);

impl Dial for SecureDial {
    fn dial(&self, settings: &Endpoint, address: &str, expected: Expected) -> Channel {
        channel(settings, SecureConnector::new(self.0.clone(), address, expected))
    }

    fn is_resolved(&self, address: &str) -> bool {
        muster_tls::is_resolved(address)
    }
}

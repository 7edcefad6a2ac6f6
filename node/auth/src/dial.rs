//! Opens connections to other agents.

use muster_tls::{Expected, ReloadableCredentials, SecureConnector, channel};
use tonic::transport::{Channel, Endpoint};

/// Opens connections to agents. The returned channel connects when it is first used, and again whenever the connection was lost.
pub trait Dial: Send + Sync + 'static {
    /// A channel with these settings to HOST:PORT, where `expected` should be listening.
    fn dial(&self, settings: &Endpoint, address: &str, expected: Expected) -> Channel;
}

/// Connects with TLS, using the credentials that are current at the time of each connection.
#[derive(Clone, Debug)]
pub struct SecureDial(pub ReloadableCredentials);

impl Dial for SecureDial {
    fn dial(&self, settings: &Endpoint, address: &str, expected: Expected) -> Channel {
        channel(settings, SecureConnector::new(self.0.clone(), address, expected))
    }
}

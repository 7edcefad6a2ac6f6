//! Gives a long-running server the agents and the certificate of a client.

use muster_tls::ReloadableCredentials;

use super::Client;
use crate::context::Endpoint;

impl Client {
    /// Returns the endpoints and the credentials that this client uses.
    #[must_use]
    pub fn agents(&self) -> (Vec<Endpoint>, Option<ReloadableCredentials>) {
        (self.endpoints.clone(), self.live.clone())
    }
}

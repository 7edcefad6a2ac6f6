//! Access to the certificate with which a client authenticates.

use std::sync::Arc;

use muster_tls::{Credentials, ReloadableCredentials};

use super::Client;

impl Client {
    /// Returns the credentials of the context, if it has any.
    pub(crate) fn own_credentials(&self) -> Option<Arc<Credentials>> {
        self.live.as_ref().map(ReloadableCredentials::credentials)
    }
}

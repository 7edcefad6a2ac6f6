//! The operator of a test: a user with a certificate, like any remote operator of a cluster.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use hyper_util::rt::TokioIo;
use muster_tls::{ConnectError, Credentials, Expected, ReloadableCredentials, SecureConnector};
use serde::Deserialize;
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint, Uri};

use super::HarnessError;

/// The operator's credentials, once the cluster has issued them.
#[derive(Clone, Debug, Default)]
pub struct Operator(Arc<OnceLock<ReloadableCredentials>>);

/// The required fields of a context file.
#[derive(Deserialize)]
struct Context {
    credentials: String,
    trusted: String,
}

impl Operator {
    /// Loads the credentials from a context file.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn become_user(&self, context: &Path) -> Result<(), HarnessError> {
        let text = std::fs::read_to_string(context).map_err(HarnessError::io("the operator's context"))?;
        let wrong = |e: &dyn std::fmt::Display| HarnessError::broken(format!("the operator's context: {e}"));
        let context: Context = toml::from_str(&text).map_err(|e| wrong(&e))?;
        let credentials =
            Credentials::from_pem(&context.credentials, &context.trusted).map_err(|e| wrong(&e))?;
        let live = ReloadableCredentials::new(credentials).map_err(|e| wrong(&e))?;
        self.0.set(live).map_err(|_| HarnessError::broken("the operator is somebody already"))
    }

    /// A channel to an agent, with these settings. Connections fail until credentials are loaded.
    #[must_use]
    pub fn channel(&self, settings: &Endpoint, address: &str) -> Channel {
        let (live, address) = (Arc::clone(&self.0), address.to_owned());
        settings.connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
            let connector =
                live.get().map(|live| SecureConnector::new(live.clone(), &address, Expected::AnyNode));
            async move {
                let no_certificate = || ConnectError::Tls("the operator has no certificate yet".to_owned());
                let stream = connector.ok_or_else(no_certificate)?.connect().await?;
                Ok::<TokioIo<muster_tls::ClientStream<TcpStream>>, ConnectError>(TokioIo::new(stream))
            }
        }))
    }
}

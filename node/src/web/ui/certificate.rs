//! Keeps the dashboard's TLS certificate up to date.

use std::path::PathBuf;

use muster_base::clock;
use muster_config::ui::UiSection;
use muster_core::time::Timestamp;
use muster_tls::{BrowserAcceptor, ReloadableCredentials};

use super::{Problems, RETRY_INTERVAL, read_file};

/// Loads the configured files, or else the node's certificate, whenever they change.
pub(super) struct Reloader {
    files: Option<(PathBuf, PathBuf)>,
    node: Option<ReloadableCredentials>,
    acceptor: BrowserAcceptor,
    problems: Problems,
    /// The hash of the PEM texts in use, and the certificate's expiry.
    loaded: Option<(blake3::Hash, Timestamp)>,
}

impl Reloader {
    pub(super) fn new(
        config: &UiSection,
        node: Option<ReloadableCredentials>,
        acceptor: BrowserAcceptor,
        problems: Problems,
    ) -> Self {
        let files = config.certificate_file.clone().zip(config.key_file.clone());
        Self { files, node, acceptor, problems, loaded: None }
    }

    pub(super) async fn run(mut self) {
        loop {
            tokio::time::sleep(RETRY_INTERVAL).await;
            self.refresh().await;
        }
    }

    pub(super) async fn refresh(&mut self) {
        let remedy = if self.files.is_some() {
            "check ui.certificate_file and ui.key_file"
        } else {
            "see 'musterctl cert show'"
        };
        let problem = match (self.load().await, self.loaded) {
            (Ok(expires), _) if expires > clock::wall_now() => None,
            (Ok(_), _) => Some(format!("has an expired certificate; {remedy}")),
            (Err(reason), Some(_)) => {
                Some(format!("still uses its previous certificate: {reason}; {remedy}"))
            }
            (Err(reason), None) => Some(format!("has no certificate: {reason}; {remedy}")),
        };
        self.problems.set("certificate", problem);
    }

    async fn load(&mut self) -> Result<Timestamp, String> {
        let (chain, key) = match (&self.files, &self.node) {
            (Some((chain, key)), _) => {
                (read_file("the certificate", chain).await?, read_file("the key", key).await?)
            }
            (None, Some(node)) => {
                let pem = node.credentials().to_pem();
                (pem.clone(), pem)
            }
            (None, None) => return Err("the node has none".to_owned()),
        };
        let hash = blake3::Hasher::new().update(chain.as_bytes()).update(key.as_bytes()).finalize();
        if let Some((_, expires)) = self.loaded.filter(|(loaded, _)| *loaded == hash) {
            return Ok(expires);
        }
        let expires =
            self.acceptor.load(chain.as_bytes(), key.as_bytes()).map_err(|error| error.to_string())?;
        self.loaded = Some((hash, expires));
        tracing::info!("the dashboard has loaded its certificate");
        Ok(expires)
    }
}

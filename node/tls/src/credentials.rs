//! TLS credentials: a private key, its certificate chain, and the trusted CAs.

use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, ServerConfig, version};

use crate::certificate::Certificate;
use crate::error::CertificateError;
use crate::identity::Identity;
use crate::request::KeyPair;
use crate::trust::{Trust, certificates_of, pem_of};
use crate::verifier::{Clients, Servers, provider};

/// The protocol of gRPC, and the one that servers prefer.
const HTTP2: &[u8] = b"h2";
/// The other protocol that clients of the HTTP API can use.
const HTTP1: &[u8] = b"http/1.1";

/// A key, a certificate, and the trusted CAs.
#[derive(Debug)]
pub struct Credentials {
    key: KeyPair,
    chain: Vec<Certificate>,
    trust: Trust,
    identity: Identity,
}

impl Credentials {
    /// Combines the parts. `chain` begins with the key's own certificate. The CAs follow, so that a peer with only a pin, or only
    /// an older CA, can verify it.
    ///
    /// # Errors
    /// When they do not match, or the certificate is not a node's or user's of the trusted cluster.
    pub fn new(key: KeyPair, chain: Vec<Certificate>, trust: Trust) -> Result<Self, CertificateError> {
        let own = chain.first().ok_or_else(|| CertificateError::unreadable("certificate", "none found"))?;
        let identity = own.identity()?;
        if !key.belongs_to(own) {
            return Err(CertificateError::KeyMismatch);
        }
        if identity.cluster != trust.cluster() {
            return Err(CertificateError::OtherCluster);
        }
        Ok(Self { key, chain, trust, identity })
    }

    /// Reads the key and the chain from one PEM text, and the CAs from another.
    ///
    /// # Errors
    /// As [`Self::new`], and when they can't be read.
    pub fn from_pem(own: &str, trusted: &str) -> Result<Self, CertificateError> {
        let key = KeyPair::from_pem(own)?;
        let chain = certificates_of(own)?;
        let first = chain.first().ok_or_else(|| CertificateError::unreadable("certificate", "none found"))?;
        let trust = Trust::from_pem(first.identity()?.cluster, trusted)?;
        Self::new(key, chain, trust)
    }

    /// Key and chain as one PEM text, so that one file always holds a pair.
    #[must_use]
    pub fn to_pem(&self) -> String {
        let chain = self.chain.iter().map(|certificate| pem_of("CERTIFICATE", certificate.der()));
        std::iter::once(self.key.to_pem()).chain(chain).collect()
    }

    /// Formats a `musterctl` context file with the agents' addresses and these credentials.
    #[must_use]
    pub fn to_context(&self, endpoints: &[String]) -> String {
        let own = self.to_pem();
        let trusted = self.trust.to_pem();
        format!(
            "endpoints = {endpoints:?}\ncredentials = \"\"\"\n{own}\"\"\"\ntrusted = \"\"\"\n{trusted}\"\"\"\n"
        )
    }

    /// Returns a copy with other trusted CAs.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn trusting(&self, trust: Trust) -> Result<Self, CertificateError> {
        Self::new(KeyPair::from_der(&self.key.to_der())?, self.chain.clone(), trust)
    }

    /// Returns a copy with other trusted CAs, and with other certificates after its own in the chain.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn with_trust_and_chain(
        &self,
        trust: Trust,
        above: Vec<Certificate>,
    ) -> Result<Self, CertificateError> {
        let chain = self.chain.iter().take(1).cloned().chain(above).collect();
        Self::new(KeyPair::from_der(&self.key.to_der())?, chain, trust)
    }

    /// The identity of their holder.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The key.
    #[must_use]
    pub fn key(&self) -> &KeyPair {
        &self.key
    }

    /// The certificate, followed by its CAs.
    #[must_use]
    pub fn chain(&self) -> &[Certificate] {
        &self.chain
    }

    /// The trusted CAs.
    #[must_use]
    pub fn trust(&self) -> &Trust {
        &self.trust
    }

    fn ders(&self) -> Vec<CertificateDer<'static>> {
        self.chain.iter().map(|certificate| certificate.der().clone()).collect()
    }

    pub(crate) fn client_config(&self) -> Result<ClientConfig, CertificateError> {
        let servers = Arc::new(Servers::Trusted(self.trust.clone()));
        let config = client(servers)?.with_client_auth_cert(self.ders(), self.key.to_rustls());
        config.map(speaking_http2).map_err(CertificateError::not_made)
    }

    pub(crate) fn server_config(&self) -> Result<ServerConfig, CertificateError> {
        let config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&version::TLS13])
            .map_err(CertificateError::not_made)?
            .with_client_cert_verifier(Arc::new(Clients(self.trust.clone())))
            .with_single_cert(self.ders(), self.key.to_rustls());
        let mut config = config.map_err(CertificateError::not_made)?;
        config.alpn_protocols = vec![HTTP2.to_vec(), HTTP1.to_vec()];
        Ok(config)
    }
}

type ClientBuilder = rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert>;

pub(crate) fn client(servers: Arc<Servers>) -> Result<ClientBuilder, CertificateError> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&version::TLS13])
        .map_err(CertificateError::not_made)?;
    Ok(builder.dangerous().with_custom_certificate_verifier(servers))
}

pub(crate) fn speaking_http2(mut config: ClientConfig) -> ClientConfig {
    config.alpn_protocols = vec![HTTP2.to_vec()];
    config
}

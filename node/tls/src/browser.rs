//! TLS for browsers: HTTP/1.1, no client certificates, and a server certificate from any CA.

use std::io;
use std::sync::{Arc, PoisonError, RwLock};

use muster_core::time::Timestamp;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, version};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;

use crate::TlsStream;
use crate::error::CertificateError;
use crate::read_ahead::read_ahead;
use crate::verifier::provider;

/// Accepts connections with a replaceable certificate. Clones share the certificate.
#[derive(Clone, Debug, Default)]
pub struct BrowserAcceptor(Arc<RwLock<Option<Arc<ServerConfig>>>>);

impl BrowserAcceptor {
    /// Uses this PEM chain and key for subsequent handshakes, and returns the certificate's expiry time.
    ///
    /// # Errors
    /// If they cannot be parsed or do not match. The previous certificate then stays in use.
    pub fn load(&self, chain: &[u8], key: &[u8]) -> Result<Timestamp, CertificateError> {
        let chain = CertificateDer::pem_slice_iter(chain).collect::<Result<Vec<_>, _>>();
        let chain = chain.map_err(|error| CertificateError::unreadable("certificate", error))?;
        let leaf = chain.first().ok_or_else(|| CertificateError::unreadable("certificate", "none found"))?;
        let expires_s = x509_parser::parse_x509_certificate(leaf)
            .map(|(_, parsed)| parsed.validity().not_after.timestamp())
            .map_err(|error| CertificateError::unreadable("certificate", error))?;
        // The parser's error may quote the input.
        let key = PrivateKeyDer::from_pem_slice(key)
            .map_err(|_| CertificateError::unreadable("private key", "no unencrypted PEM key found"))?;
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&version::TLS13])
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
            .map_err(|error| {
                if matches!(error, rustls::Error::InconsistentKeys(_)) {
                    CertificateError::KeyMismatch
                } else {
                    CertificateError::Unusable(error.to_string())
                }
            })?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(config));
        Ok(Timestamp(u64::try_from(expires_s).unwrap_or(0).saturating_mul(1000)))
    }

    /// Performs the handshake. The caller limits its duration.
    ///
    /// # Errors
    /// If it fails, or no certificate has been loaded.
    pub async fn accept<T: AsyncRead + AsyncWrite + Unpin>(&self, io: T) -> io::Result<TlsStream<T>> {
        let config = self.0.read().unwrap_or_else(PoisonError::into_inner).clone();
        let config = config.ok_or_else(|| io::Error::other("no certificate is loaded"))?;
        TlsAcceptor::from(config).accept(read_ahead(io)).await
    }
}

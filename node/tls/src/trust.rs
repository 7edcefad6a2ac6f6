//! The CA certificates that a cluster trusts. There are two during a CA rotation.

use muster_core::id::ClusterId;
use muster_core::time::Timestamp;
use rustls::pki_types::{CertificateDer, UnixTime};

use crate::certificate::Certificate;
use crate::error::CertificateError;
use crate::identity::{Identity, Subject};
use crate::request::{NOTICE_CONTEXT, Proof};

/// Which side of a connection presents a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// The side that connects.
    Client,
    /// The side that accepts the connection.
    Server,
}

impl Usage {
    fn key_usage(self) -> webpki::KeyUsage {
        match self {
            Self::Client => webpki::KeyUsage::client_auth(),
            Self::Server => webpki::KeyUsage::server_auth(),
        }
    }
}

/// The trusted CAs of one cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trust {
    cluster: ClusterId,
    authorities: Vec<Certificate>,
}

impl Trust {
    /// Trust in these CAs, oldest first.
    #[must_use]
    pub fn new(cluster: ClusterId, authorities: Vec<Certificate>) -> Self {
        Self { cluster, authorities }
    }

    /// The cluster whose certificates are accepted.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The CAs.
    #[must_use]
    pub fn authorities(&self) -> &[Certificate] {
        &self.authorities
    }

    /// Verifies a chain: it must be signed by a trusted CA, currently valid, fit for the purpose, and of this cluster.
    ///
    /// A node's certificate is accepted before its start date. Only the CA can set that date, so a date in the future
    /// means that a clock is or was wrong, and refusing it would cost the quorum (decision 38).
    ///
    /// # Errors
    /// [`CertificateError`] says which of these does not hold.
    pub fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: Timestamp,
        usage: Usage,
    ) -> Result<Identity, CertificateError> {
        let parsed = webpki::EndEntityCert::try_from(leaf)?;
        let anchors: Vec<_> = self
            .authorities
            .iter()
            .map(|authority| webpki::anchor_from_trusted_cert(authority.der()))
            .collect::<Result<_, _>>()?;
        let claimed = Certificate::from_der(leaf)?.identity();
        let now = match &claimed {
            Ok(Identity { subject: Subject::Node(_), begins, .. }) => now.max(*begins),
            Ok(_) | Err(_) => now,
        };
        let time = UnixTime::since_unix_epoch(std::time::Duration::from_millis(now.0));
        let algorithms = rustls::crypto::ring::default_provider().signature_verification_algorithms;
        parsed.verify_for_usage(algorithms.all, &anchors, others, time, usage.key_usage(), None, None)?;
        let identity = claimed?;
        if identity.cluster == self.cluster { Ok(identity) } else { Err(CertificateError::OtherCluster) }
    }

    /// Returns whether one of the CAs has signed this notice of a disaster recovery.
    #[must_use]
    pub fn has_signed_notice(&self, notice: &[u8], signature: &Proof) -> bool {
        self.authorities.iter().any(|authority| signature.check_in(NOTICE_CONTEXT, authority, notice).is_ok())
    }

    /// As PEM.
    #[must_use]
    pub fn to_pem(&self) -> String {
        self.authorities.iter().map(|a| pem_of("CERTIFICATE", a.der())).collect()
    }

    /// Reads PEM.
    ///
    /// # Errors
    /// [`CertificateError::Unreadable`], also without any certificate.
    pub fn from_pem(cluster: ClusterId, text: &str) -> Result<Self, CertificateError> {
        let authorities = certificates_of(text)?;
        if authorities.is_empty() {
            return Err(CertificateError::unreadable("CA certificate", "none found"));
        }
        Ok(Self { cluster, authorities })
    }
}

pub(crate) fn pem_of(label: &str, der: &[u8]) -> String {
    let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    pem::encode_config(&pem::Pem::new(label, der), config)
}

/// All certificates of a PEM text.
pub(crate) fn certificates_of(text: &str) -> Result<Vec<Certificate>, CertificateError> {
    let blocks = pem::parse_many(text).map_err(|e| CertificateError::unreadable("PEM file", e))?;
    let certificates = blocks.iter().filter(|block| block.tag() == "CERTIFICATE");
    certificates.map(|block| Certificate::from_der(block.contents())).collect()
}

/// A certificate as PEM.
#[must_use]
pub fn to_pem(certificate: &Certificate) -> String {
    pem_of("CERTIFICATE", certificate.der())
}

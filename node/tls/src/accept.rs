//! The server side of the TLS handshake: identifies the peer of a TCP connection. An unauthenticated client may only request to join.

use std::time::Duration;

use muster_core::time::Timestamp;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;

use crate::TlsStream;
use crate::error::CertificateError;
use crate::identity::Identity;
use crate::read_ahead::read_ahead;
use crate::reloadable::ReloadableCredentials;
use crate::trust::Usage;

/// The timeout of a handshake. It needs two round trips; a slower peer only occupies a connection slot.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// A connection that has completed its handshake.
#[derive(Debug)]
pub struct Accepted<T> {
    pub stream: TlsStream<T>,
    /// The peer's identity; `None` without a certificate.
    pub identity: Option<Identity>,
}

/// Why a connection was refused.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    /// The handshake took too long.
    #[error("the handshake took longer than {} s", HANDSHAKE_TIMEOUT.as_secs())]
    TooSlow,
    /// The peer disconnected, or the network failed.
    #[error("the connection was lost: {0}")]
    Lost(#[source] std::io::Error),
    /// The peer does not support TLS, or not this version.
    #[error("the peer did not complete a TLS 1.3 handshake: {0}")]
    Protocol(#[source] rustls::Error),
    /// The peer's certificate was rejected.
    #[error("the peer's certificate was rejected: {0}")]
    Certificate(#[source] CertificateError),
}

impl Refused {
    /// A short name, for counters.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::TooSlow => "too_slow",
            Self::Lost(_) => "lost",
            Self::Protocol(_) => "protocol",
            Self::Certificate(error) => error.reason(),
        }
    }

    /// Returns whether one side does not know the other side's CA.
    #[must_use]
    pub fn is_from_another_cluster(&self) -> bool {
        matches!(
            self,
            Self::Certificate(CertificateError::Untrusted | CertificateError::OtherCluster)
                | Self::Protocol(rustls::Error::AlertReceived(rustls::AlertDescription::UnknownCA))
        )
    }

    /// Returns whether a certificate of either side was outside its validity period.
    #[must_use]
    pub fn is_out_of_date(&self) -> bool {
        matches!(
            self,
            Self::Certificate(CertificateError::Expired | CertificateError::NotYetValid)
                | Self::Protocol(rustls::Error::AlertReceived(rustls::AlertDescription::CertificateExpired))
        )
    }
}

/// Accepts connections with the current credentials.
#[derive(Clone, Debug)]
pub struct Acceptor {
    live: ReloadableCredentials,
    limit: Duration,
}

impl Acceptor {
    #[must_use]
    pub fn new(live: ReloadableCredentials) -> Self {
        Self { live, limit: HANDSHAKE_TIMEOUT }
    }

    /// Sets another handshake timeout, for tests.
    #[must_use]
    pub fn within(self, limit: Duration) -> Self {
        Self { limit, ..self }
    }

    /// Performs the TLS handshake.
    ///
    /// # Errors
    /// [`Refused`]; the connection is closed then.
    pub async fn accept<T>(&self, io: T, now: Timestamp) -> Result<Accepted<T>, Refused>
    where
        T: AsyncRead + AsyncWrite + Unpin,
    {
        let (config, credentials) = self.live.server();
        let io = read_ahead(io);
        let handshake = TlsAcceptor::from(config).accept(io);
        let handshake = tokio::time::timeout(self.limit, handshake).await.map_err(|_| Refused::TooSlow)?;
        let stream = handshake.map_err(refused)?;
        let Some((leaf, others)) = stream.get_ref().1.peer_certificates().and_then(<[_]>::split_first) else {
            return Ok(Accepted { stream, identity: None });
        };
        // Verify again, because TLS does not check the original certificate when a session is resumed.
        let identity = credentials.trust().verify(leaf, others, now, Usage::Client);
        let identity = Some(identity.map_err(Refused::Certificate)?);
        Ok(Accepted { stream, identity })
    }
}

fn refused(error: std::io::Error) -> Refused {
    use rustls::CertificateError as Bad;
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match inner {
        Some(rustls::Error::InvalidCertificate(bad)) => Refused::Certificate(
            #[expect(clippy::wildcard_enum_match_arm, reason = "rustls's own words do for all other errors")]
            match bad {
                Bad::Expired | Bad::ExpiredContext { .. } => CertificateError::Expired,
                Bad::NotValidYet | Bad::NotValidYetContext { .. } => CertificateError::NotYetValid,
                Bad::UnknownIssuer => CertificateError::Untrusted,
                Bad::BadEncoding => CertificateError::unreadable("certificate", "bad encoding"),
                other => CertificateError::Unusable(other.to_string()),
            },
        ),
        Some(inner) => Refused::Protocol(inner.clone()),
        None => Refused::Lost(error),
    }
}

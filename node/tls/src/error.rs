//! Certificate and connection errors.

/// Why a certificate, key or request can't be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// It cannot be parsed.
    #[error("invalid {kind}: {detail}")]
    Unreadable {
        /// The expected kind of object.
        kind: &'static str,
        detail: String,
    },
    /// It has no Muster identity.
    #[error("the certificate does not identify a Muster node or user")]
    Nameless,
    /// It belongs to another cluster.
    #[error("the certificate belongs to another cluster")]
    OtherCluster,
    /// No trusted authority signed it.
    #[error("the certificate was not signed by this cluster's CA")]
    Untrusted,
    #[error("the certificate has expired")]
    Expired,
    /// It is not valid yet, most likely because a clock is wrong.
    #[error("the certificate is not valid yet; compare the clocks of both hosts")]
    NotYetValid,
    /// It was issued for another purpose.
    #[error("the certificate cannot be used for this purpose: {0}")]
    Unusable(String),
    #[error("the private key does not match the certificate")]
    KeyMismatch,
    /// A proof of possession is wrong.
    #[error("the signature does not prove possession of the private key")]
    NoProof,
    /// Creating it failed.
    #[error("cannot create the certificate or key: {0}")]
    NotMade(String),
}

impl CertificateError {
    /// A short name, for counters.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Unreadable { .. } => "unreadable",
            Self::Nameless => "nameless",
            Self::OtherCluster => "other_cluster",
            Self::Untrusted => "untrusted",
            Self::Expired => "expired",
            Self::NotYetValid => "not_yet_valid",
            Self::Unusable(_) | Self::KeyMismatch | Self::NoProof | Self::NotMade(_) => "unusable",
        }
    }

    pub(crate) fn unreadable(kind: &'static str, detail: impl std::fmt::Display) -> Self {
        Self::Unreadable { kind, detail: detail.to_string() }
    }

    pub(crate) fn not_made(error: impl std::fmt::Display) -> Self {
        Self::NotMade(error.to_string())
    }
}

impl From<webpki::Error> for CertificateError {
    #[expect(clippy::wildcard_enum_match_arm, reason = "webpki adds variants; what is not named is unusable")]
    fn from(error: webpki::Error) -> Self {
        match error {
            webpki::Error::CertExpired { .. } => Self::Expired,
            webpki::Error::CertNotValidYet { .. } => Self::NotYetValid,
            webpki::Error::UnknownIssuer
            | webpki::Error::InvalidSignatureForPublicKey
            | webpki::Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_)
            | webpki::Error::UnsupportedSignatureAlgorithmContext(_) => Self::Untrusted,
            webpki::Error::BadDer | webpki::Error::BadDerTime => Self::unreadable("certificate", error),
            other => Self::Unusable(other.to_string()),
        }
    }
}

/// Converts to the TLS error that is reported to the peer.
impl From<&CertificateError> for rustls::Error {
    fn from(error: &CertificateError) -> Self {
        use rustls::CertificateError as RustlsError;
        Self::InvalidCertificate(match error {
            CertificateError::Unreadable { .. } => RustlsError::BadEncoding,
            CertificateError::Expired => RustlsError::Expired,
            CertificateError::NotYetValid => RustlsError::NotValidYet,
            CertificateError::Untrusted | CertificateError::OtherCluster => RustlsError::UnknownIssuer,
            CertificateError::Nameless
            | CertificateError::Unusable(_)
            | CertificateError::KeyMismatch
            | CertificateError::NoProof
            | CertificateError::NotMade(_) => RustlsError::ApplicationVerificationFailure,
        })
    }
}

/// Why a connection failed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// A network error.
    #[error("{}", words(.0))]
    Network(#[source] std::io::Error),
    /// The server's certificate was not signed by a trusted CA.
    #[error("the certificate of the agent there was not signed by the CA that is trusted here")]
    UntrustedServer,
    /// The server sent a fatal TLS alert during the handshake.
    #[error("the agent there refused the connection: {0:?}")]
    Alert(rustls::AlertDescription),
    /// Any other TLS failure.
    #[error("{0}")]
    Tls(String),
    /// The peer at that address is not the expected one.
    #[error("the address belongs to {found}, not {expected}")]
    UnexpectedPeer { expected: String, found: String },
    /// The peer's certificate was rejected.
    #[error("the remote agent's certificate was rejected: {0}")]
    Certificate(#[from] CertificateError),
    /// It took too long.
    #[error("connection timed out")]
    TooSlow,
}

/// An operating system error without its number.
fn words(error: &std::io::Error) -> String {
    let text = error.to_string();
    match text.split_once(" (os error") {
        Some((text, _)) => text.to_lowercase(),
        None => text,
    }
}

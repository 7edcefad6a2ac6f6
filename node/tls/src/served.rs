//! The certificates of routes: a chain from any CA and its private key, in one PEM text.
//!
//! The chain is ordered but not verified, because only its clients know which CAs they trust.
//! **Architecture invariant:** no error quotes the input, because it contains a private key.

#[cfg(test)]
mod tests;

use std::fmt;
use std::time::Duration;

use muster_core::spec::route::Host;
use muster_core::time::Timestamp;
use pem::Pem;
use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs1KeyDer, PrivatePkcs8KeyDer, PrivateSec1KeyDer};
use time::OffsetDateTime;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use crate::certificate::Certificate;
use crate::error::CertificateError;
use crate::request::KeyPair;
use crate::trust::pem_of;

/// The maximum number of certificates in a bundle. Public chains have at most four.
pub const MAX_CHAIN_LENGTH: usize = 10;
const BEGIN: &[u8] = b"-----BEGIN ";
const CERTIFICATE: &str = "CERTIFICATE";

/// Why a PEM text cannot be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BundleError {
    /// A block is incomplete or is not base64.
    #[error("a PEM block is incomplete or damaged; copy the files again")]
    Damaged,
    /// There is no certificate.
    #[error("there is no certificate in PEM format; concatenate the certificate chain and the private key")]
    NoCertificate,
    /// A certificate cannot be parsed. They are counted from 1.
    #[error("certificate {0} is not a valid X.509 certificate; copy the file again")]
    InvalidCertificate(usize),
    /// There are more than [`MAX_CHAIN_LENGTH`] certificates.
    #[error(
        "there are more than {MAX_CHAIN_LENGTH} certificates; keep only the server's and its intermediates"
    )]
    TooManyCertificates,
    /// There is no private key.
    #[error("there is no private key in PEM format; concatenate the certificate chain and the private key")]
    NoKey,
    /// There are different private keys.
    #[error("there are several private keys; keep only the key of the certificate")]
    SeveralKeys,
    /// The private key needs a passphrase.
    #[error("the private key is encrypted; decrypt it with 'openssl pkey -in FILE'")]
    EncryptedKey,
    /// The private key is invalid, or its algorithm or size is not supported.
    #[error(
        "the private key is invalid or unsupported; use RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, \
         or Ed25519"
    )]
    UnsupportedKey,
    /// No certificate has the key's public part.
    #[error("the private key does not match the certificate; use the key with which it was requested")]
    KeyMismatch,
}

/// A certificate chain with the private key of its first certificate. `Debug` omits the key.
pub struct Bundle {
    leaf: Certificate,
    names: Vec<Host>,
    pem: String,
}

impl fmt::Debug for Bundle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bundle").field("names", &self.names).finish_non_exhaustive()
    }
}

impl Bundle {
    /// Parses certificates and one private key in any order. Other blocks, text between blocks, CRLF and a byte order mark
    /// are ignored. Of several certificates for the key, the one that expires last is used.
    ///
    /// # Errors
    /// [`BundleError`]. An expired certificate is not an error.
    pub fn parse(text: &[u8]) -> Result<Self, BundleError> {
        let blocks = pem::parse_many(text).map_err(|_| BundleError::Damaged)?;
        // The parser skips a block without an end.
        if text.windows(BEGIN.len()).filter(|window| *window == BEGIN).count() != blocks.len() {
            return Err(BundleError::Damaged);
        }
        let certificates = certificates(&blocks)?;
        let key = private_key(&blocks)?;
        let public_key = public_key(key)?;
        let (own, others): (Vec<_>, Vec<_>) =
            certificates.iter().partition(|it| it.parsed.public_key().raw == public_key);
        let leaf = own.into_iter().max_by_key(|it| (it.certificate.ends(), it.certificate.der().as_ref()));
        let leaf = leaf.ok_or(BundleError::KeyMismatch)?;
        let mut pem: String =
            chain(leaf, others).iter().map(|it| pem_of(CERTIFICATE, it.certificate.der())).collect();
        pem.push_str(&pem_of(key.tag(), key.contents()));
        Ok(Self { leaf: leaf.certificate.clone(), names: names(&leaf.parsed), pem })
    }

    /// The DNS names among the subject alternative names. Clients ignore the common name, and so does this.
    #[must_use]
    pub fn names(&self) -> &[Host] {
        &self.names
    }

    /// Whether the certificate is valid for `host`.
    #[must_use]
    pub fn covers(&self, host: &Host) -> bool {
        self.names.iter().any(|name| name.covers(host))
    }

    /// The start of the validity.
    #[must_use]
    pub fn not_before(&self) -> Timestamp {
        self.leaf.begins()
    }

    /// The end of the validity.
    #[must_use]
    pub fn not_after(&self) -> Timestamp {
        self.leaf.ends()
    }

    /// The server's certificate.
    #[must_use]
    pub fn leaf(&self) -> &Certificate {
        &self.leaf
    }

    /// The server's certificate, its issuers in order, and **the private key**, with LF line ends and no other text.
    #[must_use]
    pub fn pem(&self) -> &str {
        &self.pem
    }
}

/// A certificate of a bundle.
struct Entry<'a> {
    certificate: Certificate,
    parsed: X509Certificate<'a>,
}

/// The distinct certificates.
fn certificates(blocks: &[Pem]) -> Result<Vec<Entry<'_>>, BundleError> {
    let mut entries: Vec<Entry<'_>> = Vec::new();
    for (index, block) in blocks.iter().filter(|block| block.tag() == CERTIFICATE).enumerate() {
        let invalid = BundleError::InvalidCertificate(index + 1);
        let certificate = Certificate::from_der(block.contents()).map_err(|_| invalid)?;
        let (_, parsed) = X509Certificate::from_der(block.contents()).map_err(|_| invalid)?;
        if entries.iter().all(|known| known.certificate != certificate) {
            entries.push(Entry { certificate, parsed });
        }
        if entries.len() > MAX_CHAIN_LENGTH {
            return Err(BundleError::TooManyCertificates);
        }
    }
    if entries.is_empty() { Err(BundleError::NoCertificate) } else { Ok(entries) }
}

fn private_key(blocks: &[Pem]) -> Result<&Pem, BundleError> {
    let mut keys = blocks.iter().filter(|block| block.tag().ends_with("PRIVATE KEY"));
    let key = keys.next().ok_or(BundleError::NoKey)?;
    if keys.any(|other| other != key) {
        return Err(BundleError::SeveralKeys);
    }
    // OpenSSL's traditional formats mark encryption with this header.
    if key.tag().starts_with("ENCRYPTED") || key.headers().get("DEK-Info").is_some() {
        return Err(BundleError::EncryptedKey);
    }
    Ok(key)
}

/// The `SubjectPublicKeyInfo` of a private key.
fn public_key(key: &Pem) -> Result<Vec<u8>, BundleError> {
    let der: PrivateKeyDer<'_> = match key.tag() {
        "PRIVATE KEY" => PrivatePkcs8KeyDer::from(key.contents()).into(),
        "RSA PRIVATE KEY" => PrivatePkcs1KeyDer::from(key.contents()).into(),
        "EC PRIVATE KEY" => PrivateSec1KeyDer::from(key.contents()).into(),
        _ => return Err(BundleError::UnsupportedKey),
    };
    let key =
        rustls::crypto::ring::sign::any_supported_type(&der).map_err(|_| BundleError::UnsupportedKey)?;
    key.public_key().map(|info| info.to_vec()).ok_or(BundleError::UnsupportedKey)
}

/// Puts each issuer after its subject. The remaining certificates follow, because they may be those of an alternative path.
fn chain<'a, 'der>(leaf: &'a Entry<'der>, mut others: Vec<&'a Entry<'der>>) -> Vec<&'a Entry<'der>> {
    let mut chain = vec![leaf];
    let mut last = leaf;
    while let Some(index) =
        others.iter().position(|it| it.parsed.subject().as_raw() == last.parsed.issuer().as_raw())
    {
        last = others.remove(index);
        chain.push(last);
    }
    chain.extend(others);
    chain
}

fn names(certificate: &X509Certificate<'_>) -> Vec<Host> {
    let extension = certificate.subject_alternative_name().ok().flatten();
    let names = extension.iter().flat_map(|extension| &extension.value.general_names);
    names
        .filter_map(|name| if let GeneralName::DNSName(name) = name { Host::new(name).ok() } else { None })
        .collect()
}

fn parameters(hosts: &[Host]) -> Result<CertificateParams, CertificateError> {
    let names: Vec<String> = hosts.iter().map(Host::to_string).collect();
    let mut parameters = CertificateParams::new(names).map_err(CertificateError::not_made)?;
    parameters.distinguished_name = DistinguishedName::new();
    Ok(parameters)
}

/// Creates a certificate signing request for `host` (PKCS#10, DER).
///
/// # Errors
/// [`CertificateError::NotMade`].
pub fn signing_request(key: &KeyPair, host: &Host) -> Result<Vec<u8>, CertificateError> {
    let request = parameters(std::slice::from_ref(host))?.serialize_request(&key.0);
    request.map(|request| request.der().to_vec()).map_err(CertificateError::not_made)
}

/// Creates a key and a self-signed server certificate.
///
/// # Errors
/// [`CertificateError::NotMade`].
pub fn self_signed(
    hosts: &[Host],
    not_before: Timestamp,
    life: Duration,
) -> Result<Bundle, CertificateError> {
    let date = |time: Timestamp| {
        let seconds = i64::try_from(time.0 / 1000).map_err(CertificateError::not_made)?;
        OffsetDateTime::from_unix_timestamp(seconds).map_err(CertificateError::not_made)
    };
    let key = KeyPair::generate()?;
    let mut parameters = parameters(hosts)?;
    parameters.distinguished_name.push(DnType::CommonName, "Muster self-signed certificate");
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    parameters.not_before = date(not_before)?;
    parameters.not_after = date(not_before.plus(life))?;

    let certificate = parameters.self_signed(&key.0).map_err(CertificateError::not_made)?;
    let text = pem_of(CERTIFICATE, certificate.der()) + &key.to_pem();
    Bundle::parse(text.as_bytes()).map_err(CertificateError::not_made)
}

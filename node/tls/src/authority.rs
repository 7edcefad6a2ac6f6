//! The cluster's CA: the key and certificate that sign other certificates.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_core::id::ClusterId;
use muster_core::time::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyUsagePurpose, SanType, SerialNumber,
};
use rustls::pki_types::CertificateSigningRequestDer;
use time::OffsetDateTime;

use crate::certificate::Certificate;
use crate::error::CertificateError;
use crate::host_name::HostName;
use crate::identity::{Identity, Subject};
use crate::request::{KeyPair, NOTICE_CONTEXT, Proof};

/// The lifetime of a CA. It can be replaced at any time by one command.
pub const CA_LIFE: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// The minimum and maximum tolerance for clock skew. Certificates are backdated by their lifetime, within these limits. A clock
/// that is an hour off must not lock any node or user out. Backdating is harmless, because the serial number decides which
/// certificate is newer.
const CLOCK_TOLERANCE: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(300)..=Duration::from_secs(24 * 3600);

/// A CA with its key.
#[derive(Debug)]
pub struct Authority {
    key: KeyPair,
    certificate: Certificate,
}

impl Authority {
    /// Generates a self-signed CA.
    ///
    /// # Errors
    /// If the system's random number generator fails.
    pub fn generate(cluster: ClusterId, now: Timestamp) -> Result<Self, CertificateError> {
        let key = KeyPair::generate()?;
        let params = ca_params(cluster, &key, now)?;
        let certificate = params.self_signed(&key.0).map_err(CertificateError::not_made)?;
        let certificate = Certificate::from_der(certificate.der())?;
        Ok(Self { key, certificate })
    }

    /// Loads a CA from its key and certificate.
    ///
    /// # Errors
    /// If they cannot be parsed, or do not match.
    pub fn from_der(key: &[u8], certificate: &[u8]) -> Result<Self, CertificateError> {
        let key = KeyPair::from_der(key)?;
        let certificate = Certificate::from_der(certificate)?;
        if key.belongs_to(&certificate) {
            Ok(Self { key, certificate })
        } else {
            Err(CertificateError::KeyMismatch)
        }
    }

    /// Its certificate.
    #[must_use]
    pub fn certificate(&self) -> &Certificate {
        &self.certificate
    }

    /// Its key as PKCS#8 DER, for the voters.
    #[must_use]
    pub fn key_der(&self) -> Vec<u8> {
        self.key.to_der()
    }

    /// Cross-signs this CA's key with an older CA, so that a peer that trusts only the older one accepts this one's certificates.
    ///
    /// # Errors
    /// When the older one can't sign.
    pub fn introduced_by(
        &self,
        older: &Self,
        cluster: ClusterId,
        now: Timestamp,
    ) -> Result<Certificate, CertificateError> {
        let mut params = ca_params(cluster, &self.key, now)?;
        // Strict X.509 validation requires it of every certificate that is not self-signed.
        params.use_authority_key_identifier_extension = true;
        let signed = params.signed_by(&self.key.0, &older.issuer()?).map_err(CertificateError::not_made)?;
        Certificate::from_der(signed.der())
    }

    /// Signs a certificate for a request (PKCS#10, DER). Only the request's public key is used, after its signature has proved
    /// possession of the private key.
    ///
    /// # Errors
    /// When the request can't be read, or is for another kind of key.
    pub fn sign(&self, request: &[u8], identity: &Identity) -> Result<Certificate, CertificateError> {
        self.sign_with_names(request, identity, &BTreeSet::new())
    }

    /// Like [`Self::sign`], for a server that standard TLS clients reach under these names.
    ///
    /// # Errors
    /// As [`Self::sign`].
    pub fn sign_with_names(
        &self,
        request: &[u8],
        identity: &Identity,
        names: &BTreeSet<HostName>,
    ) -> Result<Certificate, CertificateError> {
        let der = CertificateSigningRequestDer::from(request.to_vec());
        let request = CertificateSigningRequestParams::from_der(&der)
            .map_err(|e| CertificateError::unreadable("certificate request", e))?;
        if request.public_key.algorithm() != &rcgen::PKCS_ECDSA_P256_SHA256 {
            return Err(CertificateError::Unusable("the key must be ECDSA P-256".to_owned()));
        }
        let mut params = leaf_params(identity)?;
        for name in names {
            params.subject_alt_names.push(name.to_san()?);
        }
        let signed =
            params.signed_by(&request.public_key, &self.issuer()?).map_err(CertificateError::not_made)?;
        Certificate::from_der(signed.der())
    }

    /// Signs the notice of a disaster recovery, for [`crate::Trust::has_signed_notice`].
    ///
    /// # Errors
    /// If the key cannot sign.
    pub fn sign_notice(&self, notice: &[u8]) -> Result<Proof, CertificateError> {
        self.key.sign_in(NOTICE_CONTEXT, notice)
    }

    fn issuer(&self) -> Result<Issuer<'static, &rcgen::KeyPair>, CertificateError> {
        Issuer::from_ca_cert_der(self.certificate.der(), &self.key.0).map_err(CertificateError::not_made)
    }
}

/// The name of a CA holds its key's pin: two CAs of one cluster never share a name.
fn ca_params(
    cluster: ClusterId,
    key: &KeyPair,
    now: Timestamp,
) -> Result<CertificateParams, CertificateError> {
    use rcgen::PublicKeyData;
    let mut params = CertificateParams::default();
    let pin = crate::pin::Pin::of(&key.0.subject_public_key_info()).to_string();
    params.distinguished_name = name(&format!("Muster CA {}", &pin[..16]), cluster);
    params.serial_number = Some(SerialNumber::from_slice(&cluster_serial(&pin)));
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    (params.not_before, params.not_after) = life(now, now.plus(CA_LIFE))?;
    Ok(params)
}

/// A positive number of 8 bytes from the pin.
fn cluster_serial(pin: &str) -> [u8; 8] {
    let value = u64::from_str_radix(&pin[..16], 16).unwrap_or(1);
    (value >> 1 | 1 << 62).to_be_bytes()
}

fn leaf_params(identity: &Identity) -> Result<CertificateParams, CertificateError> {
    let mut params = CertificateParams::default();
    let common_name = match &identity.subject {
        Subject::Node(id) => format!("node {id}"),
        Subject::User { name, .. } => format!("user {name}"),
    };
    params.distinguished_name = name(&common_name, identity.cluster);
    let uri = identity.subject.uri(identity.cluster);
    let uri = uri.try_into().map_err(CertificateError::not_made)?;
    params.subject_alt_names = vec![SanType::URI(uri)];
    params.serial_number = Some(SerialNumber::from_slice(&identity.certificate.0.to_be_bytes()));
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if matches!(identity.subject, Subject::Node(_)) {
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    params.use_authority_key_identifier_extension = true;
    (params.not_before, params.not_after) = life(identity.begins, identity.ends)?;
    Ok(params)
}

fn name(common: &str, cluster: ClusterId) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::OrganizationName, format!("Muster cluster {cluster}"));
    name.push(DnType::CommonName, common);
    name
}

/// The lifetime for which a certificate was issued, given its `total` validity, which also includes the tolerance for clock skew.
pub(crate) fn issued_life(total: Duration) -> Duration {
    let least = *CLOCK_TOLERANCE.start();
    let most = *CLOCK_TOLERANCE.end();
    if total <= least * 2 {
        total.saturating_sub(least)
    } else if total < most * 2 {
        total / 2
    } else {
        total - most
    }
}

fn life(begins: Timestamp, ends: Timestamp) -> Result<(OffsetDateTime, OffsetDateTime), CertificateError> {
    let life = Duration::from_millis(ends.0.saturating_sub(begins.0));
    let tolerance = life.clamp(*CLOCK_TOLERANCE.start(), *CLOCK_TOLERANCE.end());
    let tolerance = u64::try_from(tolerance.as_millis()).unwrap_or_default();
    let date = |ms: u64| {
        let seconds = i64::try_from(ms / 1000).map_err(CertificateError::not_made)?;
        OffsetDateTime::from_unix_timestamp(seconds).map_err(CertificateError::not_made)
    };
    Ok((date(begins.0.saturating_sub(tolerance))?, date(ends.0)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn issued_lifetime_is_derived_from_the_validity_period() {
        for seconds in [1, 60, 299, 300, 301, 600, 86_399, 86_400, 86_401, 90 * 86_400] {
            let issued = Duration::from_secs(seconds);
            let (begins, ends) =
                life(Timestamp(1_000_000_000_000), Timestamp(1_000_000_000_000).plus(issued)).unwrap();
            let total = Duration::try_from(ends - begins).unwrap();
            assert_eq!(issued_life(total), issued);
        }
    }
}

//! The certificates of a database with `tls = true`. Its CA is separate from the cluster's, and consists of a key alone.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use muster_core::time::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use time::OffsetDateTime;

use crate::CertificateError;

/// All instances derive the same name and validity, so a client needs the CA certificate of only one, and never a newer one.
fn ca_params() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "Muster PostgreSQL CA");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params.not_before = date_time_ymd(2020, 1, 1);
    params.not_after = date_time_ymd(9999, 12, 31);
    params
}

fn read_ca_key(text: &str) -> Result<KeyPair, CertificateError> {
    // SCRAM's channel binding fails with some other kinds of key.
    KeyPair::from_pkcs8_pem_and_sign_algo(text, &PKCS_ECDSA_P256_SHA256)
        .map_err(|error| CertificateError::unreadable("key", error))
}

/// Returns the certificate of the CA, as PEM.
///
/// # Errors
/// `ca_key` is not an ECDSA P-256 key in PKCS#8 PEM.
pub fn ca_certificate(ca_key: &str) -> Result<String, CertificateError> {
    let certificate = ca_params().self_signed(&read_ca_key(ca_key)?).map_err(CertificateError::not_made)?;
    Ok(certificate.pem())
}

/// Returns a new key for a server, followed by its certificate, as PEM.
///
/// # Errors
/// The CA's key or one of the names is invalid.
pub fn issue_server(
    ca_key: &str,
    names: &BTreeSet<String>,
    validity: Range<Timestamp>,
) -> Result<String, CertificateError> {
    let date = |time: Timestamp| OffsetDateTime::UNIX_EPOCH + Duration::from_secs(time.0 / 1000);
    let names = Vec::from_iter(names.iter().cloned());
    let mut params = CertificateParams::new(names).map_err(CertificateError::not_made)?;
    params.distinguished_name.push(DnType::CommonName, "Muster PostgreSQL server");
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    params.not_before = date(validity.start);
    params.not_after = date(validity.end);

    let issuer = Issuer::new(ca_params(), read_ca_key(ca_key)?);
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(CertificateError::not_made)?;
    let certificate = params.signed_by(&key, &issuer).map_err(CertificateError::not_made)?;
    Ok(key.serialize_pem() + &certificate.pem())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_p256_key_can_be_the_key_of_a_ca() {
        let key = |algorithm| KeyPair::generate_for(algorithm).unwrap().serialize_pem();

        assert!(ca_certificate(&key(&PKCS_ECDSA_P256_SHA256)).is_ok());
        assert!(ca_certificate(&key(&rcgen::PKCS_ED25519)).is_err());
        assert!(ca_certificate("a password").is_err());
    }
}

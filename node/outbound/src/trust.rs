//! Chooses the CAs that a client trusts.

use std::sync::{Arc, LazyLock};

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};

use crate::Error;

/// The system's CAs, or those that `SSL_CERT_FILE` and `SSL_CERT_DIR` name. A host without any can still use HTTP and private
/// CAs, so unreadable files are no error.
static SYSTEM: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Arc::new(roots)
});

pub(crate) fn config(extra_ca_pem: Option<&str>) -> Result<ClientConfig, Error> {
    let mut roots = Arc::clone(&SYSTEM);
    if let Some(pem) = extra_ca_pem {
        Arc::make_mut(&mut roots).roots.extend(parse(pem)?.roots);
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let builder =
        builder.with_safe_default_protocol_versions().map_err(|error| Error::Tls(error.to_string()))?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}

/// Checks that `pem` holds usable CA certificates, without reading any file.
///
/// # Errors
/// [`Error::Ca`].
pub fn check_ca(pem: &str) -> Result<(), Error> {
    parse(pem).map(drop)
}

fn parse(pem: &str) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        let certificate = certificate.map_err(|_| Error::Ca("is not valid PEM".to_owned()))?;
        roots
            .add(certificate)
            .map_err(|error| Error::Ca(format!("contains an invalid certificate ({error})")))?;
    }
    if roots.is_empty() {
        return Err(Error::Ca("contains no certificate in PEM format".to_owned()));
    }
    Ok(roots)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_without_a_valid_certificate_is_refused() {
        let block = |body: &str| format!("-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n");
        for pem in [String::new(), "text".to_owned(), block("AAAA"), block("!")] {
            assert!(matches!(check_ca(&pem), Err(Error::Ca(_))), "{pem}");
        }
    }
}

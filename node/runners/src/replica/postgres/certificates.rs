//! The certificates of `tls = true`. Each instance has the key of the service's CA, and signs its own certificate with it, so a
//! renewal needs neither the agent nor a quorum.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_core::promotion::Directive;
use muster_core::spec::driver::postgres::Tls;
use muster_core::spec::shorthand::variables::CONTAINER_HOST;
use muster_core::time::Timestamp;
use muster_guard::atomic_file::{self, Durability, Readers};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use time::OffsetDateTime;

use super::Postgres;
use crate::replica::backend::Error;
use crate::replica::log_line;

const DAY: Duration = Duration::from_secs(24 * 3600);
const LIFETIME: Duration = DAY.saturating_mul(90);
/// A renewal that fails is a problem for two months before the certificate expires.
const RENEWAL_AGE: Duration = DAY.saturating_mul(30);
/// Certificates are backdated by this much, for clients whose clocks are behind.
const CLOCK_TOLERANCE: Duration = DAY;
/// The names under which tasks reach a published port.
const LOCAL_NAMES: [&str; 4] = ["localhost", "127.0.0.1", "::1", CONTAINER_HOST];

/// The CA of a service, and the certificate that this run has issued.
pub(super) struct Authority {
    key: KeyPair,
    /// Holds the server's key and certificate, so that both are replaced in one step.
    server_file: PathBuf,
    ca_file: PathBuf,
    /// The time of the present certificate, and its names.
    issued: Option<(Timestamp, BTreeSet<String>)>,
}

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

impl Authority {
    /// Returns `None` unless `key` is an ECDSA P-256 key in PKCS#8 PEM. SCRAM's channel binding fails with some other kinds.
    pub fn new(key: &str, directory: &Path) -> Option<Self> {
        Some(Self {
            key: KeyPair::from_pkcs8_pem_and_sign_algo(key, &PKCS_ECDSA_P256_SHA256).ok()?,
            server_file: directory.join("server.pem"),
            ca_file: directory.join("ca.crt"),
            issued: None,
        })
    }

    /// The files that [`Self::provide`] writes.
    pub fn files(&self) -> Tls {
        let server = self.server_file.display().to_string();
        Tls { certificate: server.clone(), key: server, ca: Some(self.ca_file.display().to_string()) }
    }

    /// Issues a certificate for these names, unless the present one is recent and has them. Returns whether it has issued one.
    fn provide(&mut self, names: BTreeSet<String>, now: Timestamp) -> Result<bool, Error> {
        if let Some((issued, known)) = &self.issued {
            // The clock may also have been set back.
            let is_recent = now.since(*issued) < RENEWAL_AGE && issued.since(now) < CLOCK_TOLERANCE / 2;
            if is_recent && *known == names && self.server_file.exists() && self.ca_file.exists() {
                return Ok(false);
            }
        }

        let failed =
            |error: rcgen::Error| Error::Failed(format!("cannot issue the server's certificate: {error}"));
        let ca = ca_params().self_signed(&self.key).map_err(failed)?;
        let server = self.issue(&names, now).map_err(failed)?;
        write(&self.ca_file, &ca.pem())?;
        write(&self.server_file, &server)?;
        self.issued = Some((now, names));
        Ok(true)
    }

    /// Returns a new key and its certificate, as PEM.
    fn issue(&self, names: &BTreeSet<String>, now: Timestamp) -> Result<String, rcgen::Error> {
        let now = OffsetDateTime::UNIX_EPOCH + Duration::from_secs(now.0 / 1000);
        let mut params = CertificateParams::new(Vec::from_iter(names.iter().cloned()))?;
        params.distinguished_name.push(DnType::CommonName, "Muster PostgreSQL server");
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        params.not_before = now - CLOCK_TOLERANCE;
        params.not_after = now + LIFETIME;

        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = params.signed_by(&key, &Issuer::new(ca_params(), &self.key))?;
        Ok(key.serialize_pem() + &certificate.pem())
    }
}

/// Each run writes these files again, so they need not be durable.
fn write(path: &Path, text: &str) -> Result<(), Error> {
    let temporary = path.with_extension("new");
    atomic_file::replace(path, &temporary, text.as_bytes(), Readers::Owner, Durability::None)
        .map_err(|error| Error::io("write", path)(error.source))
}

impl Postgres {
    /// Issues or renews the certificate. A running server loads it with its next configuration.
    pub(super) fn provide_certificate(&mut self, directive: &Directive) -> Result<(), Error> {
        let Some(authority) = &mut self.authority else { return Ok(()) };
        let mut names: BTreeSet<String> = LOCAL_NAMES.map(str::to_owned).into();
        names.extend(directive.peers.values().chain(&directive.further_addresses).cloned());

        if authority.provide(names, muster_base::clock::wall_now())? {
            log_line("issued a certificate for the server");
            self.settings.invalidate();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_certificate_is_renewed_for_its_age_its_names_or_the_clock_and_for_nothing_else() {
        let directory = tempfile::tempdir().unwrap();
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem();
        let mut authority = Authority::new(&key, directory.path()).unwrap();
        let start = Timestamp(1_800_000_000_000);
        let mut renews = |day: u32, address: &str| {
            let before = fs::read(directory.path().join("server.pem")).ok();
            let has_issued = authority.provide([address.to_owned()].into(), start.plus(DAY * day)).unwrap();
            assert_eq!(has_issued, before != fs::read(directory.path().join("server.pem")).ok());
            has_issued
        };

        assert!(renews(0, "10.0.0.1"));
        assert!(!renews(29, "10.0.0.1"));
        assert!(renews(30, "10.0.0.1"));
        assert!(renews(30, "db1.example.com"));
        assert!(renews(29, "db1.example.com"));
        assert!(!renews(29, "db1.example.com"));
        assert!(Authority::new("a password", directory.path()).is_none());
    }
}

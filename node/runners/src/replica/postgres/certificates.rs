//! The certificates of `tls = true`. Each instance has the key of the service's CA, and signs its own certificate with it, so a
//! renewal needs neither the agent nor a quorum.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_core::promotion::Directive;
use muster_core::spec::driver::postgres::Tls;
use muster_core::spec::shorthand::variables::CONTAINER_HOST;
use muster_core::time::Timestamp;
use muster_guard::atomic_file::{self, Durability, Readers};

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

/// Creates certificates from the key of a service's CA. The binary supplies it, because the crate that signs certificates
/// depends on the gRPC stack, and this crate must not.
pub trait Signer: Sync {
    /// Returns the CA's certificate as PEM, or `None` if the key is not one that a CA can use.
    fn ca_certificate(&self, ca_key: &str) -> Option<String>;

    /// Returns a new key for a server, followed by its certificate, as PEM.
    ///
    /// # Errors
    /// The reason why the certificate cannot be created.
    fn issue_server(
        &self,
        ca_key: &str,
        names: &BTreeSet<String>,
        validity: Range<Timestamp>,
    ) -> Result<String, Box<dyn std::error::Error>>;
}

/// The CA of a service, and the certificate that this run has issued.
pub(super) struct Authority {
    signer: &'static dyn Signer,
    key: String,
    ca_certificate: String,
    /// Holds the server's key and certificate, so that both are replaced in one step.
    server_file: PathBuf,
    ca_file: PathBuf,
    /// The time of the present certificate, and its names.
    issued: Option<(Timestamp, BTreeSet<String>)>,
}

impl Authority {
    /// Returns `None` if a CA cannot use `key`.
    pub fn new(signer: &'static dyn Signer, key: String, directory: &Path) -> Option<Self> {
        Some(Self {
            signer,
            ca_certificate: signer.ca_certificate(&key)?,
            key,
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

        let validity = now.minus(CLOCK_TOLERANCE)..now.plus(LIFETIME);
        let server = self
            .signer
            .issue_server(&self.key, &names, validity)
            .map_err(|error| Error::Failed(format!("cannot issue the server's certificate: {error}")))?;
        write(&self.ca_file, &self.ca_certificate)?;
        write(&self.server_file, &server)?;
        self.issued = Some((now, names));
        Ok(true)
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

    /// Describes its arguments. The black-box tests of TLS use real certificates.
    struct Describer;

    impl Signer for Describer {
        fn ca_certificate(&self, ca_key: &str) -> Option<String> {
            Some(ca_key.to_owned())
        }

        fn issue_server(
            &self,
            _ca_key: &str,
            names: &BTreeSet<String>,
            validity: Range<Timestamp>,
        ) -> Result<String, Box<dyn std::error::Error>> {
            Ok(format!("{names:?} {validity:?}"))
        }
    }

    #[test]
    fn a_certificate_is_renewed_for_its_age_its_names_or_the_clock_and_for_nothing_else() {
        let directory = tempfile::tempdir().unwrap();
        let mut authority = Authority::new(&Describer, "key".to_owned(), directory.path()).unwrap();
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
    }
}

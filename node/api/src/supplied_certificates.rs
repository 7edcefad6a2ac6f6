//! The public facts of the certificates that users supply in secrets, and of those that may stand in for another.
//!
//! The replicated state has only the encrypted value, so Raft members decrypt and parse it, once for each revision.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use muster_cluster::secrets::{self, Keyring};
use muster_core::id::{Revision, SecretName};
use muster_core::spec::route::{CertificateSource, Host};
use muster_core::state::State;
use muster_core::time::Timestamp;
use muster_tls::served::{Bundle, BundleError};

/// The number of a certificate's names that an error lists.
const MAX_NAMED: usize = 5;

/// The names and the validity of a certificate.
#[derive(Clone, Debug)]
pub(crate) struct SuppliedCertificate {
    pub names: Vec<Host>,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

/// The content of a secret, or the reason why it cannot be served.
pub(crate) type Parsed = Result<SuppliedCertificate, BundleError>;

/// The secrets that routes use and that this node can decrypt.
pub(crate) type Supplied = BTreeMap<SecretName, (Revision, Arc<Parsed>)>;

impl SuppliedCertificate {
    pub fn parse(value: &[u8]) -> Parsed {
        let bundle = Bundle::parse(value)?;
        Ok(Self {
            names: bundle.names().to_vec(),
            not_before: bundle.not_before(),
            not_after: bundle.not_after(),
        })
    }

    /// Decrypts and parses a secret. Returns `None` if it does not exist, or if this node lacks its key.
    pub fn read(state: &State, keyring: &Keyring, name: &SecretName) -> Option<Parsed> {
        let value = secrets::open(state, keyring, name, state.secrets.get(name)?).ok()?;
        Some(Self::parse(&value))
    }

    /// Checks that the certificate is valid for a host. The error has the cause and the remedy.
    pub fn check_covers(&self, host: &Host) -> Result<(), String> {
        if self.names.iter().any(|name| name.covers(host)) {
            return Ok(());
        }
        let named: Vec<&str> = self.names.iter().take(MAX_NAMED).map(Host::as_str).collect();
        let names = match self.names.len() - named.len() {
            0 if named.is_empty() => "has no subject alternative name".to_owned(),
            0 => format!("is valid only for {}", named.join(", ")),
            more => format!("is valid only for {} and {more} more", named.join(", ")),
        };
        Err(format!("the certificate {names}; supply one that includes {host}"))
    }
}

/// The latest parsed revision of each secret that a route uses.
#[derive(Clone, Debug, Default)]
pub struct SuppliedCertificates(Arc<Mutex<Supplied>>);

impl SuppliedCertificates {
    /// Returns the certificates of a state, and forgets all others. It may parse many keys, so call it on a blocking thread.
    pub(crate) fn of(&self, state: &State, keyring: &Keyring) -> Supplied {
        // The state has the facts of a host's own ordered certificate.
        let of_host = |(host, source): (&Host, &CertificateSource)| {
            let mut names = state.certificates_of(host, source);
            if *source == CertificateSource::Acme {
                names.retain(|name| *name != SecretName::of_certificate(host));
            }
            names
        };
        let used: BTreeSet<SecretName> = state.routed_hosts().into_iter().flat_map(of_host).collect();
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let entry = |name: &SecretName| {
            let revision = state.secrets.get(name)?.revision;
            let parsed = match known.get(name).filter(|(parsed_at, _)| *parsed_at == revision) {
                Some((_, parsed)) => Arc::clone(parsed),
                None => Arc::new(SuppliedCertificate::read(state, keyring, name)?),
            };
            Some((name.clone(), (revision, parsed)))
        };
        let current: Supplied = used.iter().filter_map(entry).collect();
        known.clone_from(&current);
        current
    }
}

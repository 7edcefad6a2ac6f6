//! The certificates that can stand in for that of a host's declared source (INGRESS.md I15).

use std::collections::BTreeSet;
use std::time::Duration;

use super::Issued;
use super::settings::is_staging;
use crate::id::SecretName;
use crate::spec::route::{CertificateSource, Host};
use crate::state::State;
use crate::state::rules::Rules;
use crate::time::Timestamp;

/// The shortest life of a kept copy. It covers a removed route that is added again, and a new secret that proves unusable.
const KEEP_TIME: Duration = Duration::from_secs(30 * 24 * 3600);

impl State {
    /// The secrets whose certificates may be served for a host, best first. The first one that is valid for it is served.
    #[must_use]
    pub fn certificates_of(&self, host: &Host, source: &CertificateSource) -> Vec<SecretName> {
        let declared = self.certificate_of(host, source);
        if *source == CertificateSource::None || !self.has_rules(Rules::V0_4) {
            return Vec::from_iter(declared);
        }
        let mut names = Vec::from_iter(declared.clone().filter(|name| !name.is_managed()));
        for host in [host].into_iter().chain(host.covering_wildcard().as_ref()) {
            names.extend(self.trusted_certificate(host).map(|_| SecretName::of_certificate(host)));
            names.extend(self.ingress.kept.get(host).cloned());
        }
        // A revoked certificate, or one of the staging CA, is the last resort.
        let last = declared.filter(|name| !names.contains(name));
        names.extend(last);
        names.retain(|name| self.secrets.contains_key(name));
        names
    }

    /// The ordered certificate of a host, unless it is revoked or comes from the staging CA. It may have expired.
    pub(in crate::state) fn trusted_certificate(&self, host: &Host) -> Option<&Issued> {
        let issued = self.ingress.hosts.get(host)?.certificate.as_ref()?;
        let has_key = || self.secrets.contains_key(&SecretName::of_certificate(host));
        (!issued.is_revoked && !is_staging(&issued.directory) && has_key()).then_some(issued)
    }

    /// The hosts whose kept copy is old, and on which no route depends.
    #[must_use]
    pub fn obsolete_copies(&self, now: Timestamp) -> Vec<Host> {
        let is_old = |name: &SecretName| {
            self.secrets.get(name).is_none_or(|copy| now.since(copy.changed) >= KEEP_TIME)
        };
        let mut old: BTreeSet<&Host> =
            self.ingress.kept.iter().filter(|(_, name)| is_old(name)).map(|(host, _)| host).collect();
        for route in self.routes() {
            let has_own = match route.certificate {
                CertificateSource::Acme => {
                    self.trusted_certificate(route.host).is_some_and(|it| now < it.not_after)
                }
                CertificateSource::Secret(name) => self.secrets.contains_key(name),
                CertificateSource::None => true,
            };
            if !has_own {
                old.remove(route.host);
                if let Some(wildcard) = route.host.covering_wildcard() {
                    old.remove(&wildcard);
                }
            }
        }
        old.into_iter().cloned().collect()
    }
}

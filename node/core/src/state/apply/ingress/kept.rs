//! Copies a supplied certificate when a host loses it (INGRESS.md I15).

use std::collections::BTreeSet;
use std::sync::Arc;

use super::MAX_MANAGED_HOSTS;
use crate::id::{SecretName, ServiceName};
use crate::spec::ServiceSpec;
use crate::spec::route::{CertificateSource, Host, Route};
use crate::state::State;
use crate::state::rules::Rules;
use crate::state::secret::Secret;

fn supplied(route: Route<'_>) -> Option<(Host, SecretName)> {
    let CertificateSource::Secret(name) = route.certificate else { return None };
    Some((route.host.clone(), name.clone()))
}

impl State {
    /// Call it before the spec of a service is replaced by `new`, or removed.
    pub(in crate::state::apply) fn keep_certificates_of_service(
        &mut self,
        name: &ServiceName,
        new: Option<&ServiceSpec>,
    ) {
        let Some(service) = self.services.get(name) else { return };
        let staying: BTreeSet<_> =
            new.into_iter().flat_map(ServiceSpec::routes).filter_map(supplied).collect();
        let lost = service.spec.routes().filter_map(supplied).filter(|it| !staying.contains(it)).collect();
        self.keep_copies(lost);
    }

    /// Call it before a secret is removed.
    pub(in crate::state::apply) fn keep_certificate_in_secret(&mut self, name: &SecretName) {
        let lost = self.routes().filter_map(supplied).filter(|(_, used)| used == name).collect();
        self.keep_copies(lost);
    }

    fn keep_copies(&mut self, lost: Vec<(Host, SecretName)>) {
        if lost.is_empty() || !self.has_rules(Rules::V0_4) {
            return;
        }
        let mut unrouted = Vec::new();
        if self.ingress.kept.len() + lost.len() > MAX_MANAGED_HOSTS {
            let routed = self.routed_hosts();
            unrouted.extend(self.ingress.kept.keys().filter(|host| !routed.contains_key(host)).cloned());
        }
        for (host, name) in lost {
            let Some(original) = self.secrets.get(&name) else { continue };
            let kept = name.kept_copy(original.revision);
            let revision = self.secrets.get(&kept).map_or(self.revision, |known| known.revision);
            let copy = Secret { revision, changed: self.now, ..Secret::clone(original) };
            self.secrets.insert(kept.clone(), Arc::new(copy));
            self.ingress.kept.insert(host, kept);
        }
        self.forget_copies(&unrouted);
    }

    /// Removes the records of these hosts, and all copies that no record names.
    pub(super) fn forget_copies(&mut self, hosts: &[Host]) {
        for host in hosts {
            self.ingress.kept.remove(host);
        }
        let used: BTreeSet<&SecretName> = self.ingress.kept.values().collect();
        let copies = self.secrets.keys().filter(|name| name.encrypted_for() != name.as_str());
        let unused: Vec<SecretName> = copies.filter(|name| !used.contains(name)).cloned().collect();
        for name in &unused {
            self.secrets.remove(name);
        }
        if !unused.is_empty() {
            self.forget_unused_secret_keys();
        }
    }
}

//! The certificates that this node serves, and the users of `basic_auth`. Each version is fetched and parsed once, and is kept only in memory.

use std::collections::{BTreeMap, BTreeSet};

use muster_api::handles::Handles;
use muster_api::ingress_status::MAX_REJECTION_PROBLEMS;
use muster_cluster::secrets::certificates::{MAX_PER_REQUEST, fetch};
use muster_core::id::{Revision, SecretName};
use muster_core::problem::{Problem, kind};
use muster_core::spec::route::{Host, Route, Users};
use muster_core::state::State;
use muster_core::time::Timestamp;
use muster_runners::ingress::protocol::{Certificate, Configuration};
use muster_tls::served::Bundle;

struct Entry {
    revision: Revision,
    /// `None` if it cannot be parsed. `check` reports that from the state.
    bundle: Option<Bundle>,
    users: Result<Users, String>,
}

#[derive(Default)]
pub(super) struct Certificates {
    entries: BTreeMap<SecretName, Entry>,
    /// The hosts for which each certificate is served.
    served: BTreeMap<SecretName, BTreeSet<Host>>,
    /// The next expiry of a served certificate for which another may stand in.
    next_choice: Option<Timestamp>,
}

/// Returns a problem for each service with a certificate that HAProxy has rejected.
pub(super) fn rejections(state: &State, node: &str, rejected: &[String]) -> Vec<Problem> {
    if rejected.is_empty() {
        return Vec::new();
    }
    let rejected: BTreeSet<&str> = rejected.iter().map(String::as_str).collect();
    let problem = |route: Route<'_>| {
        let name = state
            .certificate_of(route.host, route.certificate)
            .filter(|it| rejected.contains(it.as_str()))?;
        let which =
            if name.is_managed() { format!("of {}", route.host) } else { format!("in secret {name}") };
        let message = format!(
            "HAProxy on {node} rejects the certificate {which}; logs/ingress.log in the data directory has the reason; \
             replace the certificate"
        );
        Some(Problem::new(kind::INGRESS, message).of(&route.service.name))
    };
    let services = state.services.values();
    services
        .filter_map(|service| service.spec.routes().find_map(problem))
        .take(MAX_REJECTION_PROBLEMS)
        .collect()
}

impl Certificates {
    /// Makes these certificates, which are in order, the only ones, in the versions of `state`.
    pub async fn update(
        &mut self,
        handles: &Handles,
        state: &State,
        names: &[SecretName],
    ) -> Result<(), String> {
        let revision_of = |name: &SecretName| state.secrets.get(name).map(|secret| secret.revision);
        let is_current =
            |name: &SecretName| self.entries.get(name).map(|entry| entry.revision) == revision_of(name);
        let missing: Vec<_> = names.iter().filter(|name| !is_current(name)).cloned().collect();
        for chunk in missing.chunks(MAX_PER_REQUEST) {
            let values = fetch(state, &handles.keyring, &handles.peers, handles.me, chunk).await?;
            let parsing = muster_base::blocking::run(move || {
                let parsed = values
                    .into_iter()
                    .map(|(name, value)| (name, Bundle::parse(&value).ok(), Users::parse(&value)));
                parsed.collect::<Vec<_>>()
            });
            for (name, bundle, users) in parsing.await.map_err(|error| error.to_string())? {
                self.entries
                    .extend(revision_of(&name).map(|revision| (name, Entry { revision, bundle, users })));
            }
        }
        self.entries.retain(|name, _| names.binary_search(name).is_ok());
        self.choose(state, handles.proposer.now(state));
        Ok(())
    }

    /// Serves each host with the best certificate that is valid for it, or else with the first (INGRESS.md I15).
    fn choose(&mut self, state: &State, now: Timestamp) {
        self.served = BTreeMap::new();
        self.next_choice = None;
        for (host, source) in state.routed_hosts() {
            let names = state.certificates_of(host, source);
            let valid = if names.len() > 1 {
                names.iter().find_map(|name| {
                    let bundle = self.entries.get(name)?.bundle.as_ref()?;
                    (now < bundle.not_after() && bundle.covers(host)).then_some((name, bundle.not_after()))
                })
            } else {
                None
            };

            self.next_choice = self.next_choice.into_iter().chain(valid.map(|(_, end)| end)).min();
            if let Some(name) = valid.map(|(name, _)| name).or(names.first()) {
                self.served.entry(name.clone()).or_default().insert(host.clone());
            }
        }
    }

    /// Whether [`Self::update`] must choose again, although the state has not changed.
    pub fn is_outdated(&self, now: Timestamp) -> bool {
        self.next_choice.is_some_and(|at| at <= now)
    }

    /// The secrets that are usable for `basic_auth`.
    pub fn users(&self) -> BTreeMap<SecretName, Users> {
        self.entries
            .iter()
            .filter_map(|(name, entry)| Some((name.clone(), entry.users.as_ref().ok()?.clone())))
            .collect()
    }

    /// Returns a problem for each service with a route whose secret for `basic_auth` is unusable.
    pub fn closed_routes(&self, state: &State, node: &str) -> Vec<Problem> {
        let fault = |name: &SecretName| {
            if !state.secrets.contains_key(name) {
                return Some(format!(
                    "secret {name} does not exist; create it with 'musterctl secret create'"
                ));
            }
            Some(format!("secret {name} is unusable: {}", self.entries.get(name)?.users.as_ref().err()?))
        };
        let problems = state.services.iter().filter_map(|(name, service)| {
            let cause = service.spec.basic_auth_secrets().find_map(fault)?;
            let message = format!(
                "the ingress on {node} refuses all requests of a route with basic_auth, because {cause}"
            );
            Some(Problem::new(kind::INGRESS, message).of(name))
        });
        problems.take(MAX_REJECTION_PROBLEMS).collect()
    }

    /// Lists the certificates in a configuration, without their contents, and sets its digest.
    pub fn describe(&self, configuration: &mut Configuration) {
        let mut hasher = blake3::Hasher::new();
        for (name, hosts) in &self.served {
            let Some(entry) = self.entries.get(name) else { continue };
            hasher.update(&entry.revision.0.to_be_bytes());
            let hosts = hosts.iter().map(ToString::to_string).collect();
            configuration.certificates.push(Certificate { name: name.to_string(), hosts, pem: None });
        }
        // Neither the serialization nor the hasher can fail.
        serde_json::to_writer(&mut hasher, configuration).ok();
        configuration.digest = hasher.finalize().to_hex().to_string();
    }

    /// Adds the contents to the certificates of [`Self::describe`].
    pub fn fill(&self, mut configuration: Configuration) -> Configuration {
        for certificate in &mut configuration.certificates {
            let entry = SecretName::stored(&certificate.name).ok().and_then(|name| self.entries.get(&name));
            certificate.pem = entry.and_then(|entry| entry.bundle.as_ref()).map(|bundle| bundle.pem().into());
        }
        configuration
    }
}

//! The HTTPS ingress: its settings, its nodes, and the certificates that the leader orders (INGRESS.md).
//!
//! Private keys are entries of [`State::secrets`] under names that users cannot write ([`SecretName::is_managed`]). They are
//! therefore encrypted, re-encrypted, backed up and withheld from workers like every other secret.

mod addresses;
mod fallbacks;
pub mod orders;
pub mod settings;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;

pub use self::settings::{IngressSettings, Network};
use super::State;
use super::labels::satisfies;
use super::node::Node;
use crate::command::{Role, SealedValue};
use crate::id::{NodeId, Revision, SecretKeyId, SecretName};
use crate::spec::route::{CertificateSource, Host, Route};
use crate::time::Timestamp;

/// The maximum number of pairs of a host and a path.
pub const MAX_ROUTES: usize = 5000;
/// The maximum number of ports with a route. Each is a listening socket of the load balancer on every ingress node.
pub const MAX_ROUTED_PORTS: usize = 1000;
/// The maximum length of a text in an [`IngressCommand`].
pub const MAX_TEXT_BYTES: usize = 1024;

/// The replicated part of the ingress.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ingress {
    /// The keys `acme.*` and `ingress.*` of `cluster set`.
    pub settings: Arc<IngressSettings>,
    /// The ACME account. Its credentials are the secret [`SecretName::of_acme_account`].
    pub account: Option<Arc<Account>>,
    /// The hosts for which an order was started. A certificate outlives its route until it expires, so that applying the
    /// route again does not count against the CA's rate limits.
    pub hosts: OrdMap<Host, Arc<ManagedHost>>,
    /// The [copy](SecretName::kept_copy) of the supplied certificate that each host had last (I15).
    pub kept: OrdMap<Host, SecretName>,
    /// The latest request of an administrator to the CA.
    pub request: Option<Arc<CaRequest>>,
}

/// An operation that an administrator asks of the CA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CaAction {
    /// Replaces the key of the account.
    RotateKey,
    /// Revokes the ordered certificate of a host.
    Revoke {
        /// The host.
        host: Host,
        /// Whether the CA is told that the private key is compromised.
        is_compromised: bool,
    },
}

/// A [`CaAction`] that the leader attempts once (I16).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CaRequest {
    /// The entry that requested it.
    pub revision: Revision,
    /// The operation.
    pub action: CaAction,
    /// For a revocation, the [`Issued::order`] of the certificate.
    pub order: Revision,
    /// `None` until it has ended. The error is the cause of its failure.
    pub result: Option<Result<(), String>>,
}

/// The public part of an ACME account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    /// The URL of the directory at which it is registered.
    pub directory: String,
    /// The base64url thumbprint of its key, with which ingress nodes answer challenges (I9).
    pub thumbprint: String,
    /// The contact address that the CA knows.
    pub email: Option<String>,
}

/// The certificate and the orders of one host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ManagedHost {
    /// The current certificate. Its chain and key are the secret [`SecretName::of_certificate`].
    pub certificate: Option<Issued>,
    /// The entry that started the latest order.
    pub order: Revision,
    /// The number of orders since the last certificate was stored.
    pub attempts: u32,
    /// No order starts before this time (I10).
    pub next_order: Timestamp,
    /// The latest failure since the last certificate was stored.
    pub failure: Option<OrderFailure>,
    /// An operator has requested a new certificate.
    pub is_renewal_requested: bool,
    /// The CA has already cut short the pause of the previous certificate, and cannot do so again (I10).
    pub is_pause_firm: bool,
}

/// The public facts of an ordered certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issued {
    /// The entry that started its order.
    pub order: Revision,
    /// The URL of the directory that issued it.
    pub directory: String,
    /// The start of its validity.
    pub not_before: Timestamp,
    /// The end of its validity.
    pub not_after: Timestamp,
    /// The renewal time that was chosen from the CA's renewal information.
    pub suggested_renewal: Option<Timestamp>,
    /// Whether an administrator has revoked it.
    pub is_revoked: bool,
}

/// A failed order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrderFailure {
    /// When it failed.
    pub time: Timestamp,
    /// The cause, including the CA's message.
    pub message: String,
}

/// A change of [`Ingress`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IngressCommand {
    /// Sets these keys, in order. An empty value restores a key's default.
    Configure(Vec<(String, String)>),
    /// Records the start of an order and its backoff, before the CA is contacted. The entry's revision identifies the order.
    /// It changes nothing unless an order is due, so the proposer must check [`Reply::changed`](super::apply::Reply::changed).
    StartOrder(Host),
    /// Records the failure of an order.
    FailOrder {
        /// The host.
        host: Host,
        /// The entry that started the order.
        order: Revision,
        /// The cause.
        message: String,
        /// The CA's `Retry-After`.
        retry_at: Option<Timestamp>,
    },
    /// Records the CA's renewal information for the certificate of an order.
    SuggestRenewal {
        /// The host.
        host: Host,
        /// See [`Issued::order`].
        order: Revision,
        /// When to renew.
        at: Timestamp,
    },
    /// An operator ends the backoff of a host and requests a new certificate.
    Renew(Host),
    /// Removes the records of [`State::obsolete_hosts`] and [`State::obsolete_copies`].
    RemoveObsolete,
    /// Removes the account with this thumbprint, because the CA no longer accepts it.
    RemoveAccount(String),
    /// An administrator asks the leader for an operation. The entry's revision identifies the request.
    Request(CaAction),
    /// Records the end of a request.
    FinishRequest {
        /// See [`CaRequest::revision`].
        request: Revision,
        /// The cause of its failure.
        error: Option<String>,
    },
}

impl IngressCommand {
    /// Whether agents of feature level 14 do not know this command, or one of its keys.
    pub(super) fn needs_level_15(&self) -> bool {
        if let Self::Configure(pairs) = self {
            return pairs.iter().any(|(key, _)| key.starts_with("acme.dns_") || key.starts_with("acme.eab_"));
        }
        matches!(self, Self::Request(_) | Self::FinishRequest { .. })
    }
}

impl Ingress {
    /// The request that the leader has yet to complete.
    #[must_use]
    pub fn pending_request(&self) -> Option<&Arc<CaRequest>> {
        self.request.as_ref().filter(|request| request.result.is_none())
    }
}

/// Stores a private key together with its public record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PutIngressSecret {
    /// The record.
    pub record: IngressRecord,
    /// The key with which the value is encrypted.
    pub key: SecretKeyId,
    /// The value, encrypted for [`IngressRecord::secret_name`].
    pub sealed: SealedValue,
}

/// The public record of a managed secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IngressRecord {
    /// An account. Another key replaces that of the configured directory only during a rotation.
    Account(Account),
    /// A certificate. It replaces only one of an earlier order (I8).
    Certificate(Host, Issued),
}

impl IngressRecord {
    /// The name under which the value is stored.
    #[must_use]
    pub fn secret_name(&self) -> SecretName {
        match self {
            Self::Account(_) => SecretName::of_acme_account(),
            Self::Certificate(host, _) => SecretName::of_certificate(host),
        }
    }
}

impl State {
    /// The routes of all services, including stopped ones, in the order of the services.
    pub fn routes(&self) -> impl Iterator<Item = Route<'_>> {
        self.services.values().flat_map(|service| service.spec.routes())
    }

    /// Each routed host and the source of its certificate.
    #[must_use]
    pub fn routed_hosts(&self) -> BTreeMap<&Host, &CertificateSource> {
        self.routes().map(|route| (route.host, route.certificate)).collect()
    }

    /// Whether a node is to serve routes. A worker's own labels cannot select it (I12).
    #[must_use]
    pub fn is_ingress_node(&self, node: &Node) -> bool {
        let required = &self.ingress.settings.require;
        node.role != Role::Witness
            && (required.is_empty() || {
                let labels = node.all_labels();
                required.iter().all(|requirement| satisfies(node, &labels, true, requirement))
            })
    }

    /// The name of the secret with the certificate of a host's declared source, if there is one.
    #[must_use]
    pub fn certificate_of(&self, host: &Host, source: &CertificateSource) -> Option<SecretName> {
        let name = match source {
            CertificateSource::Acme => SecretName::of_certificate(host),
            CertificateSource::Secret(name) => name.clone(),
            CertificateSource::None => return None,
        };
        self.secrets.contains_key(&name).then_some(name)
    }

    /// The certificates, with their keys, and the lists of users that a node may receive. This is the only place where that is decided (I12).
    #[must_use]
    pub fn certificates_for(&self, node: NodeId) -> BTreeSet<SecretName> {
        if !self.nodes.get(&node).is_some_and(|node| self.is_ingress_node(node)) {
            return BTreeSet::new();
        }
        let users = self.services.values().flat_map(|service| service.spec.basic_auth_secrets());
        let users = users.filter(|name| self.secrets.contains_key(*name)).cloned();
        self.routes()
            .flat_map(|route| self.certificates_of(route.host, route.certificate))
            .chain(users)
            .collect()
    }
}

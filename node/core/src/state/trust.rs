//! The trusted CAs and the users that hold certificates. Certificates are not parsed here; each is identified by the log index
//! of the entry that issued it.

use std::sync::Arc;

use crate::command::{AuthorityKey, UserRole};
use crate::id::{CertificateId, UserName};
use crate::state::State;
use crate::time::Timestamp;

/// A CA of the cluster. During a rotation there are two, and the newer one signs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Authority {
    /// The entry that added it. Certificates issued earlier were signed by another CA.
    pub id: CertificateId,
    /// When it was added.
    pub since: Timestamp,
    /// Its certificate (DER).
    pub certificate: Arc<[u8]>,
    /// The same key, cross-signed by the previous CA (DER), so that a peer that trusts only that CA accepts this one too.
    pub introduction: Option<Arc<[u8]>>,
    /// The signing key. Empty outside Raft.
    pub key: AuthorityKey,
}

/// A user who accesses the cluster remotely.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub name: UserName,
    pub role: UserRole,
    /// When the user was created.
    pub created: Timestamp,
    pub certificates: Certificates,
}

/// The certificates of one holder, by their increasing ids.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Certificates {
    /// Certificates with a lower id are rejected.
    pub oldest: CertificateId,
    /// The one that was issued last.
    pub newest: CertificateId,
    /// When the newest one expires.
    pub ends: Timestamp,
}

impl Certificates {
    /// A holder's first certificate, which expires at `ends`.
    #[must_use]
    pub fn first(id: CertificateId, ends: Timestamp) -> Self {
        Self { oldest: id, newest: id, ends }
    }

    /// Whether a certificate was revoked.
    #[must_use]
    pub fn is_revoked(&self, id: CertificateId) -> bool {
        id < self.oldest
    }
}

impl State {
    /// The CA that signs.
    #[must_use]
    pub fn signing_authority(&self) -> Option<&Arc<Authority>> {
        self.authorities.last()
    }

    /// The display names of the nodes, then the users, that have no certificate from the signing CA yet. Users with expired
    /// certificates are ignored, because those no longer grant access.
    #[must_use]
    pub fn holders_of_old_certificates(&self) -> Vec<String> {
        let Some(authority) = self.signing_authority() else { return Vec::new() };
        let is_old = |certificates: &Certificates| certificates.newest < authority.id;
        let nodes = self.nodes.values().filter(|node| is_old(&node.certificates));
        let users = self.users.values().filter(|u| is_old(&u.certificates) && u.certificates.ends > self.now);
        let nodes = nodes.map(|node| format!("node {}", node.name));
        nodes.chain(users.map(|user| format!("user {}", user.name))).collect()
    }
}

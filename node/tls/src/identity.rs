//! The identity that a certificate of this cluster asserts for its holder.
//!
//! ```text
//! muster://0123…cdef/node/7
//! muster://0123…cdef/user/alice/role/operator
//! ```

use std::fmt;
use std::time::Duration;

use muster_core::command::UserRole;
use muster_core::id::{CertificateId, ClusterId, NodeId, UserName};
use muster_core::time::Timestamp;

/// The holder of a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Subject {
    /// An agent, which acts only for its own node.
    Node(NodeId),
    /// A person or program.
    User {
        /// Its name.
        name: UserName,
        role: UserRole,
    },
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(id) => write!(f, "node #{id}"),
            Self::User { name, role } => write!(f, "user {name} ({})", role.as_str()),
        }
    }
}

impl Subject {
    /// The URI that the certificate contains.
    #[must_use]
    pub fn uri(&self, cluster: ClusterId) -> String {
        match self {
            Self::Node(id) => format!("muster://{cluster}/node/{id}"),
            Self::User { name, role } => format!("muster://{cluster}/user/{name}/role/{}", role.as_str()),
        }
    }

    /// Parses the output of [`Self::uri`]; nothing else is accepted.
    #[must_use]
    pub fn from_uri(uri: &str) -> Option<(ClusterId, Self)> {
        let mut parts = uri.strip_prefix("muster://")?.split('/');
        let digits = parts.next().filter(|d| d.len() == 32)?;
        let cluster = ClusterId(u128::from_str_radix(digits, 16).ok()?);
        let parts: Vec<&str> = parts.collect();
        let subject = match parts.as_slice() {
            ["node", id] => Self::Node(NodeId(id.parse().ok()?)),
            ["user", name, "role", role] => {
                Self::User { name: UserName::new(name).ok()?, role: UserRole::named(role)? }
            }
            _ => return None,
        };
        // Accept only the canonical spelling, so that comparisons elsewhere do not depend on leading zeros or case.
        (subject.uri(cluster) == uri).then_some((cluster, subject))
    }
}

/// The identity in a verified certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster that it belongs to.
    pub cluster: ClusterId,
    /// Its holder.
    pub subject: Subject,
    /// Its serial number: the log index of the entry that issued it.
    pub certificate: CertificateId,
    /// The start of its validity.
    pub begins: Timestamp,
    /// The end of its validity.
    pub ends: Timestamp,
}

impl Identity {
    /// The lifetime for which it was issued. Valid only for a parsed certificate; one that is not signed yet has no skew
    /// tolerance.
    #[must_use]
    pub fn issued_life(&self) -> Duration {
        crate::authority::issued_life(self.ends.since(self.begins))
    }

    /// When it should be renewed: at half of its lifetime.
    #[must_use]
    pub fn half_life(&self) -> Timestamp {
        Timestamp(self.begins.0 + self.ends.0.saturating_sub(self.begins.0) / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_has_one_spelling() {
        let cluster = ClusterId(0xabcd);
        let user = Subject::User { name: UserName::new("alice").unwrap(), role: UserRole::Operator };
        for subject in [Subject::Node(NodeId(7)), user] {
            assert_eq!(Subject::from_uri(&subject.uri(cluster)), Some((cluster, subject)));
        }
        let c = cluster.to_string();
        for wrong in [
            format!("muster://{c}/node/07"),
            format!("muster://{c}/node/+7"),
            format!("muster://{c}/node/7/"),
            format!("muster://{c}/node/7/role/admin"),
            format!("muster://{}/node/7", c.to_uppercase()),
            format!("muster://{c}/user/alice/role/root"),
            format!("muster://{c}/user/Alice/role/admin"),
            format!("muster://{c}/user/alice"),
            "muster://abcd/node/7".to_owned(),
            format!("https://{c}/node/7"),
        ] {
            assert_eq!(Subject::from_uri(&wrong), None, "{wrong}");
        }
    }
}

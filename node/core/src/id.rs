//! Identifiers, each with a type of its own so that they cannot be mixed up.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

macro_rules! number_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

number_id!(
    /// A node's identity: the Raft log index of the command that added it (1 for the first node).
    /// A host that comes back with an empty data directory gets a new one.
    NodeId
);
number_id!(
    /// A session: the log index of the `OpenSession` that opened it.
    SessionId
);
number_id!(
    /// A placement's generation: the log index at which the slot was assigned. It is the fencing token.
    Generation
);
number_id!(
    /// A position in the history of the cluster's state: the log index of the last applied entry.
    Revision
);
number_id!(
    /// Which membership is meant: the log index of its membership entry (0: none yet).
    MembershipId
);
number_id!(
    /// One start of a voter or of a guard; random, never 0 (0 means 'none yet').
    BootId
);
number_id!(
    /// The cluster's incarnation. `muster init` sets it to 1, and `muster recover` to the new log base.
    Incarnation
);
number_id!(
    /// The version of a session's lease terms (LEASES.md R15): the log index at which they last changed, or 0.
    Epoch
);
number_id!(
    /// How often a session was re-opened (LEASES.md R9); promises of a lower one are void.
    Reopens
);

/// Identifies a client's write, so that a retry of it is applied once. A client has one write outstanding at
/// a time and numbers them from 1; client 0 stands for commands that are idempotent by themselves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RequestId {
    /// Identifies the client; chosen randomly when the client starts.
    pub client: u64,
    /// The sequence number of the write, incremented by one.
    pub seq: u64,
}

impl RequestId {
    /// Set in `seq` if `client` is derived from an idempotency key. The other bits are then a hash of the request.
    pub const KEYED: u64 = 1 << 63;
}

/// The cluster's identity, generated randomly by `muster init`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterId(pub u128);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// An invalid name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "'{name}' is not a valid {kind}: use 1 to 63 of the characters a-z, 0-9, '-', '.' and '_', starting with a letter \
     or digit"
)]
pub struct NameError {
    /// The kind of name, such as `node name`.
    pub kind: &'static str,
    /// The refused name.
    pub name: String,
}

fn check_name(kind: &'static str, name: &str) -> Result<(), NameError> {
    let legal = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let starts = name.chars().next().is_some_and(legal);
    let rest = name.chars().all(|c| legal(c) || matches!(c, '-' | '.' | '_'));
    if starts && rest && name.len() <= 63 { Ok(()) } else { Err(NameError { kind, name: name.to_owned() }) }
}

/// The text of a name. Comparing names is the most frequent operation in planning, so the prefix is also stored as integers that
/// sort like the text.
#[derive(Clone, Eq)]
struct Name {
    beginning: (u64, u64),
    text: Arc<str>,
}

impl Name {
    const BEGINNING_BYTES: usize = 16;

    fn new(text: &str) -> Self {
        // No name contains a zero byte, so a shorter name sorts first.
        let number = |from: usize| {
            u64::from_be_bytes(std::array::from_fn(|at| text.as_bytes().get(from + at).copied().unwrap_or(0)))
        };
        Self { beginning: (number(0), number(8)), text: text.into() }
    }
}

impl Ord for Name {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        self.beginning.cmp(&other.beginning).then_with(|| {
            let is_same = self.text.len() < Self::BEGINNING_BYTES || Arc::ptr_eq(&self.text, &other.text);
            if is_same { Ordering::Equal } else { self.text.cmp(&other.text) }
        })
    }
}

impl PartialOrd for Name {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Name {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl std::hash::Hash for Name {
    fn hash<H: std::hash::Hasher>(&self, hasher: &mut H) {
        self.text.hash(hasher);
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.fmt(f)
    }
}

macro_rules! name_id {
    ($(#[$doc:meta])* $name:ident, $kind:literal) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $name(Name);

        impl $name {
            /// Checks the name.
            ///
            /// # Errors
            /// [`NameError`] when it is empty, too long or has an illegal character.
            pub fn new(name: &str) -> Result<Self, NameError> {
                check_name($kind, name).map(|()| Self(Name::new(name)))
            }

            /// The name as text.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0.text
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.as_str())
            }
        }

        impl TryFrom<String> for $name {
            type Error = NameError;
            fn try_from(name: String) -> Result<Self, NameError> {
                Self::new(&name)
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> String {
                name.as_str().to_owned()
            }
        }
    };
}

name_id!(
    /// The name of a node, unique among the nodes that have not left.
    NodeName,
    "node name"
);
name_id!(
    /// The name of a service, unique in the cluster.
    ServiceName,
    "service name"
);
name_id!(
    /// The name of a task, unique in its service.
    TaskName,
    "task name"
);

name_id!(
    /// The name of a volume, unique in its service.
    VolumeName,
    "volume name"
);
name_id!(
    /// The name of a person or program that operates the cluster.
    UserName,
    "user name"
);
name_id!(
    /// The name of a secret, unique in the cluster.
    SecretName,
    "secret name"
);

/// The fingerprint of a key that encrypts secrets. It reveals nothing about the key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SecretKeyId(pub [u8; 16]);

impl fmt::Display for SecretKeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

number_id!(
    /// A certificate: the log index of the entry that issued it, which is its serial number (1 for the first node's).
    CertificateId
);

/// One slot of a service, the unit of placement. For `everywhere` the index is the node's id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SlotId {
    pub service: ServiceName,
    /// The slot's number within the service, starting at 0.
    pub index: u64,
}

impl SlotId {
    /// The slot under which a guard runs its node's load balancer. No service has a slot with this index.
    #[must_use]
    pub fn balancer() -> Self {
        Self { service: ServiceName::new("muster-balancer").expect("a valid name"), index: u64::MAX }
    }

    /// Whether this is [`Self::balancer`].
    #[must_use]
    pub fn is_balancer(&self) -> bool {
        self.index == u64::MAX && self.service.as_str() == "muster-balancer"
    }
}

impl fmt::Display for SlotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.service, self.index)
    }
}

impl SecretName {
    /// The secret with the credentials of the ACME account.
    #[must_use]
    pub fn of_acme_account() -> Self {
        Self(Name::new("_acme-account"))
    }

    /// The secret with the keys of the backup repository.
    #[must_use]
    pub fn repository() -> Self {
        Self(Name::new("_repository"))
    }

    /// The same for another cluster's repository, from which a copy is restored.
    #[must_use]
    pub fn foreign_repository() -> Self {
        Self(Name::new("_foreign-repository"))
    }

    /// The secret with the ordered certificate of a host, and its private key.
    #[must_use]
    pub fn of_certificate(host: &crate::spec::route::Host) -> Self {
        Self(Name::new(&format!("_certificate.{host}")))
    }

    /// The copy of this secret's value of one revision, which outlives its use by a route (INGRESS.md I15).
    #[must_use]
    pub fn kept_copy(&self, revision: Revision) -> Self {
        Self(Name::new(&format!("_kept.{}.{self}", revision.0)))
    }

    /// The name for which the value is encrypted. It is that of the original for a [kept copy](Self::kept_copy), because the
    /// state machine cannot encrypt.
    #[must_use]
    pub fn encrypted_for(&self) -> &str {
        let copy = self.as_str().strip_prefix("_kept.").and_then(|rest| rest.split_once('.'));
        copy.map_or(self.as_str(), |(_, original)| original)
    }

    /// Whether Muster writes this secret itself. [`Self::new`] rejects such names, so users can neither change nor read them.
    #[must_use]
    pub fn is_managed(&self) -> bool {
        self.as_str().starts_with('_')
    }

    /// Checks a name in the log, in a snapshot or in a message between agents, where it may be that of a managed secret.
    ///
    /// # Errors
    /// [`NameError`] if it is neither kind of name.
    pub fn stored(name: &str) -> Result<Self, NameError> {
        let host =
            name.strip_prefix("_certificate.").and_then(|host| crate::spec::route::Host::new(host).ok());
        let copy = name.strip_prefix("_kept.").and_then(|rest| {
            let (revision, original) = rest.split_once('.')?;
            Some(Self::new(original).ok()?.kept_copy(Revision(revision.parse().ok()?)))
        });
        let fixed = [Self::of_acme_account(), Self::repository(), Self::foreign_repository()];
        let mut managed = host.map(|host| Self::of_certificate(&host)).into_iter().chain(copy).chain(fixed);
        managed.find(|managed| managed.as_str() == name).map_or_else(|| Self::new(name), Ok)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tables, snapshots and plans depend on this order, so it must be the same in every version.
    #[test]
    fn names_sort_like_strings() {
        let texts = (1..20).flat_map(|length| ["", "-", "z", "-z"].map(|end| "a".repeat(length) + end));
        let names: Vec<_> = texts.map(|text| ServiceName::new(&text).unwrap()).collect();
        for (one, other) in names.iter().flat_map(|one| names.iter().map(move |other| (one, other))) {
            let other = &ServiceName::new(other.as_str()).unwrap();
            assert_eq!(one.cmp(other), one.as_str().cmp(other.as_str()), "{one} {other}");
        }
    }
}

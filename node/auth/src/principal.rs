//! The identity of a caller, as established by its connection or its bearer token.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_core::audit::ActorRole;
use muster_core::command::UserRole;
use muster_core::id::{CertificateId, NodeId, UserName};
use muster_core::state::bearer::{BearerKind, BearerOwner, bearer_id};
use muster_core::state::scope::TokenScope;
use muster_core::time::Timestamp;
use muster_tls::{Identity, Subject};

use crate::listen::ConnectionHandle;

/// The metadata key that marks a call as forwarded by an agent, so that it is not forwarded again.
pub const FORWARDED_KEY: &str = "muster-forwarded";

/// The identity of a caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Principal {
    /// A local process with full access, running as root or as the agent's own user.
    Local {
        /// Its user.
        uid: u32,
    },
    /// Another agent.
    Node {
        id: NodeId,
        /// The certificate that it presented.
        certificate: CertificateId,
        /// The certificate's expiry time.
        ends: Timestamp,
    },
    /// A person or program.
    User {
        /// Its name.
        name: UserName,
        /// The role that the certificate grants.
        role: UserRole,
        /// The certificate that it presented.
        certificate: CertificateId,
        /// The certificate's expiry time.
        ends: Timestamp,
        /// The certificate's lifetime.
        life: Duration,
    },
    /// A person or program with a bearer token or a dashboard login.
    Bearer {
        /// The identity that the token stands for.
        owner: BearerOwner,
        /// An API token or a login.
        kind: BearerKind,
        /// The role that the token grants.
        role: UserRole,
        /// The further limits of the token.
        scope: Option<Arc<TokenScope>>,
        /// The hash of the token.
        hash: [u8; 32],
        /// The expiration time of the token.
        ends: Timestamp,
    },
    /// An unauthenticated client: one without a certificate, or a local process of another user.
    Stranger,
}

impl Principal {
    /// The principal for a verified certificate, or for a connection without one.
    #[must_use]
    pub fn of(identity: Option<Identity>) -> Self {
        let Some(identity) = identity else { return Self::Stranger };
        let certificate = identity.certificate;
        let ends = identity.ends;
        let life = identity.issued_life();
        match identity.subject {
            Subject::Node(id) => Self::Node { id, certificate, ends },
            Subject::User { name, role } => Self::User { name, role, certificate, ends, life },
        }
    }

    /// The caller's role, for the audit trail.
    #[must_use]
    pub fn role(&self) -> ActorRole {
        match self {
            Self::Local { .. } => ActorRole::Local,
            Self::Node { .. } => ActorRole::Node,
            Self::User { role, .. } | Self::Bearer { role, .. } => ActorRole::User(*role),
            Self::Stranger => ActorRole::Stranger,
        }
    }

    /// The limits of a scoped token.
    #[must_use]
    pub fn scope(&self) -> Option<&TokenScope> {
        if let Self::Bearer { scope, .. } = self { scope.as_deref() } else { None }
    }

    /// Appends the ID of a scoped token to a name of the caller.
    #[must_use]
    pub fn with_token_id(&self, name: String) -> String {
        if let Self::Bearer { scope: Some(_), hash, .. } = self {
            format!("{name} (token {})", bearer_id(hash))
        } else {
            name
        }
    }

    /// The calling node, if the caller is a node.
    #[must_use]
    pub fn node(&self) -> Option<NodeId> {
        match self {
            Self::Node { id, .. } => Some(*id),
            Self::Local { .. } | Self::User { .. } | Self::Bearer { .. } | Self::Stranger => None,
        }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local { uid } => write!(f, "operator uid {uid}"),
            Self::Node { id, .. } => write!(f, "node #{id}"),
            Self::User { name, .. } | Self::Bearer { owner: BearerOwner::User(name), .. } => {
                write!(f, "user {name}")
            }
            // The name comes from an identity provider, and is forwarded in gRPC metadata, which is ASCII.
            Self::Bearer { owner: BearerOwner::External(name), .. } => {
                write!(f, "external user {}", name.escape_default())
            }
            Self::Stranger => f.write_str("an unauthenticated client"),
        }
    }
}

/// The properties of a connection, attached to every call on it.
#[derive(Clone, Debug)]
pub struct Caller {
    pub principal: Principal,
    /// The remote address; `None` on the local socket.
    pub remote: Option<IpAddr>,
    /// The user of the process, on the local socket.
    pub uid: Option<u32>,
    /// The listener that accepted the connection.
    pub listener_kind: ListenerKind,
    /// The connection, for requests that authenticate with a bearer token.
    pub connection: ConnectionHandle,
}

impl Caller {
    /// Returns a caller without a remote address, on a listener that serves everybody.
    #[must_use]
    pub fn new(principal: Principal) -> Self {
        let connection = ConnectionHandle::default();
        Self { principal, remote: None, uid: None, listener_kind: ListenerKind::Any, connection }
    }

    /// Describes the origin of the connection.
    #[must_use]
    pub fn from(&self) -> String {
        match (self.remote, self.uid) {
            (Some(ip), _) => ip.to_string(),
            (None, Some(uid)) => format!("local socket uid {uid}"),
            (None, None) => "local socket".to_owned(),
        }
    }
}

/// The kind of caller that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ListenerKind {
    /// Everybody.
    Any,
    /// Other agents, and hosts that join.
    Agents,
    /// Users.
    Users,
}

//! Bearer tokens: API tokens of programs, and logins of the dashboard. The state holds only their hashes.

use std::sync::Arc;
use std::time::Duration;

use super::State;
use super::scope::TokenScope;
use crate::command::UserRole;
use crate::id::{CertificateId, Revision, UserName};
use crate::time::Timestamp;

/// The maximum number of API tokens. Logins and login codes together have the same limit, so that neither can crowd out the other.
pub const MAX_BEARER_TOKENS: usize = 4096;
/// The maximum number of logins and login codes of one owner. A new one beyond it replaces the oldest.
pub const MAX_LOGINS_PER_OWNER: usize = 32;
/// The maximum length of a description or of an external name.
pub const MAX_BEARER_TEXT_BYTES: usize = 256;

/// The purpose of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BearerKind {
    /// Authenticates a program.
    Api,
    /// Authenticates a browser.
    Login,
    /// Authenticates nothing; it is exchanged once for a login.
    LoginCode,
}

impl BearerKind {
    /// All kinds. The position is stored, so new kinds are appended.
    pub const ALL: [Self; 3] = [Self::Api, Self::Login, Self::LoginCode];

    /// The stable name in output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Api => "api",
            Self::Login => "login",
            Self::LoginCode => "code",
        }
    }

    /// The longest lifetime; a longer one is shortened to it.
    #[must_use]
    pub fn longest_life(self) -> Duration {
        Duration::from_secs(match self {
            Self::Api => 366 * 24 * 3600,
            Self::Login => 8 * 3600,
            Self::LoginCode => 60,
        })
    }
}

/// The identity that a token stands for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum BearerOwner {
    /// A user of the cluster. Removing the user, changing its role or revoking its certificates invalidates the token.
    User(UserName),
    /// An identity that an agent has authenticated in another way: by OIDC, or on its Unix socket.
    External(String),
}

impl BearerOwner {
    /// The name, for display.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::User(name) => name.as_str(),
            Self::External(name) => name,
        }
    }
}

/// The properties of a token that its creator chooses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BearerGrant {
    /// The hash of the secret.
    pub hash: [u8; 32],
    /// The purpose.
    pub kind: BearerKind,
    /// The owner.
    pub owner: BearerOwner,
    /// The role, at most that of the user.
    pub role: UserRole,
    /// Further limits of an API token.
    pub scope: Option<Arc<TokenScope>>,
    /// A human-readable description.
    pub description: String,
    /// Neither this token nor a login that it is exchanged for is valid from this time on.
    pub not_after: Timestamp,
}

/// A stored token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BearerToken {
    /// The chosen properties.
    pub grant: BearerGrant,
    /// The entry that created the token.
    pub issued: Revision,
    /// The time of that entry.
    pub created: Timestamp,
}

impl BearerToken {
    /// The time from which the token is invalid.
    #[must_use]
    pub fn expires(&self) -> Timestamp {
        self.grant.not_after.min(self.created.plus(self.grant.kind.longest_life()))
    }
}

/// Returns the public ID of the token with this hash.
#[must_use]
pub fn bearer_id(hash: &[u8; 32]) -> String {
    format!("{:016x}", hash.iter().take(8).fold(0_u64, |id, byte| id << 8 | u64::from(*byte)))
}

/// A change of the tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BearerCommand {
    /// Creates a token.
    Create {
        /// Its properties.
        grant: BearerGrant,
        /// Also creates the owner, without a certificate, if there is no such user.
        create_user: bool,
    },
    /// Exchanges a login code for a login. Both are given as hashes.
    Redeem {
        /// The code, which is removed.
        code: [u8; 32],
        /// The new login.
        login: [u8; 32],
    },
    /// Removes the token with this ID.
    Revoke(String),
}

impl State {
    /// Returns the token with this hash, whether or not it is valid.
    #[must_use]
    pub fn bearer_with_hash(&self, hash: &[u8; 32]) -> Option<&BearerToken> {
        self.bearers.get(&bearer_id(hash)).map(|token| &**token).filter(|token| token.grant.hash == *hash)
    }

    /// Checks that a stored token is still valid.
    ///
    /// # Errors
    /// The reason why it is not.
    pub fn check_bearer(&self, token: &BearerToken, now: Timestamp) -> Result<(), &'static str> {
        if token.expires() <= now {
            return Err("the token has expired");
        }
        if token.grant.scope.as_ref().is_some_and(|scope| scope.services.is_empty()) {
            return Err("all services in the scope of the token were removed");
        }
        let BearerOwner::User(name) = &token.grant.owner else { return Ok(()) };
        let user = self.users.get(name).ok_or("the user no longer exists")?;
        if user.certificates.is_revoked(CertificateId(token.issued.0)) || user.role < token.grant.role {
            return Err("the credentials of the user were revoked");
        }
        Ok(())
    }
}

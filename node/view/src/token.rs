//! Join tokens.

use muster_proto::v1 as pb;
use schemars::JsonSchema;
use serde::Serialize;

use crate::time;

/// The role's name in files and output.
pub fn role_name(role: pb::Role) -> &'static str {
    match role {
        pb::Role::Auto => "auto",
        pb::Role::Worker => "worker",
        pb::Role::Witness => "witness",
    }
}

/// `token create`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct NewToken {
    /// The join token; it is shown only once.
    pub token: String,
    /// Token ID, for `token revoke`.
    pub id: String,
    /// Expiration time.
    pub expires: Option<String>,
    /// Addresses of the agents through which a host can join.
    pub addresses: Vec<String>,
    /// The command to run on the new host, for scripts.
    pub join: String,
    /// `expires` in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub expires_ms: u64,
}

impl From<pb::CreateTokenReply> for NewToken {
    fn from(wire: pb::CreateTokenReply) -> Self {
        let join = format!("muster join --now --token {} {}", wire.token, wire.addresses.join(" "));
        Self {
            join: join.trim_end().to_owned(),
            token: wire.token,
            id: wire.id,
            expires: time(wire.expires_ms),
            addresses: wire.addresses,
            expires_ms: wire.expires_ms,
        }
    }
}

/// `token list`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct TokenList {
    /// All join tokens.
    pub tokens: Vec<Token>,
}

/// A join token.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Token {
    /// Token ID, for `token revoke`.
    pub id: String,
    /// The role with which hosts join: auto, worker or witness.
    pub role: &'static str,
    /// Expiration time.
    pub expires: Option<String>,
    /// Number of hosts that can still use the token.
    pub uses: u32,
    /// `expires` in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub expires_ms: u64,
}

impl From<pb::ListTokensReply> for TokenList {
    fn from(wire: pb::ListTokensReply) -> Self {
        let token = |t: pb::TokenView| Token {
            role: role_name(t.role()),
            expires: time(t.expires_ms),
            uses: t.uses,
            expires_ms: t.expires_ms,
            id: t.id,
        };
        Self { tokens: wire.tokens.into_iter().map(token).collect() }
    }
}

//! Arguments of `user …`.

use std::time::Duration;

use clap::Subcommand;
use clap::builder::PossibleValuesParser;
use muster_core::state::scope::ScopeAction;

use crate::time_format::parse_duration;

/// `user …`
#[derive(Debug, Subcommand)]
pub enum UserVerb {
    /// Create a user or issue another certificate to one, and write a context file with the private key
    #[command(after_help = "Examples:
  musterctl user create alice --role operator
  musterctl user create bob --role viewer --ssh-user muster-relay
  musterctl user create prometheus --role viewer --ttl 365d --out /etc/muster/viewer.toml
  musterctl --context alice.toml status
  TOKEN=$(musterctl user create ci --role operator --token)")]
    Create {
        /// User name
        name: String,
        /// Role of the user; changing the role revokes the user's older certificates and tokens
        #[arg(long, value_enum)]
        role: Role,
        /// Validity period of the certificate or token, at most one year
        #[arg(long, default_value = "90d", value_name = "DURATION", value_parser = parse_duration)]
        ttl: Duration,
        /// Output file for the context, or '-' for stdout [default: NAME.toml]
        #[arg(long, value_name = "FILE")]
        out: Option<std::path::PathBuf>,
        /// Make the context reach the SSH hosts of your own context through this account, which needs no privileges
        #[arg(long, value_name = "ACCOUNT", conflicts_with = "token")]
        ssh_user: Option<String>,
        /// Print a bearer token for the HTTP API instead of issuing a certificate
        #[arg(long, conflicts_with = "out")]
        token: bool,
        /// Note that 'user token list' shows for the token
        #[arg(long, value_name = "TEXT", requires = "token")]
        description: Option<String>,
    },
    /// List users
    List,
    /// Show a user's role and newest certificate
    #[command(after_help = "Example:\n  musterctl user show alice -o json")]
    Show {
        /// User name
        name: String,
    },
    /// Create a user without credentials, or change the role of one
    #[command(after_help = "If the user already has the role, nothing changes.

Example:
  musterctl user set deploy --role operator
  musterctl user token create deploy")]
    Set {
        /// User name
        name: String,
        /// Role of the user; changing the role revokes the user's certificates and tokens
        #[arg(long, value_enum)]
        role: Role,
    },
    /// Manage bearer tokens for the HTTP API
    #[command(subcommand)]
    Token(UserTokenVerb),
    /// Show your name and role, and when your credential expires
    #[command(after_help = "Example:\n  musterctl --context alice.toml user whoami")]
    Whoami,
    /// Remove users and revoke their certificates and tokens immediately
    #[command(after_help = "Example:\n  musterctl user remove alice")]
    Remove {
        /// User names
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
}

/// `user token …`
#[derive(Debug, Subcommand)]
pub enum UserTokenVerb {
    /// Create a bearer token for an existing user and print it once
    #[command(after_help = "Examples:
  TOKEN=$(musterctl user token create alice --ttl 8h)
  musterctl user token create alice --role viewer --description 'status page'
  musterctl user token create ci --service web --allow set-image,rollback
  musterctl user token create ci --service web --allow scale --max-count 10")]
    Create {
        /// User name
        name: String,
        /// Role of the token, at most that of the user [default: the user's role]
        #[arg(long, value_enum)]
        role: Option<Role>,
        /// Validity period of the token, at most one year
        #[arg(long, default_value = "90d", value_name = "DURATION", value_parser = parse_duration)]
        ttl: Duration,
        /// Note that 'user token list' shows for the token
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
        /// Limit the token to these services, which it can then only read unless further actions are allowed
        #[arg(long, value_name = "SERVICE", value_delimiter = ',', conflicts_with = "role")]
        service: Vec<String>,
        /// Actions on those services: read, logs, restart, scale, run-job, rollback or set-image
        #[arg(
            long,
            value_name = "ACTION",
            value_delimiter = ',',
            requires = "service",
            conflicts_with = "role"
        )]
        #[arg(hide_possible_values = true, value_parser = PossibleValuesParser::new(ScopeAction::ALL.map(ScopeAction::as_str)))]
        allow: Vec<String>,
        /// Highest number of instances that the token may set; required with the action scale
        #[arg(long, value_name = "COUNT", requires = "service", conflicts_with = "role")]
        max_count: Option<u32>,
    },
    /// List valid bearer tokens and dashboard logins
    #[command(after_help = "Example:\n  musterctl user token list alice")]
    List {
        /// Only those of this user
        name: Option<String>,
    },
    /// Revoke bearer tokens or dashboard logins, and end their open streams
    #[command(after_help = "Example:\n  musterctl user token revoke 3f9c0a7be41d5c28")]
    Revoke {
        /// Token IDs from 'user token list', or the tokens themselves
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
    },
}

/// A user's role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Role {
    /// Read everything that is not secret
    Viewer,
    /// Also manage services and nodes
    Operator,
    /// Also manage membership and access: tokens, users, certificates
    Admin,
}

//! Arguments of `user …`.

use std::time::Duration;

use clap::Subcommand;

use crate::time_format::parse_duration;

/// `user …`
#[derive(Debug, Subcommand)]
pub enum UserVerb {
    /// Create a user or issue another certificate to one, and write a context file with the private key
    #[command(after_help = "Examples:
  musterctl user create alice --role operator
  musterctl user create prometheus --role viewer --ttl 365d --out /etc/muster/viewer.toml
  musterctl --context alice.toml status")]
    Create {
        /// User name
        name: String,
        /// Role of the user; changing the role revokes the user's older certificates
        #[arg(long, value_enum)]
        role: Role,
        /// Validity period of the certificate, at most one year
        #[arg(long, default_value = "90d", value_name = "DURATION", value_parser = parse_duration)]
        ttl: Duration,
        /// Output file for the context, or '-' for stdout [default: NAME.toml]
        #[arg(long, value_name = "FILE")]
        out: Option<std::path::PathBuf>,
    },
    /// List users
    List,
    /// Remove users and revoke their certificates immediately
    #[command(after_help = "Example:\n  musterctl user remove alice")]
    Remove {
        /// User names
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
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

//! Arguments of `token …`.

use std::time::Duration;

use clap::Subcommand;

use crate::time_format::parse_duration;

/// `token …`
#[derive(Debug, Subcommand)]
pub enum TokenVerb {
    /// Create a join token; it is shown only once
    #[command(after_help = "Examples:
  musterctl token create
  musterctl token create --role worker --uses 10 --ttl 2h
  TOKEN=$(musterctl -q token create)")]
    Create {
        /// Role of the joining host
        #[arg(long, value_enum, default_value = "auto")]
        role: TokenRole,
        /// Validity period of the token
        #[arg(long, default_value = "1h", value_name = "DURATION", value_parser = parse_duration)]
        ttl: Duration,
        /// Number of hosts that can use the token
        #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        uses: u32,
    },
    /// List join tokens without their secrets
    List,
    /// Revoke join tokens
    #[command(after_help = "Example:\n  musterctl token revoke ID")]
    Revoke {
        /// Token IDs, as shown by 'token list'
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
    },
}

/// The node role that a join token permits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum TokenRole {
    /// Any role that the control plane needs
    Auto,
    /// A node that never becomes a voter
    Worker,
    /// A voter that runs no services
    Witness,
}

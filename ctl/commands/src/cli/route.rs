//! Arguments of `route`.

use clap::Subcommand;
use clap_complete::ArgValueCandidates;

use crate::complete;

/// Subcommands of `route`.
#[derive(Debug, Subcommand)]
pub enum RouteVerb {
    /// List routes with their ready instances, their ingress nodes and their certificates
    #[command(after_help = "A port of a service has a route if it has the key 'host'.

Examples:
  musterctl route list
  musterctl route list --service shop
  musterctl route list --host shop.example.com -o json")]
    List {
        /// Show only the routes of this service
        #[arg(long, value_name = "SERVICE", add = ArgValueCandidates::new(complete::services))]
        service: Option<String>,
        /// Show only the routes of this host
        #[arg(long, value_name = "HOST", add = ArgValueCandidates::new(complete::hosts))]
        host: Option<String>,
    },
    /// Order a certificate for a host now, and wait for the result
    #[command(
        after_help = "Certificates are renewed automatically. Use this command after you have corrected the cause of a failed
order, or to replace a private key. Each order counts against the rate limits of the certificate authority.

Example:
  musterctl route renew shop.example.com"
    )]
    Renew {
        /// Host name of a route with certificate = "acme"
        #[arg(add = ArgValueCandidates::new(complete::hosts))]
        host: String,
        /// Do not wait for the result of the order
        #[arg(long)]
        detach: bool,
    },
    /// Revoke the ordered certificate of a host, and wait for its replacement
    #[command(
        after_help = "A revocation cannot be undone. If the new order fails, clients may reject the host until one succeeds.
The certificate of a removed route can be revoked too; it is not replaced.

Example:
  musterctl route revoke shop.example.com --key-compromise"
    )]
    Revoke {
        /// Host name for which a certificate was ordered
        #[arg(add = ArgValueCandidates::new(complete::hosts))]
        host: String,
        /// Tell the certificate authority that others may have the private key
        #[arg(long)]
        key_compromise: bool,
    },
    /// Replace the key of the cluster's ACME account
    #[command(
        after_help = "The account and all certificates stay. The command first waits for orders in progress.

Example:
  musterctl route rotate-account-key"
    )]
    RotateAccountKey,
}

//! Arguments of `cert …`.

use clap::Subcommand;

/// `cert …`
#[derive(Debug, Subcommand)]
pub enum CertVerb {
    /// Show the CAs and the node and user certificates, with their expiration times
    #[command(after_help = "Example:\n  musterctl cert show -o json")]
    Show,
    /// Print the certificates of the cluster's CAs as PEM, for clients of the HTTP API
    #[command(after_help = "Example:
  musterctl cert ca > ca.pem
  curl --cacert ca.pem -H \"Authorization: Bearer $TOKEN\" https://10.0.0.1:7420/v1/status")]
    Ca,
    /// Write the CAs, certificate and key of the current context as ca.pem, cert.pem and key.pem
    #[command(after_help = "Example:
  musterctl --context alice.toml cert export pem
  curl --cacert pem/ca.pem --cert pem/cert.pem --key pem/key.pem https://10.0.0.1:7420/v1/status")]
    Export {
        /// Output directory; it is created if necessary
        #[arg(value_name = "DIR")]
        directory: std::path::PathBuf,
    },
    /// Renew your own certificate; nodes renew theirs automatically
    #[command(after_help = "Examples:
  musterctl cert renew                    rewrite the context file named by MUSTER_CONTEXT
  musterctl cert renew --out me.toml")]
    Renew {
        /// Output file for the new context [default: the current context's file]
        #[arg(long, value_name = "FILE")]
        out: Option<std::path::PathBuf>,
    },
    /// Revoke all certificates and bearer tokens of the given nodes and users immediately
    #[command(after_help = "Examples:
  musterctl cert revoke user/alice
  musterctl cert revoke node/n4          n4 can rejoin only as a new node")]
    Revoke {
        /// Certificate holders: node/NAME or user/NAME
        #[arg(required = true, value_name = "HOLDER")]
        holders: Vec<String>,
    },
    /// Rotate the cluster's CA; both CAs are trusted until every node and user has a new certificate
    #[command(after_help = "Examples:
  musterctl cert rotate-ca                start, wait until all nodes have renewed, then retire the old CA
  musterctl cert rotate-ca --detach       only start the rotation
  musterctl cert rotate-ca --finish       retire the old CA
  musterctl cert rotate-ca --finish --force --yes   retire it even if its certificates are still in use")]
    RotateCa {
        /// Only start the rotation
        #[arg(long, conflicts_with = "finish")]
        detach: bool,
        /// Stop trusting the old CA
        #[arg(long)]
        finish: bool,
        /// Finish even if certificates from the old CA are still in use; their holders lose access, and all API tokens are revoked
        #[arg(long, requires = "finish")]
        force: bool,
    },
}

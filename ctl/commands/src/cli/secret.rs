//! Arguments of `secret …`.

use std::path::PathBuf;

use clap::Subcommand;

/// The subcommands of `secret`.
#[derive(Debug, Subcommand)]
pub enum SecretVerb {
    /// Create a secret from a file or stdin; its value is never shown
    #[command(after_help = "The value must be UTF-8 text of at most 32 KiB. One trailing newline is removed.

Examples:
  musterctl secret create db-password --from-file password.txt
  pwgen 32 1 | musterctl secret create db-password")]
    Create {
        /// Secret name
        name: String,
        /// File to read the value from [default: stdin]
        #[arg(long, value_name = "FILE")]
        from_file: Option<PathBuf>,
    },
    /// Change a secret's value; tasks receive it at their next start, or at once in files and PostgreSQL roles
    #[command(
        after_help = "A declared PostgreSQL database rejects its previous password at once. To avoid errors, first
move its clients to its other role; see alternate_password in the service file.

Examples:
  musterctl secret set db-password --from-file password.txt
  musterctl secret set db-password --from-file password.txt --create
  pwgen 32 1 | musterctl secret set api-token --restart"
    )]
    Set {
        /// Secret name
        name: String,
        /// File to read the value from [default: stdin]
        #[arg(long, value_name = "FILE")]
        from_file: Option<PathBuf>,
        /// Create the secret if it does not exist
        #[arg(long)]
        create: bool,
        /// Restart all services that use the secret and wait until they run
        #[arg(long)]
        restart: bool,
        /// Do not wait for the services to restart
        #[arg(long, requires = "restart")]
        detach: bool,
    },
    /// List secrets and the services that use them; values are never shown
    List,
    /// Show when a secret was changed and which services use it; its value is never shown
    #[command(after_help = "Example:\n  musterctl secret show db-password -o json")]
    Show {
        /// Secret name
        name: String,
    },
    /// Remove secrets
    #[command(after_help = "Examples:
  musterctl secret remove db-password
  musterctl secret remove db-password --force --yes    remove it even if a service uses it")]
    Remove {
        /// Secret names
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Remove the secret even if a service uses it; that service then cannot restart
        #[arg(long)]
        force: bool,
    },
    /// Re-encrypt all secrets with a new key and discard the old key
    #[command(
        after_help = "Services are not affected. Rotate the key after you remove a control plane member that is no
longer trusted.

Example:\n  musterctl secret rotate-key"
    )]
    RotateKey,
}

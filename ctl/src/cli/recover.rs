//! Arguments of `recover`.

use clap::Subcommand;

/// Subcommands.
#[derive(Debug, Subcommand)]
pub enum RecoverVerb {
    /// Show the status
    Status,
}

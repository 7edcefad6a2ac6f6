//! Arguments of `snapshot`.

use clap::Subcommand;

/// Subcommands.
#[derive(Debug, Subcommand)]
pub enum SnapshotVerb {
    /// Show the status
    Status,
}

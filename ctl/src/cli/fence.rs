//! Arguments of `fence`.

use clap::Subcommand;

/// Subcommands.
#[derive(Debug, Subcommand)]
pub enum FenceVerb {
    /// Show the status
    Status,
}

/// Arguments.
#[derive(Debug, clap::Args)]
pub struct FenceNodeArgs {}

/// Arguments.
#[derive(Debug, clap::Args)]
pub struct UnfenceNodeArgs {}

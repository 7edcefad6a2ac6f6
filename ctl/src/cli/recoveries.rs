//! Arguments of `recoveries`.

/// Arguments.
#[derive(Debug, clap::Args)]
pub struct RecoveriesArgs {}

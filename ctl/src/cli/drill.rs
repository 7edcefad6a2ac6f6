//! Arguments of `drill`.

/// Arguments.
#[derive(Debug, clap::Args)]
pub struct DrillArgs {}

//! `snapshot`.

use super::Run;
use crate::exit::Exit;
use crate::failure::Failure;

pub async fn snapshot(_run: &mut Run, _args: crate::cli::snapshot::SnapshotVerb) -> Result<Exit, Failure> {
    Err(Failure::Usage("not implemented".to_owned()))
}

/// Runs the subcommands that need no cluster.
pub fn without_cluster(
    _cli: &crate::cli::Cli,
    _out: crate::output::Printer,
) -> Option<Result<Exit, Failure>> {
    None
}

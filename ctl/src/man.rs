//! `man`.

use std::path::Path;

use muster_commands::exit::Exit;
use muster_commands::failure::Failure;

/// Writes a man page for each subcommand, generated from its `--help` text.
///
/// # Errors
/// When the directory can't be written to.
pub fn write(directory: &Path) -> Result<Exit, Failure> {
    clap_mangen::generate_to(crate::definition(), directory)
        .map_err(|source| Failure::Io { doing: "writing the man pages", source })?;
    Ok(Exit::Done)
}

//! `man`.

use std::path::Path;

use muster_commands::exit::Exit;
use muster_commands::failure::Failure;

/// Writes a page for each verb, made of what `--help` says.
///
/// # Errors
/// When the directory can't be written to.
pub fn write(directory: &Path) -> Result<Exit, Failure> {
    clap_mangen::generate_to(crate::definition(), directory)
        .map_err(|source| Failure::Io { doing: "writing the man pages", source })?;
    Ok(Exit::Done)
}

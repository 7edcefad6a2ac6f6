//! Generates the shell completion scripts and man pages that the packages include.

use std::io::Write;
use std::path::Path;

use clap::CommandFactory;
use clap_complete::Shell;

use super::{Cli, CommandError};

/// Prints the completion script of a shell.
///
/// # Errors
/// When stdout can't be written to.
pub fn print_completion(shell: Shell) -> Result<(), CommandError> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "muster", &mut script);
    std::io::stdout().write_all(&script).map_err(failed("writing the script"))
}

/// Writes a man page for each subcommand, generated from its `--help` text.
///
/// # Errors
/// When the directory can't be written to.
pub fn write_pages(directory: &Path) -> Result<(), CommandError> {
    clap_mangen::generate_to(Cli::command(), directory).map_err(failed("writing the man pages"))
}

fn failed(operation: &'static str) -> impl FnOnce(std::io::Error) -> CommandError {
    move |source| CommandError::Io { operation: operation.to_owned(), source }
}

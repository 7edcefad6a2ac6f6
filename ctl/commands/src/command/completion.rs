//! `completion`: shell completion.

use clap_complete::env::{Bash, EnvCompleter, Fish, Zsh};

use crate::cli::Shell;
use crate::complete::VARIABLE;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::Printer;

/// The command's name, by which the shell finds it too.
const NAME: &str = "musterctl";

/// zsh loads an installed script at the first TAB, which must be completed too.
const FIRST_TAB: &str = "[[ $funcstack[1] != _musterctl ]] || _clap_dynamic_completer_musterctl\n";

/// Prints the completion script of a shell, which calls this command at each TAB.
///
/// # Errors
/// When stdout cannot be written to.
pub fn print(shell: Shell, out: Printer) -> Result<Exit, Failure> {
    let completer: &dyn EnvCompleter = match shell {
        Shell::Bash => &Bash,
        Shell::Zsh => &Zsh,
        Shell::Fish => &Fish,
    };
    let mut script = Vec::new();
    completer
        .write_registration(VARIABLE, NAME, NAME, NAME, &mut script)
        .map_err(|source| Failure::Io { doing: "writing the script", source })?;
    if shell == Shell::Zsh {
        script.extend_from_slice(FIRST_TAB.as_bytes());
    }
    out.put(&String::from_utf8_lossy(&script))?;
    Ok(Exit::Done)
}

//! Runs the programs of DRBD, LVM and the file systems.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use muster_base::subprocess::run_unlimited;

use super::VolumeError;

/// The directories that are searched after `PATH`. The kernel starts DRBD's handler with a short one.
const DIRECTORIES: [&str; 6] = ["/lib/drbd", "/usr/lib/drbd", "/usr/sbin", "/sbin", "/usr/bin", "/bin"];

/// Returns the path of an installed program.
pub(super) fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&path).chain(DIRECTORIES.map(PathBuf::from));
    directories
        .map(|directory| directory.join(program))
        .find(|file| file.is_absolute() && Path::is_file(file))
}

/// Prepares a program without input, with messages in English.
pub(super) fn command(program: &str) -> Result<Command, VolumeError> {
    let path = find(program).ok_or_else(|| VolumeError(format!("{program} is not installed")))?;
    #[expect(clippy::disallowed_methods, reason = "these processes do one thing at a time")]
    let mut command = Command::new(path);
    command.stdin(Stdio::null()).env("LC_ALL", "C");
    Ok(command)
}

/// Runs a program and returns its standard output. The error has its error output on one line.
pub(super) fn run(
    program: &str,
    arguments: impl IntoIterator<Item = impl AsRef<OsStr>>,
) -> Result<String, VolumeError> {
    let output = run_unlimited(command(program)?.args(arguments)).map_err(VolumeError::io(program))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let said =
        String::from_utf8_lossy(if output.stderr.is_empty() { &output.stdout } else { &output.stderr });
    let said: Vec<&str> = said.split_whitespace().collect();
    Err(VolumeError(format!("{program} failed ({}): {}", output.status, said.join(" "))))
}

//! Runs the programs of DRBD, LVM and the file systems.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use muster_base::subprocess::{Keep, Leftovers, Process, run_unlimited};

use super::VolumeError;

/// The directories that are searched after `PATH`. The kernel starts DRBD's handler with a short one.
const DIRECTORIES: [&str; 6] = ["/lib/drbd", "/usr/lib/drbd", "/usr/sbin", "/sbin", "/usr/bin", "/bin"];
/// The time limit of a query or a short change. The slowest is a promotion, which calls the handler up to four times.
const TIME_LIMIT: Duration = Duration::from_secs(120);
/// The longest output is LVM's list of a volume group.
const MAX_OUTPUT_BYTES: usize = 64 << 20;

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

/// Runs a program for at most [`TIME_LIMIT`], and returns its standard output. The error has its error output on one line.
pub(super) fn run(
    program: &str,
    arguments: impl IntoIterator<Item = impl AsRef<OsStr>>,
) -> Result<String, VolumeError> {
    run_within(TIME_LIMIT, program, arguments)
}

/// A program that waits for a disk may survive the kill, so it is not waited for.
fn run_within(
    limit: Duration,
    program: &str,
    arguments: impl IntoIterator<Item = impl AsRef<OsStr>>,
) -> Result<String, VolumeError> {
    let mut command = tokio::process::Command::from(command(program)?);
    command.args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped());
    let finish = async {
        let process = Process::spawn(&mut command)?;
        let expiry = tokio::time::sleep(limit);
        process.finish(&[], Keep::First(MAX_OUTPUT_BYTES), Leftovers::Await, expiry).await
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let output = runtime.and_then(|runtime| runtime.block_on(finish)).map_err(VolumeError::io(program))?;
    let Some(status) = output.status else {
        return Err(VolumeError(format!("{program} has not finished within {} s", limit.as_secs())));
    };
    result(program, status, &output.stdout, &output.stderr)
}

/// Like [`run`], but without a time limit. This is for `mkfs`, `fsck`, a resize and other work whose duration grows with the
/// volume: no limit suits every size, a repetition would take as long, and an interruption can leave damage. The guard still ends
/// these programs together with their caller.
pub(super) fn run_to_end(
    program: &str,
    arguments: impl IntoIterator<Item = impl AsRef<OsStr>>,
) -> Result<String, VolumeError> {
    let output = run_unlimited(command(program)?.args(arguments)).map_err(VolumeError::io(program))?;
    result(program, output.status, &output.stdout, &output.stderr)
}

fn result(program: &str, status: ExitStatus, stdout: &[u8], stderr: &[u8]) -> Result<String, VolumeError> {
    if status.success() {
        return Ok(String::from_utf8_lossy(stdout).into_owned());
    }
    let output = String::from_utf8_lossy(if stderr.is_empty() { stdout } else { stderr });
    let output: Vec<&str> = output.split_whitespace().collect();
    Err(VolumeError(format!("{program} failed ({status}): {}", output.join(" "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_returns_its_output_or_is_abandoned() {
        assert_eq!(run("sh", ["-c", "echo done"]).unwrap(), "done\n");
        let failed = run("sh", ["-c", "echo no; echo such >&2; echo device >&2; exit 3"]).unwrap_err();
        assert_eq!(failed.0, "sh failed (exit status: 3): such device");
        let hung = run_within(Duration::from_millis(20), "sleep", ["600"]).unwrap_err();
        assert!(hung.0.starts_with("sleep has not finished"), "{hung}");
    }
}

//! The time limits and the progress of restic. Version 0.14 reports no progress of a restore, and waits for a store without
//! limit, so both are derived from the kernel's counts of its input and output.

use std::time::Duration;

use muster_base::subprocess::{Keep, Leftovers, Process};
use tokio::process::Command;

use crate::backup::versions;
use crate::replica::backend::{Error, Progress};
use crate::replica::process::{self, Output};
use crate::task_clock;

/// The time limit of a command that transfers no data.
pub(super) const REQUEST_TIME: Duration = Duration::from_secs(180);
/// A transfer ends if it has moved less than [`MIN_BYTES`] in this time.
const STALL_TIME: Duration = Duration::from_secs(15 * 60);
/// It exceeds the traffic of retries and lock renewals.
const MIN_BYTES: u64 = 256 << 10;
/// The time limit of a transfer if the kernel keeps no counts.
const UNMETERED_TIME: Duration = Duration::from_secs(24 * 3600);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Holds a list of 30,000 snapshots.
const MAX_OUTPUT_BYTES: usize = 16 << 20;

/// How a transfer reports its progress. The text names the step.
#[derive(Clone, Copy)]
pub enum Meter<'a> {
    None,
    /// The bytes that it has read.
    Read(&'a str, &'a Progress),
    /// The bytes that it has written, as a share of this total.
    Written(&'a str, u64, &'a Progress),
}

impl Meter<'_> {
    fn show(self, read: u64, written: u64) {
        match self {
            Self::None => {}
            Self::Read(step, progress) => {
                progress.send_replace(Some(format!("{step}: {} MiB", read >> 20)));
            }
            Self::Written(step, total, progress) => {
                let percent = (written.saturating_mul(100) / total.max(1)).min(99);
                progress.send_replace(Some(format!("{step}: {percent}%")));
            }
        }
    }
}

/// Runs a command for as long as it moves data, and returns its output.
///
/// # Errors
/// If it fails or stalls.
pub async fn transfer(mut command: Command, meter: Meter<'_>) -> Result<String, Error> {
    let process = process::spawn(&mut command)?;
    // The command holds the input's pipe, whose writer must notice when restic exits.
    drop(command);
    supervise(process, meter).await
}

/// Like [`transfer`], for a process that is running.
///
/// # Errors
/// If it fails or stalls.
pub async fn supervise(process: Process, meter: Meter<'_>) -> Result<String, Error> {
    let counts_path = format!("/proc/{}/io", process.0.id().unwrap_or_default());
    success(finish(process, wait_for_stall(&counts_path, meter)).await?)
}

/// Shows the progress of a process, and returns once it has stalled.
async fn wait_for_stall(counts_path: &str, meter: Meter<'_>) {
    let mut moved = 0;
    let mut since = task_clock::now();
    let mut limit = UNMETERED_TIME;

    while since.elapsed() < limit {
        if let Some((read, written)) = counts(counts_path) {
            limit = STALL_TIME;
            meter.show(read, written);
            if read + written >= moved + MIN_BYTES {
                moved = read + written;
                since = task_clock::now();
            }
        }
        task_clock::sleep(SAMPLE_INTERVAL).await;
    }
}

/// The bytes that a process has read, and those that it has written.
fn counts(path: &str) -> Option<(u64, u64)> {
    let text = std::fs::read_to_string(path).ok()?;
    let count = |name| text.lines().find_map(|line| line.strip_prefix(name)?.parse().ok());
    count("rchar: ").zip(count("wchar: "))
}

pub(super) async fn request(command: &mut Command, limit: Duration) -> Result<Output, Error> {
    let process = process::spawn(command).map_err(|error| versions::missing(super::PROGRAM, &error))?;
    finish(process, task_clock::sleep(limit)).await
}

async fn finish(process: Process, expiry: impl Future<Output = ()>) -> Result<Output, Error> {
    let ended = process.finish(&[], Keep::Last(MAX_OUTPUT_BYTES), Leftovers::Await, expiry).await;
    let ended = ended.map_err(|error| Error::Failed(format!("cannot wait for restic: {error}")))?;

    let stdout = String::from_utf8_lossy(&ended.stdout).into_owned();
    let stderr = String::from_utf8_lossy(&ended.stderr).into_owned();
    let status = ended.status.ok_or_else(|| {
        let cause = stderr.lines().next_back().unwrap_or("no response");
        Error::Failed(format!("restic makes no progress ({cause}); check the store and the network"))
    })?;
    Ok(Output { status, stdout, stderr })
}

/// The output of a command that has succeeded. The last lines of a failure can be a stack trace, so they are not quoted.
///
/// # Errors
/// The cause.
pub fn success(output: Output) -> Result<String, Error> {
    if output.status.success() {
        return Ok(output.stdout);
    }

    let mut causes = Vec::new();
    let fatal = output.stderr.lines().find_map(fatal_cause);
    if let Some(fatal) = fatal {
        causes.push(fatal);
    }

    // The first line is quoted too, unless the fatal error repeats its cause.
    if let Some(first) = output.stderr.lines().find(|line| !line.is_empty())
        && !first.contains("Fatal: ")
    {
        let is_repeated = first
            .split_once(": ")
            .is_some_and(|(_, cause)| fatal.is_some_and(|fatal| fatal.ends_with(cause)));
        if !is_repeated {
            causes.push(first);
        }
    }

    Err(Error::Failed(format!("restic failed ({}): {}", output.status, causes.join("; "))))
}

fn fatal_cause(line: &str) -> Option<&str> {
    let (_, message) = line.split_once("Fatal: ")?;
    // Newer versions write the error of a command with `--json` as a JSON string.
    let first_line = message.split("\\n").next()?;
    Some(first_line.trim_start_matches("Fatal: ").trim_end_matches("\"}"))
}

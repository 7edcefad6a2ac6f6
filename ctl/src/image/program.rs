//! Runs the container engine and ssh, with limits on their time and their output.

use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::{Child, Command};

/// The limit of a command that moves no image. It includes an SSH login.
pub const QUERY_TIME: Duration = Duration::from_secs(60);
/// Further output is discarded.
const MAX_OUTPUT_BYTES: u64 = 1 << 20;

/// A program of this computer.
#[expect(clippy::disallowed_methods, reason = "only the operator's own command line reaches this")]
pub fn local(program: &str) -> Command {
    let mut command = Command::new(program);
    command.kill_on_drop(true);
    command
}

/// Starts a command with pipes for its output.
pub fn start(command: &mut Command, stdin: Stdio) -> Result<Child, String> {
    let started = command.stdin(stdin).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    started.map_err(|error| format!("cannot run {}: {error}", command.as_std().get_program().display()))
}

/// Returns the output of a command, or the last line of its errors.
pub async fn finish(mut child: Child) -> Result<String, String> {
    let (stdout, stderr) = tokio::join!(read(child.stdout.take()), read(child.stderr.take()));
    let status = child.wait().await.map_err(|error| error.to_string())?;
    if status.success() {
        return Ok(stdout.trim().to_owned());
    }
    Err(stderr.trim().lines().next_back().map_or_else(|| status.to_string(), str::to_owned))
}

/// Runs a quick command.
pub async fn query(command: &mut Command) -> Result<String, String> {
    let finished = tokio::time::timeout(QUERY_TIME, finish(start(command, Stdio::null())?)).await;
    finished.map_err(|_| format!("no response within {} s", QUERY_TIME.as_secs()))?
}

async fn read(stream: Option<impl AsyncRead + Unpin>) -> String {
    let mut bytes = Vec::new();
    if let Some(mut stream) = stream {
        // The exit status reports a program that has failed.
        let _partial = (&mut stream).take(MAX_OUTPUT_BYTES).read_to_end(&mut bytes).await;
        let _discarded = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

//! Calls the functions of `host.sh` on a host.

use std::io;
use std::net::IpAddr;
use std::process::Stdio;
use std::time::Duration;

use muster_commands::ssh::{Destination, Prompts, is_refusal};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

use super::facts::{Facts, Host};

const SCRIPT: &str = include_str!("host.sh");
/// The time limit of one call. It allows for a slow mirror, and for the drain of a host.
const CALL_TIMEOUT: Duration = Duration::from_secs(1800);
/// The limit of each output stream. The status of a large cluster is the longest output.
const MAX_OUTPUT_BYTES: u64 = 64 << 20;
/// The exit status with which ssh reports its own failure.
const SSH_FAILED: i32 = 255;
const SSH_REMEDY: &str = "make sure that 'ssh' logs in there, and verify the host's key when it asks";

/// An error quotes the end of each output stream.
const QUOTED_LINES: usize = 15;
const QUOTED_LINE_CHARS: usize = 500;

/// A failed call.
#[derive(Debug)]
pub struct CallError {
    pub message: String,
    /// Whether the connection has failed. A refused login is not transient: its repetition can get this machine banned.
    pub is_transient: bool,
}

impl CallError {
    fn lasting(message: String) -> Self {
        Self { message, is_transient: false }
    }
}

/// Runs ssh.
#[derive(Clone, Copy, Debug)]
pub struct Remote(pub Prompts);

impl Remote {
    /// Logs in to a host, and finds out how to become root there.
    pub async fn log_in(self, destination: &Destination) -> Result<Facts, String> {
        let stdout = self.run(destination, "", &["login"], &[]).await.map_err(|error| error.message)?;
        let facts = Facts::parse(&stdout);
        if facts.one("uid").is_none() {
            return Err(format!(
                "the login does not run commands; log in as a user with a shell{}",
                quote(&stdout)
            ));
        }
        Ok(facts)
    }

    /// Calls a function, as root if that is possible.
    pub async fn call(self, host: &Host, words: &[&str]) -> Result<Facts, String> {
        self.call_with(host, words, &[]).await
    }

    /// Calls a function with data on its stdin.
    pub async fn call_with(self, host: &Host, words: &[&str], data: &[u8]) -> Result<Facts, String> {
        self.try_call(host, words, data).await.map_err(|error| error.message)
    }

    /// Calls a function for a caller that repeats it after a transient error.
    pub async fn try_call(self, host: &Host, words: &[&str], data: &[u8]) -> Result<Facts, CallError> {
        let sudo = if host.facts.has("sudo", "yes") { "sudo -n " } else { "" };
        self.run(&host.destination, sudo, words, data).await.map(|stdout| Facts::parse(&stdout))
    }

    /// The address to which ssh connects from this machine.
    pub async fn resolve(self, destination: &Destination) -> Option<IpAddr> {
        let (_, settings, _) = finish(destination.command(self.0, &["-G"]), &[]).await.ok()?;
        let name = settings.lines().find_map(|line| line.strip_prefix("hostname "))?;
        let first = tokio::net::lookup_host((name, 0)).await.ok()?.next();
        first.map(|address| address.ip())
    }

    async fn run(
        self,
        destination: &Destination,
        sudo: &str,
        words: &[&str],
        data: &[u8],
    ) -> Result<String, CallError> {
        let call =
            shlex::try_join(words.iter().copied()).map_err(|error| CallError::lasting(error.to_string()))?;
        // Because of the braces, the shell runs no part of a script that has arrived incomplete.
        let script = format!("{{\n{SCRIPT}\n{call}\n}}\n");
        let mut ssh = destination.command(self.0, &[]);
        ssh.arg(format!(r#"{sudo}sh -c 'eval "$(dd bs=1 count={} 2>/dev/null)"'"#, script.len()));
        let finished = tokio::time::timeout(CALL_TIMEOUT, finish(ssh, &[script.as_bytes(), data])).await;
        let finished = finished
            .map_err(|_| CallError::lasting(format!("no result after {} s", CALL_TIMEOUT.as_secs())))?;
        let (status, stdout, stderr) =
            finished.map_err(|error| CallError::lasting(format!("cannot run ssh: {error}")))?;
        let output = || format!("{}{}", quote(&stdout), quote(&stderr));
        match status {
            Some(0) => Ok(stdout),
            Some(SSH_FAILED) => {
                let lines: Vec<&str> = stderr.lines().map(str::trim).collect();
                let (earlier, last) = lines.split_at(lines.len().saturating_sub(2));
                let earlier = format!("{}{}", quote(&stdout), quote(&earlier.join("\n")));
                Err(CallError {
                    message: format!("ssh failed ({}); {SSH_REMEDY}{earlier}", last.join(" ")),
                    is_transient: !is_refusal(&stderr),
                })
            }
            Some(status) => {
                Err(CallError::lasting(format!("the remote command exited with status {status}{}", output())))
            }
            None => Err(CallError::lasting(format!("ssh was killed by a signal{}", output()))),
        }
    }
}

/// The last lines of an output, each indented on a line of its own.
fn quote(output: &str) -> String {
    let lines: Vec<&str> = output.lines().map(str::trim_end).filter(|line| !line.is_empty()).collect();
    let last = lines[lines.len().saturating_sub(QUOTED_LINES)..].iter();
    last.flat_map(|line| "\n  ".chars().chain(line.chars().take(QUOTED_LINE_CHARS))).collect()
}

/// Runs a program in this process group, so that it can use the terminal. Returns its exit status and both outputs.
async fn finish(mut command: Command, input: &[&[u8]]) -> io::Result<(Option<i32>, String, String)> {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let stdin = child.stdin.take();
    let writing = async move {
        let Some(mut stdin) = stdin else { return };
        for part in input {
            // If the program does not read its input, its exit status gives the reason.
            if stdin.write_all(part).await.is_err() {
                break;
            }
        }
    };
    let ((), stdout, stderr) = tokio::join!(writing, read(child.stdout.take()), read(child.stderr.take()));
    let status = child.wait().await?;
    Ok((status.code(), stdout?, stderr?))
}

async fn read(stream: Option<impl AsyncRead + Unpin>) -> io::Result<String> {
    let mut bytes = Vec::new();
    if let Some(stream) = stream {
        stream.take(MAX_OUTPUT_BYTES).read_to_end(&mut bytes).await?;
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

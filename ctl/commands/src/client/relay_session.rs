//! Runs ssh and, on the host, `musterctl relay`, and explains their failure.

use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader, DuplexStream, copy, sink, split};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout};
use tokio::time::{Instant, sleep, timeout_at};

use crate::exit::Exit;
use crate::output::plain;
use crate::ssh::{Destination, Prompts, is_refusal};

/// The line that `musterctl relay` prints once it has reached the agent.
pub const RELAY_GREETING: &str = "muster relay 1\n";
/// The remote command of an `ssh://` endpoint, which reaches the agent's socket.
pub(super) const SOCKET_RELAY: &str =
    r#"sh -c '[ "$(id -u)" = 0 ] || sudo="sudo -n"; exec $sudo musterctl relay'"#;
/// The remote command of an `ssh+tls://` endpoint, which needs no privileges.
pub const TLS_RELAY: &str = "musterctl relay --tls";

/// The limit of a login. ssh itself gives up on a dead host after 10 s, but PAM or sudo can wait 25 s for a service.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the error output is read after the end of a session. A shared connection or a proxy command can keep it open.
const LAST_OUTPUT_TIMEOUT: Duration = Duration::from_millis(200);
/// The most text that is read before the greeting, such as the output of a login script, and kept of the error output.
const MAX_TEXT_BYTES: u64 = 64 << 10;
/// An error quotes the first line of the output and this many last lines, with at most this many characters each.
const LAST_LINES: usize = 4;
const MAX_LINE_CHARS: usize = 200;

/// The exit status with which ssh reports its own failure.
const SSH_FAILED: i32 = 255;
/// The exit status of sshd's session while `/etc/nologin` exists, as during a shutdown.
const NO_LOGINS: i32 = 254;

/// The reason why a login does not lead to the agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LoginError {
    /// The host or its agent is unreachable, which can change.
    Unreachable(String),
    /// ssh, sshd, sudo or the account does not allow it, and a repetition could get this client blocked.
    Refused(String),
}

/// A running ssh. Dropping this value kills it.
pub(super) struct RelaySession {
    _ssh: Child,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
    stderr: ChildStderr,
}

impl RelaySession {
    /// Logs in, runs `command`, and waits for the greeting.
    pub(super) async fn open(destination: &Destination, command: &str) -> Result<Self, LoginError> {
        let cannot_run = |kind| LoginError::Refused(format!("cannot run ssh: {kind}"));
        let mut ssh = destination.command(Prompts::Forbidden, &[]);
        ssh.arg(command).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut ssh = ssh.spawn().map_err(|error| cannot_run(error.kind()))?;

        let no_pipe = || cannot_run(std::io::ErrorKind::BrokenPipe);
        let stdin = ssh.stdin.take().ok_or_else(no_pipe)?;
        let stdout = ssh.stdout.take().ok_or_else(no_pipe)?;
        let mut stderr = ssh.stderr.take().ok_or_else(no_pipe)?;

        let mut stdout = BufReader::new(stdout);
        let mut output = Vec::new();
        let mut errors = Vec::new();
        let deadline = Instant::now() + LOGIN_TIMEOUT;
        let start = async {
            if read_greeting(&mut stdout, &mut output).await { Ok(()) } else { Err(ssh.wait().await.ok()) }
        };
        let started = collecting(&mut stderr, &mut errors, timeout_at(deadline, start)).await;
        let status = match started {
            Ok(Ok(())) => return Ok(Self { _ssh: ssh, stdin, stdout, stderr }),
            Ok(Err(status)) => Some(status.as_ref().and_then(ExitStatus::code)),
            Err(_) => None,
        };

        collecting(&mut stderr, &mut errors, sleep(LAST_OUTPUT_TIMEOUT)).await;
        let text = format!("{}\n{}", String::from_utf8_lossy(&output), String::from_utf8_lossy(&errors));
        Err(match status {
            Some(status) => classify(status, &text),
            None => {
                let summary = format!("the login timed out after {} s", LOGIN_TIMEOUT.as_secs());
                LoginError::Unreachable(with_quote(summary, &text))
            }
        })
    }

    /// Connects `stream` to the agent until either side closes. Returns a description of the end.
    pub(super) async fn carry(mut self, stream: DuplexStream) -> String {
        let (mut requests, mut responses) = split(stream);
        let mut errors = Vec::new();
        let both = async {
            tokio::select! {
                _ = copy(&mut requests, &mut self.stdin) => {}
                _ = copy(&mut self.stdout, &mut responses) => {}
            }
        };
        collecting(&mut self.stderr, &mut errors, both).await;
        with_quote("the connection was lost".to_owned(), &String::from_utf8_lossy(&errors))
    }
}

/// Returns whether the greeting has arrived. `text` receives everything that was read.
async fn read_greeting(stdout: &mut BufReader<ChildStdout>, text: &mut Vec<u8>) -> bool {
    let mut start = stdout.take(MAX_TEXT_BYTES);
    while start.read_until(b'\n', text).await.is_ok_and(|count| count > 0) {
        if text.ends_with(RELAY_GREETING.as_bytes()) {
            return true;
        }
    }
    false
}

/// Reads the error output into `text` while `work` runs, so that ssh never blocks on it.
async fn collecting<T>(
    stderr: &mut (impl AsyncRead + Unpin),
    text: &mut Vec<u8>,
    work: impl Future<Output = T>,
) -> T {
    let collect = async {
        let mut start = (&mut *stderr).take(MAX_TEXT_BYTES);
        while start.read_buf(text).await.is_ok_and(|count| count > 0) {}
        let _discarded = copy(stderr, &mut sink()).await;
        std::future::pending().await
    };
    tokio::select! {
        biased;
        never = collect => never,
        result = work => result,
    }
}

/// Interprets the exit of ssh before the greeting. `status` is `None` if a signal has ended it.
fn classify(status: Option<i32>, text: &str) -> LoginError {
    let no_agent = i32::from(Exit::NoAgent.code());
    let (is_refused, summary) = match status {
        None => (false, "ssh was killed".to_owned()),
        Some(SSH_FAILED) => (is_refusal(text), "ssh failed".to_owned()),
        Some(status) => {
            let is_temporary = [no_agent, NO_LOGINS].contains(&status);
            (!is_temporary, format!("the remote command exited with status {status}"))
        }
    };
    let reason = with_quote(summary, text);
    if is_refused { LoginError::Refused(reason) } else { LoginError::Unreachable(reason) }
}

/// Appends the output of ssh and the host to `summary`, on one line.
fn with_quote(summary: String, text: &str) -> String {
    let lines = text.lines().filter(|line| line.contains(char::is_alphabetic));
    // ssh frames its warning about a changed host key.
    let lines = lines.map(|line| line.trim_matches(['@', ' ', '\r', '\t']).chars().take(MAX_LINE_CHARS));
    let mut lines: Vec<String> = lines.map(Iterator::collect).collect();
    if lines.len() > LAST_LINES + 1 {
        lines.drain(2..lines.len() - LAST_LINES);
        "...".clone_into(&mut lines[1]);
    }
    if lines.is_empty() { summary } else { format!("{summary}: {}", plain::one_line(&lines.join(" "))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failure_that_needs_an_administrator_is_a_refusal() {
        for (status, text, is_refused) in [
            (255, "root@h1: Permission denied (publickey).", true),
            (255, "a@jump: Permission denied (publickey).\nConnection closed by UNKNOWN port 65535", true),
            (255, "Received disconnect from ::1 port 22:2: Too many authentication failures", true),
            (255, "Host key verification failed.", true),
            (1, "sudo: a password is required", true),
            (127, "sh: 1: exec: musterctl: not found", true),
            (142, "Please login as the user \"debian\" rather than the user \"root\".", true),
            (255, "ssh: connect to host h1 port 22: Connection timed out", false),
            (255, "ssh: connect to host h1 port 22: Permission denied", false),
            (255, "kex_exchange_identification: read: Connection reset by peer", false),
            (254, "System is going down.", false),
            (69, "cannot connect to the agent", false),
        ] {
            let error = classify(Some(status), text);
            assert_eq!(matches!(error, LoginError::Refused(_)), is_refused, "{error:?}");
        }
    }

    #[test]
    fn a_long_output_is_quoted_in_part_and_without_control_characters() {
        let quote = |text| with_quote("failed".to_owned(), text);
        assert_eq!(quote("\n@@@\n"), "failed");
        assert_eq!(quote("@ a @\r\nb\nc\nd\ne\nf\ng\n"), "failed: a ... d e f g");
        assert!(!quote("a\x1b[2Kb").contains('\x1b'));
    }
}

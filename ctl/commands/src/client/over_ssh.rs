//! Connects to an agent's socket through ssh and `musterctl relay`, for hosts whose agents listen only on a private network.

use std::io;
use std::os::fd::OwnedFd;
use std::process::Stdio;

use hyper_util::rt::TokioIo;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::UnixStream;

use crate::ssh::{Destination, Prompts};

/// The line that `musterctl relay` prints once it has reached the agent.
pub const RELAY_GREETING: &str = "muster relay 1\n";
const REMOTE_COMMAND: &str = r#"sh -c '[ "$(id -u)" = 0 ] || sudo="sudo -n"; exec $sudo musterctl relay'"#;
/// The most text that is read before the greeting, such as the output of a login script, and from the error output.
const MAX_TEXT_BYTES: u64 = 64 << 10;

/// Starts ssh, which exits when the stream is closed.
pub(super) async fn connect(destination: Destination) -> io::Result<TokioIo<BufReader<UnixStream>>> {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    let mut stream = BufReader::new(UnixStream::from_std(ours)?);
    // The command is dropped at once, because its copies of the socket would hide the exit of ssh.
    let mut ssh = destination
        .command(Prompts::Forbidden, &[])
        .arg(REMOTE_COMMAND)
        .stdin(OwnedFd::from(theirs.try_clone()?))
        .stdout(OwnedFd::from(theirs))
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| io::Error::other(format!("cannot run ssh: {}", error.kind())))?;
    let (mut text, mut start) = (Vec::new(), (&mut stream).take(MAX_TEXT_BYTES));
    while start.read_until(b'\n', &mut text).await? > 0 {
        if text.ends_with(RELAY_GREETING.as_bytes()) {
            tokio::spawn(async move { ssh.wait().await });
            return Ok(TokioIo::new(stream));
        }
    }
    let mut errors = Vec::new();
    if let Some(stderr) = ssh.stderr.take() {
        stderr.take(MAX_TEXT_BYTES).read_to_end(&mut errors).await?;
    }
    let errors = String::from_utf8_lossy(&errors);
    let cause = errors.lines().find(|line| line.contains(char::is_alphabetic));
    Err(io::Error::other(cause.unwrap_or("ssh has exited").trim().to_owned()))
}

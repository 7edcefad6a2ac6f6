//! Runs a fence agent. The interface is that of the ClusterLabs fence agents: `name=value` lines on standard input, and the
//! result in the exit status.

use std::path::Path;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use futures::future::{FusedFuture, FutureExt, join3};
use muster_cluster::secrets::{self, Keyring};
use muster_core::id::NodeName;
use muster_core::state::State;
use muster_core::state::fence::{AGENT_DIRECTORIES, DeviceConfig};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, ChildStdin, Command};
use tokio::time::timeout;

/// The output that is kept of each stream. The rest is read and discarded.
const MAX_OUTPUT_BYTES: u64 = 64 * 1024;
/// The end of the output that is quoted in a failure.
const MAX_QUOTED_BYTES: usize = 400;
/// How long output is still read after the agent has exited. A process that left its group may keep the pipes open.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);
/// The exit status of the action `status` for a plug that is on.
const STATUS_ON: i32 = 0;
/// The exit status of the action `status` for a plug that is off.
const STATUS_OFF: i32 = 2;
/// The replacement of a secret in quoted output.
const REDACTED: &str = "[secret]";

/// The position of a plug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Position {
    On,
    Off,
}

/// Switches a node's plug, and reads its position back.
///
/// # Errors
/// The cause, free of secrets and control characters.
pub(super) async fn switch(
    (state, keyring): (&State, &Keyring),
    config: &DeviceConfig,
    node: &NodeName,
    position: Position,
) -> Result<(), String> {
    let mut opened = Vec::new();
    for (parameter, name) in &config.secrets {
        let secret = state.secrets.get(name).ok_or_else(|| format!("secret {name} does not exist"))?;
        let value = secrets::open(state, keyring, name, secret).map_err(|error| error.to_string())?;
        opened.push((parameter, name, value));
    }
    let mut hidden = Vec::new();
    for (parameter, name, value) in &opened {
        // A line break would start another parameter.
        let value = str::from_utf8(value).ok().filter(|value| !value.contains(char::is_control));
        let unusable = || format!("secret {name} contains a line break or another control character");
        hidden.push((parameter.as_str(), value.ok_or_else(unusable)?));
    }
    let plug = config.plugs.get(node).ok_or_else(|| format!("the device does not name node {node}"))?;
    let plain = config.parameters.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let plug = (!plug.is_empty()).then_some(("plug", plug.as_str()));
    let agent = Agent {
        config,
        parameters: plain.chain(hidden.iter().copied()).chain(plug).collect(),
        secrets: hidden.iter().map(|(_, value)| *value).collect(),
    };
    agent.switch(position).await
}

/// A fence agent with its input for one node.
struct Agent<'a> {
    config: &'a DeviceConfig,
    parameters: Vec<(&'a str, &'a str)>,
    secrets: Vec<&'a str>,
}

/// The result of one action.
struct Finished {
    /// `None` after a timeout.
    status: Option<ExitStatus>,
    /// The end of the output, safe to store and show.
    output: String,
}

impl Agent<'_> {
    async fn switch(&self, position: Position) -> Result<(), String> {
        let (action, wanted, opposite) = match position {
            Position::On => ("on", STATUS_ON, STATUS_OFF),
            Position::Off => ("off", STATUS_OFF, STATUS_ON),
        };
        let switched = self.run(action).await?;
        if !switched.status.is_some_and(|status| status.success()) {
            return Err(self.failure(action, &switched));
        }
        let read = self.run("status").await?;
        match read.status.and_then(|status| status.code()) {
            Some(code) if code == wanted => Ok(()),
            Some(code) if code == opposite => {
                Err(format!("action {action} succeeded, but action status does not report {action}"))
            }
            _ => Err(self.failure("status", &read)),
        }
    }

    fn failure(&self, action: &str, finished: &Finished) -> String {
        let how = match finished.status {
            Some(status) => format!("failed ({status})"),
            None => format!("timed out after {:?}", self.config.timeout),
        };
        let separator = if finished.output.is_empty() { "" } else { ": " };
        format!("action {action} {how}{separator}{}", finished.output)
    }

    async fn run(&self, action: &str) -> Result<Finished, String> {
        let mut child = spawn(self.config)?;
        let group = ProcessGroup::of(&child);
        let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
        let waited = {
            let input = self.write_input(child.stdin.take(), action);
            let outputs =
                (collect(child.stdout.take(), &mut stdout), collect(child.stderr.take(), &mut stderr));
            let mut streams = pin!(join3(input, outputs.0, outputs.1).fuse());
            let mut exit = pin!(timeout(self.config.timeout, child.wait()));
            let waited = loop {
                tokio::select! {
                    waited = &mut exit => break waited,
                    // An agent may exit without reading its input, so only its exit status counts.
                    _ = &mut streams => {}
                }
            };
            drop(group);
            if !streams.is_terminated() {
                let _drained = timeout(DRAIN_TIMEOUT, streams).await;
            }
            waited
        };
        let status =
            waited.ok().transpose().map_err(|error| format!("cannot wait for the agent: {error}"))?;
        let output = if stderr.trim_ascii().is_empty() { stdout } else { stderr };
        Ok(Finished { status, output: quote(&output, &self.secrets) })
    }

    async fn write_input(&self, stdin: Option<ChildStdin>, action: &str) -> std::io::Result<()> {
        let Some(mut stdin) = stdin else { return Ok(()) };
        for &(name, value) in &self.parameters {
            for part in [name, "=", value, "\n"] {
                stdin.write_all(part.as_bytes()).await?;
            }
        }
        stdin.write_all(format!("action={action}\n").as_bytes()).await
    }
}

#[allow(
    clippy::disallowed_methods,
    reason = "a fence agent belongs to the leadership, not to a slot of the guard"
)]
fn spawn(config: &DeviceConfig) -> Result<Child, String> {
    let missing = || format!("{} is not installed on the leader; install it on every voter", config.agent);
    let path = config.agent_paths().into_iter().find(|path| Path::new(path).is_file()).ok_or_else(missing)?;
    let mut command = Command::new(&path);
    command.env_clear().env("PATH", AGENT_DIRECTORIES.join(":")).env("LC_ALL", "C.UTF-8").current_dir("/");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.process_group(0).kill_on_drop(true);
    command.spawn().map_err(|error| format!("cannot run {path}: {error}"))
}

/// Kills an agent's process group when dropped, which includes tools such as `ipmitool` or `ssh` that the agent started.
struct ProcessGroup(Option<Pid>);

impl ProcessGroup {
    fn of(leader: &Child) -> Self {
        Self(leader.id().and_then(|id| i32::try_from(id).ok()).map(Pid::from_raw))
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // This fails if the group is already empty.
        let _killed = self.0.map(|group| killpg(group, Signal::SIGKILL));
    }
}

async fn collect(stream: Option<impl AsyncRead + Unpin>, kept: &mut Vec<u8>) -> std::io::Result<()> {
    let Some(stream) = stream else { return Ok(()) };
    let mut limited = stream.take(MAX_OUTPUT_BYTES);
    while limited.read_buf(kept).await? > 0 {}
    if limited.limit() == 0 {
        // The last line is incomplete, and could end with a part of a secret.
        kept.truncate(kept.iter().rposition(|byte| *byte == b'\n').unwrap_or(0));
    }
    tokio::io::copy(&mut limited.into_inner(), &mut tokio::io::sink()).await.map(drop)
}

/// Returns the end of an agent's output as one line without secrets and control characters.
fn quote(output: &[u8], secrets: &[&str]) -> String {
    let mut text = String::from_utf8_lossy(output).into_owned();
    // Agents strip white space and quotes from a value. The longest goes first, because it may contain another secret.
    let mut secrets: Vec<&str> = secrets.iter().map(|secret| secret.trim().trim_matches('"')).collect();
    secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    for secret in secrets.into_iter().filter(|secret| !secret.is_empty()) {
        text = text.replace(secret, REDACTED);
    }
    let words = text.split(|c: char| c.is_control() || c.is_whitespace()).filter(|word| !word.is_empty());
    let line = words.collect::<Vec<_>>().join(" ");
    match (line.len().saturating_sub(MAX_QUOTED_BYTES)..).find(|at| line.is_char_boundary(*at)) {
        Some(start @ 1..) => format!("... {}", &line[start..]),
        _ => line,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_output_has_no_secrets_or_control_characters() {
        let output = b"login abc-def failed\r\n\x1b[2Jtried abc\n";
        assert_eq!(quote(output, &["abc", " \"abc-def\" "]), "login [secret] failed [2Jtried [secret]");
    }

    #[test]
    fn long_output_is_cut_at_a_character_boundary() {
        let quoted = quote(format!("{}end", "é".repeat(1000)).as_bytes(), &[]);
        assert!(
            quoted.starts_with("... é") && quoted.ends_with("end") && quoted.len() <= MAX_QUOTED_BYTES + 4
        );
    }

    #[tokio::test]
    async fn a_line_that_exceeds_the_limit_is_dropped_whole() {
        let (text, mut kept) = (format!("first\n{}", "x".repeat(100_000)), Vec::new());
        collect(Some(text.as_bytes()), &mut kept).await.unwrap();
        assert_eq!(kept, b"first");
    }
}

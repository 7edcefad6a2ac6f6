//! Runs a fence agent. The interface is that of the ClusterLabs fence agents: `name=value` lines on standard input, and the
//! result in the exit status.

use std::path::Path;

use muster_api::subprocess::{Finished, Process};
use muster_cluster::secrets::{self, Keyring};
use muster_core::id::NodeName;
use muster_core::state::State;
use muster_core::state::fence::{AGENT_DIRECTORIES, DeviceConfig};
use tokio::process::Command;

/// The exit status of the action `status` for a plug that is on.
const STATUS_ON: i32 = 0;
/// The exit status of the action `status` for a plug that is off.
const STATUS_OFF: i32 = 2;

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
    state: &State,
    keyring: &Keyring,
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

    let mut parameters: Vec<(&str, &str)> =
        config.parameters.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    let mut secret_values = Vec::new();
    for (parameter, name, value) in &opened {
        // A line break would start another parameter.
        let text = str::from_utf8(value).ok().filter(|text| !text.contains(char::is_control));
        let Some(text) = text else {
            return Err(format!("secret {name} contains a line break or another control character"));
        };
        parameters.push((parameter.as_str(), text));
        secret_values.push(text);
    }

    let plug = config.plugs.get(node).ok_or_else(|| format!("the device does not name node {node}"))?;
    if !plug.is_empty() {
        parameters.push(("plug", plug.as_str()));
    }

    let agent = Agent { config, parameters, secrets: secret_values };
    agent.switch(position).await
}

/// A fence agent with its input for one node.
struct Agent<'a> {
    config: &'a DeviceConfig,
    parameters: Vec<(&'a str, &'a str)>,
    /// The values that must not appear in a message.
    secrets: Vec<&'a str>,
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

        // R20: the success of the action alone is no evidence.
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
        let lines = self.parameters.iter().copied().chain([("action", action)]);
        let input: Vec<&str> = lines.flat_map(|(name, value)| [name, "=", value, "\n"]).collect();

        let finished = spawn(self.config)?.finish(&input, self.config.timeout, &self.secrets).await;
        finished.map_err(|error| format!("cannot wait for the agent: {error}"))
    }
}

#[allow(
    clippy::disallowed_methods,
    reason = "a fence agent belongs to the leadership, not to a slot of the guard"
)]
fn spawn(config: &DeviceConfig) -> Result<Process, String> {
    let missing = || format!("{} is not installed on the leader; install it on every voter", config.agent);
    let path = config.agent_paths().into_iter().find(|path| Path::new(path).is_file()).ok_or_else(missing)?;

    let mut command = Command::new(&path);
    command.env_clear().env("PATH", AGENT_DIRECTORIES.join(":")).env("LC_ALL", "C.UTF-8").current_dir("/");
    Process::spawn(command).map_err(|error| format!("cannot run {path}: {error}"))
}

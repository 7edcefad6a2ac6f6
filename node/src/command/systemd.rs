//! `--now`: writes the configuration and starts the systemd units.

mod witness;

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::CommandError;
use crate::node::NodeError;
use muster_config::{Config, DEFAULT_PATH};
use witness::Witness;

/// How long the node may take to be in.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const UNITS: [&str; 3] = ["muster-guard.service", "muster.service", "muster-handoff.service"];
/// The options of `journalctl` that select the logs of the agent and the guard.
const JOURNAL_OPTIONS: &str = "-u muster -u muster-guard";

/// Whether systemd runs this host.
///
/// # Errors
/// When it doesn't.
pub(super) fn check() -> Result<(), CommandError> {
    if Path::new("/run/systemd/system").is_dir() { Ok(()) } else { Err(CommandError::NoSystemd) }
}

/// What the example says of the addresses to listen on.
const EXAMPLE_LISTEN: &str = "[\"127.0.0.1:7420\"]";

/// Writes a configuration with the defaults spelled out, if there is none. It listens on `own`, if that is known.
/// For the file of a witness instance, also creates the instance's user.
///
/// # Errors
/// When it can't be written, or does not suit the units of a witness.
pub(super) fn write_missing_config(path: Option<&Path>, own: Option<SocketAddr>) -> Result<(), CommandError> {
    let path = path.unwrap_or(Path::new(DEFAULT_PATH));
    if let Some(witness) = Witness::of_file(path)? {
        return witness.prepare(own.map(|own| own.ip()));
    }
    if path.exists() {
        return Ok(());
    }
    let failed = |source| CommandError::WriteConfig { path: path.to_owned(), source };
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent).map_err(failed)?;
    }
    std::fs::write(path, example(own)).map_err(failed)?;
    super::say(&format!("wrote {}", path.display()));
    Ok(())
}

fn example(own: Option<SocketAddr>) -> String {
    let text = include_str!("../../../deploy/agent.toml");
    match own {
        Some(own) => text.replacen(EXAMPLE_LISTEN, &format!("[\"{own}\"]"), 1),
        None => text.to_owned(),
    }
}

/// Returns whether the configuration belongs to an instance of `muster@.service`.
pub(super) fn is_witness_instance(config: &Config) -> bool {
    Witness::of_config(config).is_some()
}

/// Enables and starts the units, and waits until the node is in.
///
/// # Errors
/// What systemctl says, or what is still missing.
pub(super) async fn start(config: &Config) -> Result<(), CommandError> {
    let name = config.node_name().map_err(NodeError::from)?.to_string();
    let Some(witness) = Witness::of_config(config) else {
        enable(&UNITS)?;
        super::local::wait_alive(config, &name, START_TIMEOUT).await?;
        super::say(&format!("node {name} is up; check it with: musterctl status"));
        return Ok(());
    };
    witness.reset_owner()?;
    enable(&[&witness.unit()])?;
    super::local::wait_alive(config, &name, START_TIMEOUT).await.map_err(|error| match error {
        CommandError::TimedOut(text) => {
            CommandError::TimedOut(text.replace(JOURNAL_OPTIONS, &witness.journal_options()))
        }
        other => other,
    })?;
    super::say(&format!(
        "witness {name} is up as {}; check it with: musterctl --endpoint unix:{} status",
        witness.unit(),
        config.api_socket().display()
    ));
    Ok(())
}

/// Enables and starts the units.
fn enable(units: &[&str]) -> Result<(), CommandError> {
    run("systemctl", &[&["enable", "--now"], units].concat())
        .map_err(|detail| CommandError::Systemctl { detail })
}

/// Runs a systemd tool, and returns its error output if it fails.
#[allow(clippy::disallowed_methods, reason = "units and users are set up once, at an operator's request")]
fn run(program: &str, args: &[&str]) -> Result<(), String> {
    let output = Command::new(program).args(args).output().map_err(|error| error.to_string())?;
    if output.status.success() {
        return Ok(());
    }
    Err(String::from_utf8_lossy(&output.stderr).trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_configuration_that_is_written_names_the_hosts_own_address() {
        let read =
            |own| muster_config::read(Path::new(DEFAULT_PATH), &example(own), &[]).unwrap().node.listen;
        let own: SocketAddr = "10.0.0.2:7420".parse().unwrap();
        assert_eq!(read(Some(own)), [own]);
        assert!(read(None)[0].ip().is_loopback());
    }
}

//! `--now`: writes the configuration and starts the systemd units.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::CommandError;
use crate::node::NodeError;
use muster_config::{Config, DEFAULT_PATH};

/// How long the node may take to be in.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const UNITS: [&str; 3] = ["muster-guard.service", "muster.service", "muster-handoff.service"];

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
///
/// # Errors
/// When it can't be written.
pub(super) fn write_missing_config(path: Option<&Path>, own: Option<SocketAddr>) -> Result<(), CommandError> {
    let path = path.unwrap_or(Path::new(DEFAULT_PATH));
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

/// Enables and starts the units, and waits until the node is in.
///
/// # Errors
/// What systemctl says, or what is still missing.
pub(super) async fn start(config: &Config) -> Result<(), CommandError> {
    enable()?;
    let name = config.node_name().map_err(NodeError::from)?.to_string();
    super::local::wait_alive(config, &name, START_TIMEOUT).await?;
    super::say(&format!("node {name} is up; check it with: musterctl status"));
    Ok(())
}

/// Enables and starts the units.
#[allow(
    clippy::disallowed_methods,
    reason = "systemctl is how units are enabled, once, at an operator's wish"
)]
fn enable() -> Result<(), CommandError> {
    let output = Command::new("systemctl").arg("enable").arg("--now").args(UNITS).output();
    let output = output.map_err(|source| CommandError::Systemctl { detail: source.to_string() })?;
    if output.status.success() {
        return Ok(());
    }
    Err(CommandError::Systemctl { detail: String::from_utf8_lossy(&output.stderr).trim().to_owned() })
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

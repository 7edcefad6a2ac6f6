//! `--now`: writes the configuration and starts or stops the systemd units.

mod witness;

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::CommandError;
use crate::node::NodeError;
use muster_base::subprocess::run_unlimited;
use muster_config::{Config, DEFAULT_PATH};
use muster_storage::directory;
use witness::Witness;

/// How long the node may take to become alive in the cluster.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const AGENT_UNIT: &str = "muster.service";
const UNITS: [&str; 3] = ["muster-guard.service", AGENT_UNIT, "muster-handoff.service"];
/// The options of `journalctl` that select the logs of the agent and the guard.
const JOURNAL_OPTIONS: &str = "-u muster -u muster-guard";

/// Checks that systemd manages this host.
///
/// # Errors
/// If it does not.
pub(super) fn check() -> Result<(), CommandError> {
    if Path::new("/run/systemd/system").is_dir() { Ok(()) } else { Err(CommandError::NoSystemd) }
}

/// The configuration with its defaults spelled out.
pub(super) const SAMPLE: &str = include_str!("../../../deploy/agent.toml");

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
    write_config(path, &example(own))
}

/// Writes a configuration file, and creates its directory.
pub(super) fn write_config(path: &Path, text: &str) -> Result<(), CommandError> {
    let failed = |source| CommandError::WriteConfig { path: path.to_owned(), source };
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent).map_err(failed)?;
    }
    std::fs::write(path, text).map_err(failed)?;
    super::print_line(&format!("wrote {}", path.display()));
    Ok(())
}

fn example(own: Option<SocketAddr>) -> String {
    own.map_or_else(|| SAMPLE.to_owned(), |own| super::listen::with_listen(SAMPLE, own))
}

/// Returns whether the file configures an instance of `muster@.service`.
pub(super) fn is_witness_file(path: &Path) -> Result<bool, CommandError> {
    Ok(Witness::of_file(path)?.is_some())
}

/// Returns whether the configuration belongs to an instance of `muster@.service`.
pub(super) fn is_witness_instance(config: &Config) -> bool {
    Witness::of_config(config).is_some()
}

/// Enables and starts the units, and waits until the node is alive in the cluster.
///
/// # Errors
/// The error of systemctl, or the condition that was not met.
pub(super) async fn start(config: &Config) -> Result<(), CommandError> {
    let name = config.node_name().map_err(NodeError::from)?.to_string();
    let Some(witness) = Witness::of_config(config) else {
        enable(&UNITS)?;
        super::local::wait_alive(config, &name, START_TIMEOUT, JOURNAL_OPTIONS).await?;
        super::print_line(&format!("node {name} is up; check it with: musterctl status"));
        return Ok(());
    };
    witness.reset_owner()?;
    enable(&[&witness.unit()])?;
    super::local::wait_alive(config, &name, START_TIMEOUT, &witness.journal_options()).await?;
    super::print_line(&format!(
        "witness {name} is up as {}; check it with: musterctl --endpoint unix:{} status",
        witness.unit(),
        config.api_socket().display()
    ));
    Ok(())
}

/// Enables and starts the units.
fn enable(units: &[&str]) -> Result<(), CommandError> {
    run("systemctl", &[&["enable", "--now"], units].concat())
        .map_err(|detail| CommandError::Systemctl { action: "start", detail })
}

/// Stops and disables the units.
pub(super) fn disable(config: &Config) -> Result<(), CommandError> {
    let witness = Witness::of_config(config).map(|witness| witness.unit());
    let units = witness.as_deref().map_or_else(|| UNITS.to_vec(), |unit| vec![unit]);
    run("systemctl", &[&["disable", "--now"], units.as_slice()].concat())
        .map_err(|detail| CommandError::Systemctl { action: "stop", detail })
}

/// An agent whose unit was stopped for a recovery. Dropping it starts the unit again, so that a refused recovery leaves the
/// agent running.
pub(super) struct StoppedAgent<'a> {
    config: &'a Config,
    unit: String,
}

impl<'a> StoppedAgent<'a> {
    /// Stops the agent's unit. Returns `None` if it is not active.
    pub(super) fn stop(config: &'a Config) -> Result<Option<Self>, CommandError> {
        let unit = Witness::of_config(config).map_or_else(|| AGENT_UNIT.to_owned(), |witness| witness.unit());
        if run("systemctl", &["is-active", "--quiet", &unit]).is_err() {
            return Ok(None);
        }
        super::print_line(&format!("stopping {unit}; its tasks keep running"));
        run("systemctl", &["stop", &unit])
            .map_err(|detail| CommandError::Systemctl { action: "stop", detail })?;
        Ok(Some(Self { config, unit }))
    }

    fn restart(&self) -> Result<(), CommandError> {
        // No agent can start while `recover --follow` is unfinished.
        if directory::identity_in(&self.config.node.data_dir).map_err(NodeError::from)?.is_none()
            || run("systemctl", &["is-active", "--quiet", &self.unit]).is_ok()
        {
            return Ok(());
        }
        super::print_line(&format!("starting {} again", self.unit));
        Witness::of_config(self.config).map_or(Ok(()), |witness| witness.reset_owner())?;
        run("systemctl", &["start", &self.unit])
            .map_err(|detail| CommandError::Systemctl { action: "start", detail })
    }
}

impl Drop for StoppedAgent<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.restart() {
            super::note(&error.to_string());
        }
    }
}

/// Runs a systemd tool, and returns its error output if it fails.
#[allow(clippy::disallowed_methods, reason = "units and users are set up once, at an operator's request")]
fn run(program: &str, args: &[&str]) -> Result<(), String> {
    let output = run_unlimited(Command::new(program).args(args)).map_err(|error| error.to_string())?;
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

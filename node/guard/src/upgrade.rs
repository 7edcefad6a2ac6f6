//! `muster guard --upgrade`: asks the running guard to re-execute itself as this binary, and reports the result.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::client::{Client, ClientError};
use crate::protocol::{ClientRole, Refusal, Request};
use crate::report::report;

/// Must exceed the ten seconds that the guard allows the new binary for `--check-handover`.
const ANSWER_TIME: Duration = Duration::from_secs(30);

/// Upgrades the guard that owns `run_dir`. Succeeds once it runs this binary or, if it is too old to reply, has been sent SIGHUP.
pub(crate) fn run(run_dir: &Path) -> ExitCode {
    match ask(run_dir) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let source = std::error::Error::source(&error).map(|source| format!(": {source}"));
            report!("the guard was not upgraded and keeps running: {error}{}", source.unwrap_or_default());
            ExitCode::FAILURE
        }
    }
}

fn ask(run_dir: &Path) -> Result<(), ClientError> {
    let exe = std::env::current_exe().map_err(ClientError::Io)?.display().to_string();
    // Connect as an observer, so that the agent's connection keeps its role.
    let (mut client, _) = Client::connect(&run_dir.join("guard.sock"), ClientRole::Observer)?;
    client.set_timeout(Some(ANSWER_TIME))?;
    match client.call(Request::Reload { exe }) {
        Err(ClientError::Refused(Refusal::NotAgent)) => signal(run_dir).map_err(ClientError::Io),
        outcome => outcome.map(drop),
    }
}

/// Sends SIGHUP. An older guard accepts an upgrade only from its agent or by this signal, and reports the result only in its log.
fn signal(run_dir: &Path) -> std::io::Result<()> {
    let pid = std::fs::read_to_string(run_dir.join("guard.pid"))?;
    let pid = pid.trim().parse().map_err(|_| std::io::Error::from(std::io::ErrorKind::InvalidData))?;
    kill(Pid::from_raw(pid), Signal::SIGHUP)?;
    report!("the running guard is too old to report the result; see its log for whether it was upgraded");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_guard_is_upgraded_by_sighup() {
        // The child inherits the mask, so the signal stays pending and can be observed.
        nix::sys::signal::SigSet::from(Signal::SIGHUP).thread_block().unwrap();
        let (run, guard) = (tempfile::tempdir().unwrap(), crate::fixture::idle(0));
        std::fs::write(run.path().join("guard.pid"), format!("{guard}\n")).unwrap();
        signal(run.path()).unwrap();
        assert!(
            std::fs::read_to_string(format!("/proc/{guard}/status"))
                .unwrap()
                .contains("ShdPnd:\t0000000000000001")
        );
    }
}

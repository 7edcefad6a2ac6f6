//! `muster guard --upgrade`: asks the running guard to re-execute itself as this binary, and reports the result.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use crate::client::{Client, ClientError};
use crate::protocol::{ClientRole, Request};
use crate::report::report;

/// Must exceed the ten seconds that the guard allows the new binary for `--check-handover`.
const ANSWER_TIME: Duration = Duration::from_secs(30);

/// Upgrades the guard that owns `run_dir`. Succeeds once it runs this binary.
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
    client.call(Request::Reload { exe }).map(drop)
}

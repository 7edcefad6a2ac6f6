//! Sends this host's requests to the store of the backup repository.

use std::time::Duration;

use muster_runners::backup::store::SUBCOMMAND;
pub use muster_runners::backup::store::{PROBE_TIME, Request, Response, StateFile};

use super::AgentHandle;
use crate::driver::one_shot::OneShot;

/// Extra time for the program to report that its own limit has expired.
const SLACK: Duration = Duration::from_secs(5);

impl AgentHandle {
    /// Performs a request under the guard.
    ///
    /// # Errors
    /// The cause and the remedy, without credentials.
    pub async fn use_store(&self, request: &Request) -> Result<Response, String> {
        let run_dir = self.run_dir.as_deref().ok_or("this host runs no programs")?;
        // A backup that hangs must not delay the probe of new keys.
        let (kind, subject) = match request {
            Request::Probe { token, .. } | Request::EndProbe { token, .. } => ("store-probe", token),
            Request::FetchState { access, .. } => ("store-read", &access.path),
            Request::SaveState { access, .. } | Request::DeleteLineage { access } => {
                ("store-write", &access.path)
            }
        };
        let subject = &format!("{} {subject}", request.access().location.url);
        let limit = request.limit() + SLACK;
        let program = OneShot {
            guard: &self.guard,
            run_dir,
            subcommand: SUBCOMMAND,
            kind,
            subject,
            among_mounts: None,
            limit,
        };
        let cause = match program.run(request).await {
            Ok(Ok(response)) => return response,
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        Err(format!("cannot run 'muster {SUBCOMMAND}': {cause}; see the log of muster-guard"))
    }
}

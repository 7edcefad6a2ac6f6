//! Runs the container probe under the guard, because it needs a PID namespace and raw sockets.

use std::io::ErrorKind;
use std::time::Duration;

use muster_runners::container::probe::{self, Answer, Request, Unknown};
use muster_runners::engine::Kind;

use super::AgentHandle;
use crate::driver::one_shot::OneShot;
use crate::driver::under_guard::reason;

/// The program's own limit, and the time to find the engine and to remove the container.
const LIMIT: Duration = probe::TIME_LIMIT.saturating_add(Duration::from_secs(20));
/// The length of a container's ID. It would take the place of the cause in a message of limited length.
const ID_DIGITS: usize = 64;

impl AgentHandle {
    /// Tests the engine of this kind with a container.
    ///
    /// # Errors
    /// If the probe has no result.
    pub async fn probe_container(&self, engine: Kind, request: &Request) -> Answer {
        let untested = |why: &dyn std::fmt::Display| Unknown::Untested(why.to_string());
        let program = OneShot {
            guard: &self.guard,
            run_dir: self.run_dir.as_deref().ok_or_else(|| untested(&"this host runs no programs"))?,
            subcommand: probe::SUBCOMMAND,
            kind: "probe",
            subject: engine.name(),
            among_mounts: None,
            limit: LIMIT,
        };
        let mut findings = match program.run::<Answer>(request).await.map_err(|error| untested(&error))? {
            Ok(answer) => answer?,
            Err(error) if error.kind() == ErrorKind::TimedOut => return Err(Unknown::TimedOut),
            Err(error) => return Err(untested(&error)),
        };
        if let Some((_, error)) = &mut findings.failure {
            let is_id = |word: &str| word.chars().filter(char::is_ascii_hexdigit).count() == ID_DIGITS;
            let text = reason::cleaned(error);
            *error = Vec::from_iter(text.split(' ').filter(|word| !is_id(word))).join(" ");
        }
        Ok(findings)
    }
}

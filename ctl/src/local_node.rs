//! Finds the name of this host's node, without requiring a cluster.

use std::time::Duration;

use muster_commands::context::Endpoint;
use muster_commands::run::Run;

/// A local agent responds from its own state well within this time.
const AGENT_TIME: Duration = Duration::from_secs(3);

/// Asks the local agent. Without one, returns [`default_name`].
pub async fn name(run: Option<Run>) -> String {
    let is_local = |run: &Run| run.client.agents().0.iter().all(|it| matches!(it, Endpoint::Unix(_)));
    if let Some(mut run) = run.filter(is_local) {
        run.wait_at_most(AGENT_TIME);
        if let Ok(status) = run.client.get_status(true).await {
            return status.answered_by;
        }
    }
    default_name()
}

/// The name that an agent on this host would use by default.
fn default_name() -> String {
    let host = nix::unistd::gethostname().unwrap_or_default();
    host.to_string_lossy().split('.').next().unwrap_or_default().to_lowercase()
}

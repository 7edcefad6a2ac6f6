//! Removes the container networks of an instance that has left this host.
//!
//! This is not a clean-up of the guard: those run one after another, and a slow engine must not delay the removal of a virtual IP
//! or a mount.

use std::time::Duration;

use muster_runners::container::{instances_with_networks, release_networks};

const ATTEMPTS: u32 = 12;
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Resumes the removals that an earlier agent left unfinished. Networks that are in use stay.
pub(super) fn remove_unused() {
    for instance in instances_with_networks() {
        tokio::spawn(remove(instance));
    }
}

/// Networks that are left after the last attempt are removed when the next container starts.
pub(super) async fn remove(instance: String) {
    for attempt in 1..=ATTEMPTS {
        match release_networks(&instance).await {
            Ok(()) => return,
            Err(error) if attempt == ATTEMPTS => {
                tracing::warn!(%instance, %error, "cannot remove the container networks");
            }
            Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
}

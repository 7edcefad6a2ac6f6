//! Carries out fences while this node leads.

use muster_api::handles::Handles;
use tokio_util::sync::CancellationToken;

/// Runs until `stop`.
pub async fn run(_handles: Handles, stop: CancellationToken) {
    stop.cancelled().await;
}

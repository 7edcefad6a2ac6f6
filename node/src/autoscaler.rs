//! Samples the load of autoscaled services on the leader, and changes their counts.

use muster_api::handles::Handles;
use tokio_util::sync::CancellationToken;

pub(crate) async fn run(_handles: Handles, _stop: CancellationToken) {}

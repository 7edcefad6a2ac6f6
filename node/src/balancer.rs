//! Keeps this node's load balancer running, and sends it the endpoints of published ports.

use muster_api::handles::Handles;
use muster_config::Config;
use tokio_util::sync::CancellationToken;

pub(crate) async fn run(_config: Config, _handles: Handles, _stop: CancellationToken) {}

//! Takes this host out of a cluster that a disaster recovery has replaced (LEASES.md R19).

use std::path::Path;
use std::time::Duration;

use futures::StreamExt;
use muster_auth::notice::{self, VerifiedNotice};
use muster_auth::store::Store;
use muster_config::Config;
use muster_host::guard_link::door::GuardConnector;
use muster_storage::superseded::Superseded;

use super::{NodeError, Origin};
use crate::{guard_session, notices};

/// The time for which an unreachable peer can delay the start of an agent. A later notice still stops it.
const ASK_TIMEOUT: Duration = Duration::from_millis(250);
/// The time limit for passing the notice on.
const RELAY_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for which the agent waits for the guard's clean-up, which continues afterwards.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// Refuses to start if the directory is marked, or if a peer returns a notice. Runs before the agent votes or acknowledges.
pub(super) async fn check_at_start(config: &Config, origin: &Origin) -> Result<(), NodeError> {
    let data_dir = &config.node.data_dir;
    let guard = guard_session::local_guard(config);
    if let Some(superseded) = Superseded::read(data_dir)? {
        end_session(&guard).await;
        return Err(NodeError::Superseded(superseded));
    }
    let credentials = Store::new(data_dir).load()?;
    let mut peers = origin.seed.peers.clone();
    peers.extend(config.node.peers.iter().map(ToString::to_string));
    let mut replies = notices::exchange(peers.clone(), Vec::new(), ASK_TIMEOUT);
    while let Some((_, reply)) = replies.next().await {
        if let Some(notice) = notice::verify(&reply.notices, credentials.trust(), origin.incarnation) {
            accept(data_dir, &guard, &notice, peers).await;
            return Err(NodeError::Superseded(notice.superseded));
        }
    }
    Ok(())
}

/// Marks the directory, ends the guard's session, and passes the notice on: this node may know hosts that the recovered
/// cluster does not. The agent stops even if a step fails.
pub(super) async fn accept(
    data_dir: &Path,
    guard: &dyn GuardConnector,
    notice: &VerifiedNotice,
    peers: Vec<String>,
) {
    if let Err(error) = notice.superseded.write(data_dir) {
        tracing::error!(%error, why = %error.source, "cannot mark the data directory as superseded; do not start this agent again");
    }
    let relaying = notices::exchange(peers, notice.signed.to_vec(), RELAY_TIMEOUT).count();
    tokio::join!(end_session(guard), relaying);
}

async fn end_session(guard: &dyn GuardConnector) {
    super::stop_voter(guard).await;
    if let Err(error) = guard_session::end(guard, CLEAN_UP_TIMEOUT).await {
        tracing::error!(%error, "cannot confirm that the guard has ended its session");
    }
    if let Err(error) = guard_session::stop_balancer(guard).await {
        tracing::error!(%error, "cannot confirm that the load balancer is stopping; stop the guard");
    }
}

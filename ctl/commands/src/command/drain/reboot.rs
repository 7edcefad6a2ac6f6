//! `drain --reboot`: waits for a node's turn to reboot. The cluster decides; this only repeats the request.

use std::time::Duration;

use muster_core::state::reboot::MAX_WAIT;
use muster_proto::v1 as pb;
use tokio::time::{Instant, sleep};

use crate::failure::Failure;
use crate::run::{Run, TIMEOUT, find_node};

/// The interval between two queries. All hosts of a cluster may wait at once.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The outcome of one attempt.
enum Attempt {
    /// The drain has started.
    Granted(pb::PlanReply),
    /// The node waits, for this reason if it is known.
    Waiting(Option<String>),
}

/// Returns the plan of the drain once it has started.
///
/// # Errors
/// As for any call. After the node has begun to wait, a cluster that does not respond is awaited too: the host that has the turn
/// may be its leader, or its only voter.
pub(super) async fn take_turn(run: &mut Run, request: pb::DrainRequest) -> Result<pb::PlanReply, Failure> {
    // The cluster grants the turn after MAX_WAIT, which the last request must have time to find out.
    let limit = run.timeout.unwrap_or(MAX_WAIT + TIMEOUT);
    let deadline = Instant::now() + limit;
    let mut is_waiting = false;
    let mut reported = None;
    loop {
        run.client.set_limit(TIMEOUT.min(deadline - Instant::now()));
        let cause = match attempt(run, &request, is_waiting).await {
            Ok(Attempt::Granted(plan)) => return Ok(plan),
            Ok(Attempt::Waiting(cause)) => cause,
            Err(failure) if is_waiting && failure.is_unanswered() => {
                Some("the cluster does not respond".to_owned())
            }
            Err(failure) => return Err(failure),
        };
        is_waiting = true;
        if let Some(cause) = cause.filter(|cause| reported.as_ref() != Some(cause)) {
            run.out.note(&format!("{} waits for its turn to reboot: {cause}", request.node));
            reported = Some(cause);
        }
        if Instant::now() + 2 * POLL_INTERVAL >= deadline {
            let cause = reported.map(|cause| format!(" ({cause})")).unwrap_or_default();
            let waiting_for = vec![format!("the turn of {} to reboot{cause}", request.node)];
            return Err(Failure::TimedOut { limit, waiting_for, goes_on: false });
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Each request is a log entry, so a waiting node repeats it only when it has no obstacle.
async fn attempt(run: &mut Run, request: &pb::DrainRequest, is_waiting: bool) -> Result<Attempt, Failure> {
    if is_waiting && let Some(cause) = node(run, &request.node).await?.reboot_wait.and_then(obstacle) {
        return Ok(Attempt::Waiting(Some(cause)));
    }
    let plan = run.client.drain(request.clone()).await?;
    let node = node(run, &request.node).await?;
    Ok(match node.reboot_wait {
        None if node.drain.is_some() => Attempt::Granted(plan),
        wait => Attempt::Waiting(wait.and_then(obstacle)),
    })
}

fn obstacle(wait: pb::RebootWait) -> Option<String> {
    Some(wait.obstacle).filter(|cause| !cause.is_empty())
}

async fn node(run: &mut Run, name: &str) -> Result<pb::NodeStatus, Failure> {
    find_node(&run.client.get_status(false).await?, name).cloned()
}

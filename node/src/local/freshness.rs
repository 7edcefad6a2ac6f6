//! Determines until when this node's state counts as current, for the DNS server and the load balancer.
//!
//! The result is a deadline, so it also passes while this task or the whole agent is stalled. It is the earlier of two times:
//!
//! - one lease after the last contact with a leader;
//! - the end of this host's own lease. A leader that has lost its quorum keeps sending to the nodes on its side of a partition,
//!   but only a majority of voters renews a lease.

use std::time::Duration;

use muster_api::handles::Handles;
use muster_base::clock;
use muster_core::problem::Problem;
use muster_core::state::State;
use muster_core::time::Timing;
use muster_guard::protocol::LeasePhase;
use tokio::time::{Instant, timeout};

/// The number of times per lease that the deadline is extended, so that a few late rounds do not let it pass.
const ROUNDS_PER_LEASE: u32 = 8;
/// The longest time between two rounds. It bounds the delay until a node that has regained contact answers again.
const MAX_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the time between two calls of [`current_until`].
pub(crate) fn interval(handles: &Handles) -> Duration {
    (lease_of(&handles.published.state.borrow()) / ROUNDS_PER_LEASE).min(MAX_INTERVAL)
}

/// Returns whether the local state includes everything that happened before this agent started. That holds only for a state that
/// is read after this call.
pub(crate) fn has_caught_up(handles: &Handles) -> bool {
    let state = handles.published.state.borrow();
    if state.is_in_raft(handles.me) {
        handles.lease_voter.is_up_in(&state)
    } else {
        state.nodes.contains_key(&handles.me) && *handles.is_in_touch.borrow()
    }
}

/// Returns the deadline that follows `previous`; `None` until the state has been current once.
pub(crate) async fn current_until(handles: &Handles, previous: Option<Instant>) -> Option<Instant> {
    let state = handles.published.state.borrow().clone();
    let deadline = contact_deadline(handles, &state, previous, lease_of(&state)).await.or(previous)?;
    let by_lease = lease_deadline(handles, interval(handles)).await;
    Some(by_lease.map_or(deadline, |end| end.min(deadline)))
}

fn lease_of(state: &State) -> Duration {
    state.cluster.as_ref().map_or(Timing::LAN, |cluster| cluster.timing).ttl()
}

/// Returns `None` if the node is not following a leader now, or has not caught up with it.
async fn contact_deadline(
    handles: &Handles,
    state: &State,
    previous: Option<Instant>,
    lease: Duration,
) -> Option<Instant> {
    state.nodes.get(&handles.me)?;
    if handles.report.borrow().problems.iter().any(Problem::stops_the_log) {
        return None;
    }
    let now = clock::monotonic();
    if !state.is_in_raft(handles.me) {
        // The stream confirms contact only after it has caught up, and times out after half a lease of silence.
        return handles.is_in_touch.borrow().then_some(now + lease / 2);
    }
    let remaining = lease.checked_sub(handles.raft.since_leader_contact()?)?;
    let is_starting = previous.is_none() && !handles.lease_voter.is_up_in(state);
    if is_starting || handles.raft.status().apply_backlog().is_some() {
        return None;
    }
    if previous.is_none_or(|until| until <= now) {
        // The first heartbeat after an interruption arrives before the entries that were missed.
        timeout(remaining, handles.raft.recovered()).await.ok()?;
    }
    Some(now + remaining)
}

/// Returns `None` if the guard does not respond, which says nothing about the cluster.
async fn lease_deadline(handles: &Handles, patience: Duration) -> Option<Instant> {
    let asked = clock::monotonic();
    let lease = timeout(patience, handles.agent.status()).await.ok()?.lease?;
    let remaining_ms = if lease.phase == LeasePhase::Valid { lease.remaining_ms } else { 0 };
    Some(asked + Duration::from_millis(remaining_ms))
}

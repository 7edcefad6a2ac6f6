//! Starts and ends the wait for the hosts whose leases expired during a loss of the quorum (LEASES.md R13).

use std::time::Duration;

use muster_base::clock;
use muster_core::command::Command;
use muster_core::state::State;
use muster_core::state::pause::LeaseCommand;

use super::{Controller, Leading, PROPOSAL_REPEAT, Proposed};

/// The time that a host gets to reconnect and open a session. The instances of a host that failed during the outage stay ready
/// for this long.
const AWAIT_HOSTS_FOR: Duration = Duration::from_secs(3);
/// No host holds a lease if no heartbeat has arrived for this many heartbeat intervals.
const SILENT_INTERVALS: u32 = 4;

impl Controller {
    /// Starts the wait before sessions are closed, if all hosts have stopped sending heartbeats. When only some hosts have
    /// failed, the heartbeats of the others continue, even during an election. Suspended guards resume their heartbeats before
    /// the other hosts have new sessions, so the detector's evidence of an outage also starts the wait.
    pub(super) async fn await_hosts_after_outage(&self, state: &State, follows_outage: bool) {
        let Some(cluster) = &state.cluster else { return };

        let limit = Duration::from_millis(cluster.timing.heartbeat_ms.into()) * SILENT_INTERVALS;
        let is_silent = self.lease_voter.since_last_ack().is_none_or(|age| age >= limit);
        let is_awaited = state.live_sessions().all(|session| state.awaited_hosts.contains(&session.node));

        if (is_silent || follows_outage) && !is_awaited {
            let proposal = self.propose(Proposed::AwaitHosts, Command::Lease(LeaseCommand::AwaitHosts(true)));
            // A slow commit still precedes the proposals that follow.
            let _outcome = tokio::time::timeout(PROPOSAL_REPEAT, proposal).await;
        }
    }

    /// Ends the wait once it has lasted for [`AWAIT_HOSTS_FOR`] under this leader.
    pub(super) fn stop_awaiting_hosts(&self, leading: &mut Leading, state: &State) {
        let now = clock::monotonic();
        if state.awaited_hosts.is_empty() {
            leading.awaiting_since = None;
            return;
        }

        let since = *leading.awaiting_since.get_or_insert(now);
        if now - since >= AWAIT_HOSTS_FOR
            && leading.proposed.is_due(now, Proposed::AwaitHosts, PROPOSAL_REPEAT)
        {
            self.propose(Proposed::AwaitHosts, Command::Lease(LeaseCommand::AwaitHosts(false)));
        }
    }
}

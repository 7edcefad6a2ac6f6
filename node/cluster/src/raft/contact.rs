//! Determines whether the leader that openraft reports can still be assumed to lead. openraft keeps reporting the last
//! leader it knew, and a leader that has lost its quorum does not step down.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use muster_core::time::Timing;
use tokio::time::Instant;

use super::status::{RaftStatus, Role};
use muster_base::clock;

/// A leader is trusted for this many maximum election timeouts, plus one heartbeat, after its last contact. If there is a quorum,
/// a new leader has been elected by then.
const SILENT_ELECTIONS: u32 = 2;

/// When this node last responded to its leader.
pub(crate) struct Contact {
    patience: Duration,
    last_heard: Mutex<Option<Instant>>,
}

impl Contact {
    pub(super) fn new(timing: &Timing) -> Self {
        let election = Duration::from_millis(timing.raft_election_max_ms.into());
        let heartbeat = Duration::from_millis(timing.raft_heartbeat_ms.into());
        Self { patience: election * SILENT_ELECTIONS + heartbeat, last_heard: Mutex::new(None) }
    }

    /// Records a message from a node that this node accepts as its leader.
    pub(super) fn record(&self) {
        *self.last_heard.lock().unwrap_or_else(PoisonError::into_inner) = Some(clock::monotonic());
    }

    /// When the last message from a leader arrived.
    pub(super) fn last_heard(&self) -> Option<Instant> {
        *self.last_heard.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the leader in `status` has recently proved its leadership: by a message to this node or, if this node is the
    /// leader, by responses from a quorum.
    pub(super) fn confirms(&self, status: &RaftStatus) -> bool {
        match status.role {
            Role::Leader if status.is_only_voter() => true,
            Role::Leader => status.since_quorum_ack.is_some_and(|silence| silence <= self.patience),
            Role::Learner | Role::Follower | Role::Candidate | Role::Stopped => self.is_fresh(),
        }
    }

    /// The age of the evidence that [`Self::confirms`] evaluates.
    pub(super) fn age(&self, status: &RaftStatus) -> Option<Duration> {
        match status.role {
            Role::Leader if status.is_only_voter() => Some(Duration::ZERO),
            Role::Leader => status.since_quorum_ack,
            Role::Learner | Role::Follower | Role::Candidate | Role::Stopped => {
                self.last_heard().map(|at| clock::monotonic().saturating_duration_since(at))
            }
        }
    }

    /// Whether a message from a leader has arrived recently.
    pub(super) fn is_fresh(&self) -> bool {
        self.last_heard().is_some_and(|at| clock::monotonic().saturating_duration_since(at) <= self.patience)
    }
}

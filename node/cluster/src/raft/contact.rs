//! Determines whether the leader that openraft reports can still be assumed to lead. openraft keeps reporting the last
//! leader it knew, and a leader that has lost its quorum does not step down.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use muster_core::time::Timing;
use tokio::time::Instant;

use super::status::{RaftStatus, Role};
use muster_base::clock;

/// A leader is believed in for so many of the longest election timeouts, and one heartbeat, after its last sign of
/// life: where there is a quorum another one has been elected by then.
const SILENT_ELECTIONS: u32 = 2;

/// When this node last answered its leader.
pub(crate) struct Contact {
    patience: Duration,
    heard_at: Mutex<Option<Instant>>,
}

impl Contact {
    pub(super) fn new(timing: &Timing) -> Self {
        let election = Duration::from_millis(timing.raft_election_max_ms.into());
        let heartbeat = Duration::from_millis(timing.raft_heartbeat_ms.into());
        Self { patience: election * SILENT_ELECTIONS + heartbeat, heard_at: Mutex::new(None) }
    }

    /// The leader sent something, and this node accepted that it leads.
    pub(super) fn heard(&self) {
        *self.heard_at.lock().unwrap_or_else(PoisonError::into_inner) = Some(clock::monotonic());
    }

    /// When a leader last sent something.
    pub(super) fn heard_at(&self) -> Option<Instant> {
        *self.heard_at.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the leader that `status` names has shown lately that it leads: to this node, or, if this is the
    /// node, by the answers of a quorum.
    pub(super) fn confirms(&self, status: &RaftStatus) -> bool {
        match status.role {
            Role::Leader if status.is_only_voter() => true,
            Role::Leader => status.since_quorum_ack.is_some_and(|silence| silence <= self.patience),
            Role::Learner | Role::Follower | Role::Candidate | Role::Stopped => self.is_fresh(),
        }
    }

    /// The age of the evidence that [`Self::confirms`] judges.
    pub(super) fn age(&self, status: &RaftStatus) -> Option<Duration> {
        match status.role {
            Role::Leader if status.is_only_voter() => Some(Duration::ZERO),
            Role::Leader => status.since_quorum_ack,
            Role::Learner | Role::Follower | Role::Candidate | Role::Stopped => {
                self.heard_at().map(|at| clock::monotonic().saturating_duration_since(at))
            }
        }
    }

    /// Whether a leader has sent something lately.
    pub(super) fn is_fresh(&self) -> bool {
        self.heard_at().is_some_and(|at| clock::monotonic().saturating_duration_since(at) <= self.patience)
    }
}

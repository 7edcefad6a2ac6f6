//! Transfers the Raft leadership.
//!
//! Once it has named a successor, openraft's leader accepts no writes and sends no heartbeats until the next election,
//! and it campaigns itself only after an election timeout. This module therefore names only a voter that has just
//! responded. If that voter does not take over immediately, it names the next one, and so on until there is a leader.

use std::time::Duration;

use tokio_util::task::AbortOnDropHandle;

use super::LeadershipWatch;
use super::handle::{OpenRaft, RaftHandle};
use super::status::{RaftStatus, Role};
use muster_base::clock;

/// A successor must have responded within this many heartbeat intervals.
const SUCCESSOR_HEARTBEATS: u32 = 2;
/// The number of heartbeat intervals within which a successor must request votes.
const TAKE_OVER_HEARTBEATS: u32 = 2;
/// The minimum for that time: the successor syncs its log and its vote first, and two simultaneous candidates block each other.
const TAKE_OVER_MIN: Duration = Duration::from_millis(100);

/// The interval at which responses are checked.
const ANSWER_LOOK: Duration = Duration::from_millis(5);

/// Why the leadership transfer was not started. This node remains the leader.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    #[error("this node is not the leader")]
    NotLeader {
        /// The leader, when one is known.
        leader: Option<u64>,
    },
    /// The successor is not a voter, or has not responded recently.
    #[error("node {0} is not a responding voter")]
    Silent(u64),
    /// Raft has stopped on this node.
    #[error("Raft has stopped: {0}")]
    Fatal(String),
}

impl RaftHandle {
    /// The other voters that have just responded, those with the longest logs first. Any of them can take over.
    #[must_use]
    pub fn successors(&self) -> Vec<u64> {
        successors(&self.status(), self.heartbeat * SUCCESSOR_HEARTBEATS)
    }

    /// Like [`Self::successors`], but counts only responses from now on, because a voter that has just stopped still looks alive
    /// for a while. Waits up to `limit` for more, until `suits` accepts the list. Empty if this node is no longer the leader.
    pub async fn answering(&self, limit: Duration, suits: impl Fn(&[u64]) -> bool) -> Vec<u64> {
        let asked = clock::monotonic();
        loop {
            let waited = clock::monotonic().saturating_duration_since(asked);
            let status = self.status();
            if status.role != Role::Leader || status.is_only_voter() {
                return Vec::new();
            }
            let found = successors(&status, waited);
            let are_all = !found.is_empty() && found.len() >= self.successors().len();
            if are_all || suits(&found) || waited >= limit {
                return found;
            }
            tokio::time::sleep(ANSWER_LOOK).await;
        }
    }

    /// Transfers the leadership to a voter, or to another one if that voter does not take over in time. Returns once the transfer
    /// has been requested; see [`Self::leadership`] for the outcome.
    ///
    /// # Errors
    /// [`TransferError`].
    pub async fn transfer_leader(&self, to: u64) -> Result<(), TransferError> {
        let now = self.leadership().now();
        if now.role != Role::Leader {
            return Err(TransferError::NotLeader { leader: now.leader });
        }
        let mut turn = self.successors();
        let place = turn.iter().position(|id| *id == to).ok_or(TransferError::Silent(to))?;
        turn[..=place].rotate_right(1);
        let leadership = self.leadership();
        let asked = self.raft.trigger().transfer_leader(to).await;
        asked.map_err(|fatal| TransferError::Fatal(fatal.to_string()))?;
        let patience = (self.heartbeat * TAKE_OVER_HEARTBEATS).max(TAKE_OVER_MIN);
        let naming = tokio::spawn(name_in_turn(self.raft.clone(), leadership, now.term, turn, patience));
        // The newest request replaces any earlier one.
        let mut hand_over = self.hand_over.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        *hand_over = Some(AbortOnDropHandle::new(naming));
        Ok(())
    }
}

fn successors(status: &RaftStatus, max_silence: Duration) -> Vec<u64> {
    let voters: std::collections::BTreeSet<u64> = status.voters.iter().flatten().copied().collect();
    let mut found: Vec<u64> =
        voters.into_iter().filter(|id| *id != status.id && status.has_answered(*id, max_silence)).collect();
    found.sort_by_key(|id| std::cmp::Reverse((status.matched.get(id).copied().flatten(), *id)));
    found
}

/// The first voter in `turn` has already been named. Names the others in turn, until this node is no longer the leader.
async fn name_in_turn(
    raft: OpenRaft,
    mut leadership: LeadershipWatch,
    term: u64,
    turn: Vec<u64>,
    mut patience: Duration,
) {
    for (turns, next) in turn.iter().cycle().skip(1).enumerate() {
        let taken = async {
            let mut now = Some(leadership.now());
            while now.is_some_and(|now| now.role == Role::Leader && now.term == term) {
                now = leadership.changed().await;
            }
        };
        if tokio::time::timeout(patience, taken).await.is_ok() {
            return;
        }
        if turns == 0 {
            tracing::warn!(?turn, "the leadership transfer timed out; trying each of these voters in turn");
        }
        if raft.trigger().transfer_leader(*next).await.is_err() {
            return;
        }
        // Each new successor restarts the election, and a slow election must be able to finish.
        patience *= 2;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::status::tests::leading;

    #[test]
    fn successors_are_responsive_voters_ordered_by_log_position() {
        assert_eq!(successors(&leading(), Duration::from_millis(200)), [3, 2]);
    }
}

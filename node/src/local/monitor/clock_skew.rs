//! Compares this host's wall clock with the voters', and on the leader sets back a cluster time that is ahead.

use std::time::Duration;

use futures::future::join_all;
use muster_core::clock_skew::{SKEW_TOLERANCE, Skew, compare};
use muster_core::command::Command;
use muster_core::id::NodeId;
use muster_core::problem::{Problem, kind};
use muster_core::scheduler::span;
use muster_core::state::State;
use muster_core::time::Timestamp;
use muster_proto::v1;
use tokio::time::Instant;

use super::{Findings, Inspection, Monitor, TICK, record};
use muster_base::catch_up::state_at;
use muster_base::clock;
use muster_base::submit::{Submit, SubmitError};
use muster_cluster::raft::Role;

/// The interval between two comparisons on a member of Raft whose clock is right, and on any other host whose clock may be wrong.
const INTERVAL: Duration = Duration::from_secs(10);
/// The same on the other hosts, of which there may be a thousand.
const WORKER_INTERVAL: Duration = Duration::from_secs(60);
/// A slower answer is too imprecise to use.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

impl Monitor {
    pub(super) async fn watch_clock(&self, findings: &Findings) {
        let mut reported_ms: Option<i64> = None;
        loop {
            let wall = clock::wall_now();
            let at = clock::monotonic();
            let state = self.state();
            let skew = self.measure(&state).await;
            if has_stepped(wall, at) {
                continue;
            }
            let offset_ms = match skew {
                Skew::None => {
                    self.proposer.clock().follow(None);
                    None
                }
                Skew::FromMajority(offset_ms) => {
                    self.proposer
                        .clock()
                        .follow(Some(Timestamp(clock::wall_now().0.saturating_add_signed(offset_ms))));
                    Some(offset_ms)
                }
                Skew::Disputed(offset_ms) => Some(offset_ms),
                Skew::Unknown => None,
            };
            // The message changes only if the skew changes by more than a quarter.
            reported_ms = offset_ms.map(|new| {
                reported_ms.filter(|old| old.abs_diff(new) <= old.unsigned_abs() / 4).unwrap_or(new)
            });
            record(
                findings,
                Inspection::Clock,
                reported_ms.map(|ms| self.skew_problem(skew, ms)).into_iter().collect(),
            );
            if matches!(skew, Skew::None | Skew::FromMajority(_))
                && self.must_correct()
                && let Err(error) = self.correct().await
            {
                tracing::debug!(%error, "the cluster time was not set back");
            }
            let due = at
                + match (skew, state.is_in_raft(self.me)) {
                    // Clocks are usually fixed one after another, and the majority may change with each.
                    (Skew::FromMajority(_) | Skew::Disputed(_), true) => TICK,
                    (Skew::None, false) => WORKER_INTERVAL,
                    _ => INTERVAL,
                };
            loop {
                tokio::time::sleep(TICK).await;
                let has_new_voters = self.state().membership.id != state.membership.id;
                if clock::monotonic() >= due || has_stepped(wall, at) || has_new_voters || self.must_correct()
                {
                    break;
                }
            }
        }
    }

    async fn measure(&self, state: &State) -> Skew {
        let voters = state.membership.voters();
        let offsets = join_all(voters.iter().map(|voter| self.offset_ms(*voter))).await;
        compare(&offsets.into_iter().flatten().collect::<Vec<_>>(), voters.len())
    }

    /// Returns how far a voter's wall clock is ahead of this host's.
    async fn offset_ms(&self, voter: NodeId) -> Option<i64> {
        if voter == self.me {
            return Some(0);
        }
        let mut client = self.peers.cluster(voter).ok()?;
        let answer =
            tokio::time::timeout(ANSWER_TIMEOUT, client.get_raft(v1::GetRaftRequest { stale: true })).await;
        let theirs = answer.ok()?.ok()?.into_inner().clock_ms;
        i64::try_from(i128::from(theirs) - i128::from(clock::wall_now().0)).ok()
    }

    fn skew_problem(&self, skew: Skew, offset_ms: i64) -> Problem {
        let direction = if offset_ms > 0 { "behind" } else { "ahead of" };
        let others = if matches!(skew, Skew::Disputed(_)) { "another voter's" } else { "the voters' clocks" };
        let message = format!(
            "the clock of {} is about {} {direction} {others}; check its time synchronization",
            self.name,
            span(Duration::from_millis(offset_ms.unsigned_abs()))
        );
        Problem::new(kind::CLOCK_SKEW, message)
    }

    fn must_correct(&self) -> bool {
        let state = self.state();
        state.now.since(self.proposer.clock().agreed()) > SKEW_TOLERANCE
            && self.raft.status().role == Role::Leader
    }

    async fn correct(&self) -> Result<(), SubmitError> {
        let clock = self.proposer.clock();
        clock.set_correcting(true);
        let outcome = self.proposer.submit(Command::CorrectClock { to: clock.agreed() }).await;
        if let Ok(reply) = &outcome {
            // If the state is late, the time is ahead again and is corrected again.
            let _late = state_at(&mut self.state.clone(), INTERVAL, reply.revision).await;
        }
        clock.set_correcting(false);
        outcome.map(drop)
    }
}

/// Returns whether the wall clock was stepped since it showed `wall` at the instant `at`.
fn has_stepped(wall: Timestamp, at: Instant) -> bool {
    let expected = wall.plus(clock::monotonic() - at);
    u128::from(expected.0.abs_diff(clock::wall_now().0)) > TICK.as_millis()
}

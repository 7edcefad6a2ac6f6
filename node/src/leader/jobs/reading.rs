//! One reading of the voters' clocks, and the rules for when it must be repeated.
//!
//! Between readings the majority time is extrapolated with the monotonic clock, but only to decide when to read again.

use std::time::Duration;

use muster_api::handles::Handles;
use muster_api::voter_clocks;
use muster_base::clock;
use muster_core::clock_skew::SKEW_TOLERANCE;
use muster_core::time::Timestamp;
use muster_cron::VoterClocks;
use tokio::time::Instant;

/// A reading can fire ticks for this long.
const VALIDITY: Duration = Duration::from_secs(1);
/// The shortest interval between two readings.
const MIN_INTERVAL: Duration = Duration::from_millis(20);
/// The interval after a reading that failed, or that a voter's wrong clock made uncertain.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The longest interval, which limits the drift between the monotonic clock and the voters' clocks.
const MAX_INTERVAL: Duration = Duration::from_secs(60);
/// A wall clock that departs from the monotonic clock by more than this was stepped.
const STEP: Duration = Duration::from_millis(500);

pub(super) struct Reading {
    /// `None` if no majority answered.
    clocks: Option<VoterClocks>,
    taken: Instant,
    /// [`local_times`] when it was taken.
    local: [Timestamp; 2],
}

impl Reading {
    pub(super) async fn take(handles: &Handles) -> Self {
        let clocks = voter_clocks::read(handles).await;
        Self { clocks, taken: clock::monotonic(), local: local_times(handles) }
    }

    /// The time up to which ticks are due.
    pub(super) fn passed(&self) -> Option<Timestamp> {
        let clocks = self.clocks?;
        (self.age() < VALIDITY).then_some(clocks.passed)
    }

    /// The upper bound of the majority time.
    pub(super) fn at_most(&self) -> Option<Timestamp> {
        self.clocks.map(|clocks| clocks.plus(self.age()).at_most)
    }

    /// The time until the clocks must be read again, given the earliest tick that could be proposed.
    pub(super) fn remaining(&self, handles: &Handles, next_tick: Option<Timestamp>) -> Duration {
        let age = self.age();
        let is_stepped = |(then, now): (&Timestamp, Timestamp)| {
            Duration::from_millis(then.plus(age).0.abs_diff(now.0)) > STEP
        };
        let interval = match self.clocks {
            _ if self.local.iter().zip(local_times(handles)).any(is_stepped) => MIN_INTERVAL,
            None => RETRY_INTERVAL,
            Some(clocks) => {
                let longest =
                    if clocks.uncertainty() > SKEW_TOLERANCE { RETRY_INTERVAL } else { MAX_INTERVAL };
                match next_tick {
                    Some(at) if at <= clocks.passed => VALIDITY,
                    Some(at) => at.since(clocks.passed).clamp(MIN_INTERVAL, longest),
                    None => longest,
                }
            }
        };
        interval.saturating_sub(age)
    }

    /// The cause and the remedy if a tick seems due but this reading cannot confirm it.
    pub(super) fn obstacle(&self, handles: &Handles, tick: Timestamp) -> Option<&'static str> {
        match self.clocks {
            None => (tick <= handles.proposer.clock().agreed()).then_some(
                "the leader cannot read the clocks of a majority of the voters; check the connections between them",
            ),
            Some(clocks) => (clocks.passed < tick && tick.plus(SKEW_TOLERANCE) < clocks.at_most).then_some(
                "the clocks of the reachable voters disagree; correct them, or start the voters that are down",
            ),
        }
    }

    fn age(&self) -> Duration {
        clock::monotonic() - self.taken
    }
}

/// This host's wall clock, and the monitor's estimate of the true time, which steps when the other voters' clocks do.
fn local_times(handles: &Handles) -> [Timestamp; 2] {
    [clock::wall_now(), handles.proposer.clock().agreed()]
}

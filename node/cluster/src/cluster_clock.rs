//! The cluster time, which stamps log entries and drives the scheduler's timers.

use std::sync::{Mutex, MutexGuard, PoisonError};

use muster_core::id::Revision;
use muster_core::state::State;
use muster_core::time::Timestamp;
use tokio::time::Instant;

use muster_base::clock;

/// An agent's view of the cluster time.
///
/// It follows the wall clock, or the voters' clocks if this host disagrees with them. If the time in the state is ahead
/// of that, it advances at nine tenths of the normal rate, so that timers keep running until the clocks catch up or the
/// leader sets it back.
#[derive(Debug, Default)]
pub struct ClusterClock(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// While the state is ahead: its time, and when that was seen.
    carried: Option<(Timestamp, Instant)>,
    /// The newest correction that any caller has seen. The time of a state before it is wrong.
    corrected: Revision,
    /// While this host's wall clock is wrong: the voters' time, and when it was measured.
    voters: Option<(Timestamp, Instant)>,
    /// Whether this leader is setting the time back, and ignores the time in the state.
    is_correcting: bool,
}

impl ClusterClock {
    /// Returns the cluster time.
    #[must_use]
    pub fn now(&self, state: &State) -> Timestamp {
        self.lock().at(state.now, state.clock_corrected, clock::wall_now(), clock::monotonic())
    }

    /// Returns the best estimate of the true time, regardless of the state.
    #[must_use]
    pub fn agreed(&self) -> Timestamp {
        self.lock().agreed(clock::wall_now(), clock::monotonic())
    }

    /// Follows the voters' time from now on, or with `None` this host's wall clock.
    pub fn follow(&self, voters: Option<Timestamp>) {
        self.lock().voters = voters.map(|time| (time, clock::monotonic()));
    }

    /// Starts or ends a correction. Entries that follow it in the log must not carry the wrong time back into the state.
    pub fn set_correcting(&self, is_correcting: bool) {
        self.lock().is_correcting = is_correcting;
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    fn agreed(&self, wall: Timestamp, at: Instant) -> Timestamp {
        self.voters.map_or(wall, |(time, measured)| time.plus(at.saturating_duration_since(measured)))
    }

    fn at(&mut self, applied: Timestamp, corrected: Revision, wall: Timestamp, at: Instant) -> Timestamp {
        let agreed = self.agreed(wall, at);
        if corrected > self.corrected {
            self.corrected = corrected;
            self.carried = None;
        }
        if self.is_correcting || corrected < self.corrected {
            return agreed;
        }
        let reading =
            |(from, since): (Timestamp, Instant)| from.plus(at.saturating_duration_since(since) * 9 / 10);
        // A caller with an older state must not set it back.
        let known = self.carried.filter(|known| reading(*known) >= applied).unwrap_or((applied, at));
        let now = reading(known);
        self.carried = (agreed < now).then_some(known);
        now.max(agreed)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const HOUR: u64 = 3_600_000;

    #[test]
    fn cluster_time_advances_after_a_leader_whose_clock_was_ahead() {
        let (mut clock, start) = (Inner::default(), clock::monotonic());
        let after = |seconds| start + Duration::from_secs(seconds);
        let (wall, ahead) = (Timestamp(HOUR), Timestamp(2 * HOUR));
        assert_eq!(clock.at(wall, Revision(0), wall, start), wall);
        assert_eq!(clock.at(ahead, Revision(0), wall, start), ahead);
        assert_eq!(clock.at(ahead, Revision(0), wall, after(10)), Timestamp(2 * HOUR + 9_000));
        // Entries that are applied meanwhile continue from that time.
        let applied = clock.at(ahead, Revision(0), wall, after(10));
        assert_eq!(clock.at(applied, Revision(0), wall, after(10)), applied);
        assert_eq!(clock.at(applied, Revision(0), wall, after(20)), Timestamp(2 * HOUR + 18_000));
        // A caller that has not seen those entries yet.
        assert_eq!(clock.at(wall, Revision(0), wall, after(20)), Timestamp(2 * HOUR + 18_000));
        // The wall clock has caught up.
        assert_eq!(clock.at(applied, Revision(0), Timestamp(3 * HOUR), after(30)), Timestamp(3 * HOUR));
    }

    #[test]
    fn a_correction_holds_even_for_a_caller_with_an_older_state() {
        let (mut clock, at) = (Inner::default(), clock::monotonic());
        let (wall, ahead) = (Timestamp(HOUR), Timestamp(9 * HOUR));
        assert_eq!(clock.at(ahead, Revision(0), wall, at), ahead);
        assert_eq!(clock.at(wall, Revision(7), wall, at), wall);
        assert_eq!(clock.at(ahead, Revision(0), wall, at), wall);
        assert_eq!(clock.at(wall, Revision(7), wall, at), wall);
    }

    #[test]
    fn a_host_with_a_wrong_clock_follows_the_voters() {
        let at = clock::monotonic();
        let mut clock = Inner { voters: Some((Timestamp(HOUR), at)), ..Inner::default() };
        for wall in [Timestamp(0), Timestamp(9 * HOUR)] {
            assert_eq!(
                clock.at(Timestamp(HOUR), Revision(0), wall, at + Duration::from_secs(2)),
                Timestamp(HOUR + 2_000)
            );
        }
    }
}

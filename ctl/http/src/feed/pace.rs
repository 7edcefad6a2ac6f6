//! Decides when the status is read, so that reading a large cluster takes a bounded share of the leader's time.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// The interval between reads of a small cluster without events.
const PERIOD: Duration = Duration::from_millis(500);
/// The longest interval between reads without events. It bounds the age of data that is not marked stale.
const MAX_PERIOD: Duration = Duration::from_secs(5);
/// The shortest interval between reads. It merges the events of consecutive log entries.
const MIN_GAP: Duration = Duration::from_millis(25);
/// Each read is charged this multiple of its duration, which limits reading to a fifth of the time.
const CHARGE: u32 = 5;
/// Events may cause this many reads ahead of the budget: enough for the placement, start and health of a failover.
const BURST: u32 = 3;
/// The cost of a read is the shortest of this many recent durations, because a longer one may have waited for an election.
const SAMPLES: usize = 3;

/// The budget of reads.
pub(super) struct Pace {
    durations: VecDeque<Duration>,
    last_read: Instant,
    /// The time at which all past reads are paid for.
    paid_at: Instant,
}

impl Pace {
    pub fn new(now: Instant) -> Self {
        Self { durations: VecDeque::new(), last_read: now, paid_at: now }
    }

    /// The usual duration of a read; `None` if it is unknown.
    pub fn cost(&self) -> Option<Duration> {
        self.durations.iter().min().copied()
    }

    /// Records a read that has just ended.
    pub fn record(&mut self, now: Instant, took: Duration) {
        if self.durations.len() == SAMPLES {
            self.durations.pop_front();
        }
        self.durations.push_back(took);
        let cost = self.cost().unwrap_or(took);
        let began = now.checked_sub(cost).unwrap_or(now);
        // The debt is capped, so that it falls with the cost after a slow first read.
        self.paid_at = (self.paid_at.max(began) + cost * CHARGE).min(began + cost * CHARGE * (BURST + 1));
        self.last_read = now;
    }

    /// The earliest time of the next read, if an event has occurred.
    pub fn after_event(&self) -> Instant {
        let credit = self.cost().unwrap_or_default() * CHARGE * BURST;
        self.paid_at.checked_sub(credit).unwrap_or(self.last_read).max(self.last_read + MIN_GAP)
    }

    /// The time of the next read, if no event occurs. It is twice as far as the budget requires, which restores the burst
    /// without a long pause after one.
    pub fn periodic(&self) -> Instant {
        // A single sample may be that of a stalled read.
        let cost = if self.durations.len() > 1 { self.cost().unwrap_or_default() } else { Duration::ZERO };
        self.last_read + (cost * CHARGE * 2).clamp(PERIOD, MAX_PERIOD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    /// Reads `count` times, each at the time that `next` returns, and returns the time that passed.
    fn read(pace: &mut Pace, count: u32, cost: Duration, next: fn(&Pace) -> Instant) -> Duration {
        let begin = pace.last_read;
        for _ in 0..count {
            pace.record(next(pace) + cost, cost);
        }
        pace.last_read - begin
    }

    #[test]
    fn a_small_cluster_is_read_twice_a_second_and_at_once_after_an_event() {
        let mut pace = Pace::new(Instant::now());
        read(&mut pace, 5, ms(2), Pace::periodic);
        assert_eq!(pace.periodic() - pace.last_read, PERIOD);
        assert_eq!(pace.after_event() - pace.last_read, MIN_GAP);
    }

    #[test]
    fn stalled_reads_do_not_postpone_the_periodic_one_for_long() {
        let mut pace = Pace::new(Instant::now());
        read(&mut pace, 1, ms(10_000), Pace::periodic);
        assert_eq!(pace.periodic() - pace.last_read, PERIOD);
        read(&mut pace, 1, ms(10_000), Pace::periodic);
        assert_eq!(pace.periodic() - pace.last_read, MAX_PERIOD);
    }

    #[test]
    fn continuous_events_use_a_fifth_of_the_time() {
        for cost in [ms(10), ms(200), ms(3000)] {
            let mut pace = Pace::new(Instant::now());
            let passed = read(&mut pace, 1000, cost, Pace::after_event);
            assert!(passed >= cost * CHARGE * (999 - BURST), "{cost:?}: {passed:?}");
        }
    }

    #[test]
    fn a_large_idle_cluster_has_a_burst_of_reads_for_a_failover() {
        let mut pace = Pace::new(Instant::now());
        read(&mut pace, 100, ms(200), Pace::after_event);
        read(&mut pace, 5, ms(200), Pace::periodic);
        assert_eq!(read(&mut pace, BURST, ms(200), Pace::after_event), (MIN_GAP + ms(200)) * BURST);
    }

    #[test]
    fn a_read_that_waited_for_an_election_does_not_slow_the_next() {
        let mut pace = Pace::new(Instant::now());
        read(&mut pace, 1, ms(1500), Pace::periodic);
        read(&mut pace, 1, ms(2), Pace::after_event);
        read(&mut pace, 1, ms(1500), Pace::after_event);
        assert_eq!(pace.after_event() - pace.last_read, MIN_GAP);
    }
}

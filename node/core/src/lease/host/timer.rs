//! Computes when the shim's timer fires (R4): early enough even if a time daemon starts to slow the clock just after the timer is armed.

use crate::time::HostInstant;

/// One, in parts per million.
const ONE_PPM: u64 = 1_000_000;
/// How much `CLOCK_BOOTTIME` can lose against `CLOCK_MONOTONIC_RAW`, in parts per million: the sum of everything that
/// Linux lets a time daemon do at once. Both count the same oscillator, so ρ plays no part.
const SLEW_PPM: u64 = TICK_PPM + FREQUENCY_PPM + ADJTIME_PPM + OFFSET_PPM;
/// adjtimex(2) rejects a `tick` "outside the range 900000/HZ to 1100000/HZ". chrony slews the clock this way.
const TICK_PPM: u64 = 100_000;
/// adjtimex(2): `freq` "is clamped to the range (-32768000, +32768000)", in units of 2⁻¹⁶ ppm.
const FREQUENCY_PPM: u64 = 500;
/// The maximum slew rate of adjtime(3): `MAX_TICKADJ` in the kernel's `kernel/time/ntp.c`.
const ADJTIME_PPM: u64 = 500;
/// An `offset` "is clamped to the range (-0.5s, +0.5s)", and the kernel applies up to a quarter of it (`SHIFT_PLL`) during the
/// next second. systemd-timesyncd slews the clock this way.
const OFFSET_PPM: u64 = 500_000 / 4;

/// Returns a `CLOCK_BOOTTIME` value that is reached no later than either clock reaches `kill_at`, however the clock is slewed after `now`.
pub(super) fn fires_at_ns(now: HostInstant, kill_at: HostInstant) -> u64 {
    let left_ns = kill_at.shortest_since(now).as_nanos();
    let safe_ns = left_ns * u128::from(ONE_PPM - SLEW_PPM) / u128::from(ONE_PPM);
    now.boottime_ns.saturating_add(u64::try_from(safe_ns).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::HostLease;
    use super::super::tests::{ack, grant, uniform};
    use super::*;
    use crate::time::Timing;

    const MS: u64 = 1_000_000;
    /// The kernel's maximum slew, stated independently of `SLEW_PPM`.
    const WORST_PPM: u64 = 226_000;

    /// The rounding tolerance of the simulated clocks, which lose up to a nanosecond per interval.
    const ROUNDING_NS: u64 = 10;

    /// Two simulated clocks: `CLOCK_BOOTTIME` is slewed at varying rates, and the other shows true time.
    #[derive(Clone, Debug)]
    struct Clocks(Vec<(u64, u64)>);

    impl Clocks {
        /// Generates intervals of true time, each with a rate of `CLOCK_BOOTTIME`. The last interval never ends.
        fn any(ttl_ns: u64) -> impl Strategy<Value = Self> {
            let rate = prop_oneof![
                Just(ONE_PPM),
                Just(ONE_PPM - WORST_PPM),
                Just(ONE_PPM + WORST_PPM),
                ONE_PPM - WORST_PPM..=ONE_PPM + WORST_PPM,
            ];
            prop::collection::vec((1..ttl_ns, rate), 1..5).prop_map(Self)
        }

        fn at(&self, true_ns: u64) -> HostInstant {
            let (mut left, mut boottime_ns) = (true_ns, 1000 * MS);
            for (number, (length, ppm)) in self.0.iter().enumerate() {
                let is_last = number + 1 == self.0.len();
                let part = if is_last { left } else { left.min(*length) };
                boottime_ns += part * ppm / ONE_PPM;
                left -= part;
            }
            HostInstant { boottime_ns, raw_ns: true_ns }
        }

        /// Returns the true time at which `CLOCK_BOOTTIME` shows this value.
        fn when(&self, boottime_ns: u64) -> u64 {
            let (mut low, mut high) = (0, 2 * boottime_ns);
            while low < high {
                let middle = low.midpoint(high);
                if self.at(middle).boottime_ns < boottime_ns { low = middle + 1 } else { high = middle }
            }
            low
        }

        /// Returns the true time at which either clock first reaches `at`.
        fn reached(&self, at: HostInstant) -> u64 {
            at.raw_ns.min(self.when(at.boottime_ns))
        }
    }

    fn profile() -> impl Strategy<Value = Timing> {
        prop::sample::select(Timing::PROFILES.map(|(_, timing)| timing).to_vec())
    }

    /// A profile, clocks, and a moment within the lease.
    fn history() -> impl Strategy<Value = (Timing, Clocks, u64)> {
        profile().prop_flat_map(|timing| {
            let ttl_ns = u64::from(timing.lease_ttl_ms) * MS;
            (Just(timing), Clocks::any(ttl_ns), 0..ttl_ns)
        })
    }

    /// A lease whose first heartbeat was sent at 0 and acked at once.
    fn leased(timing: Timing, clocks: &Clocks) -> HostLease {
        let mut lease = HostLease::new(clocks.at(0), grant(timing, uniform(5, &[1])));
        lease.heartbeat(clocks.at(0), true);
        assert!(lease.on_answer(clocks.at(0), &ack(1, 1, 5)).renewed);
        lease
    }

    proptest! {
        #[test]
        fn no_slew_makes_the_timer_late((timing, clocks, armed) in history()) {
            let mut lease = leased(timing, &clocks);
            let kill_at = lease.kill_at().expect("there is a lease");
            let armed = armed % clocks.reached(kill_at);
            let timer_ns = lease.timer_boottime_ns(clocks.at(armed)).expect("there is a lease");
            prop_assert!(clocks.when(timer_ns) <= clocks.reached(kill_at) + ROUNDING_NS);
        }

        /// Acks have stopped. The guard re-arms the timer at each heartbeat, until it fires between two of them.
        #[test]
        fn a_rearmed_timer_fires_less_than_half_a_heartbeat_early((timing, clocks, _) in history()) {
            let mut lease = leased(timing, &clocks);
            let (period_ns, mut armed) = (u64::from(timing.heartbeat_ms) * MS, 0);
            let fired = loop {
                let now = clocks.at(armed);
                let fires = clocks.when(lease.timer_boottime_ns(now).expect("there is a lease"));
                let next = clocks.reached(HostInstant {
                    boottime_ns: now.boottime_ns + period_ns,
                    raw_ns: now.raw_ns + period_ns,
                });
                if fires <= next {
                    break fires;
                }
                armed = next;
            };
            let own = clocks.reached(lease.kill_at().expect("there is a lease"));
            prop_assert!(own + ROUNDING_NS - fired < period_ns / 2);
        }
    }
}

//! Reads the host's clocks. The calls go through libc, so that tests can intercept them.

use std::time::Duration;

use muster_core::time::HostInstant;
use nix::time::{ClockId, clock_gettime};

/// Reads the two clocks that measure a lease (R3). Each can undercount: `CLOCK_BOOTTIME` can be slewed, and
/// `CLOCK_MONOTONIC_RAW` stops during a suspend. The guard therefore uses the larger elapsed time.
#[must_use]
pub fn now() -> HostInstant {
    HostInstant {
        boottime_ns: read_ns(ClockId::CLOCK_BOOTTIME),
        raw_ns: read_ns(ClockId::CLOCK_MONOTONIC_RAW),
    }
}

/// `CLOCK_MONOTONIC` in microseconds, which systemd requires with `RELOADING=1`.
#[must_use]
pub fn monotonic_us() -> u64 {
    read_ns(ClockId::CLOCK_MONOTONIC) / 1000
}

/// The wall clock in milliseconds since the Unix epoch. For display only.
#[must_use]
pub fn wall_ms() -> u64 {
    read_ns(ClockId::CLOCK_REALTIME) / 1_000_000
}

/// Returns the time from `now` until `at_boottime_ns`, or zero if that has passed.
#[must_use]
pub fn until(now: HostInstant, at_boottime_ns: u64) -> Duration {
    Duration::from_nanos(at_boottime_ns.saturating_sub(now.boottime_ns))
}

fn read_ns(clock: ClockId) -> u64 {
    let time = clock_gettime(clock).expect("every supported kernel has this clock");
    u64::try_from(Duration::from(time).as_nanos()).expect("584 years fit")
}

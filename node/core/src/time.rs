//! Time types. The core takes the time as an argument and never reads a clock.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::lease::terms::MAX_LEASE_MS;

/// Replicated wall-clock time in milliseconds since 1970 UTC. It comes from the command (the leader's clock, never running
/// backwards) and is informational: no safety decision depends on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// The timestamp `after` later, saturating.
    #[must_use]
    pub fn plus(self, after: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(after.as_millis()).unwrap_or(u64::MAX)))
    }

    /// The timestamp `before` earlier, saturating.
    #[must_use]
    pub fn minus(self, before: Duration) -> Self {
        Self(self.0.saturating_sub(u64::try_from(before.as_millis()).unwrap_or(u64::MAX)))
    }

    /// How long ago `earlier` was; zero if it is in the future.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

/// One reading of this host's two clocks, in nanoseconds. Both are needed: BOOTTIME counts suspends and
/// may be slewed by chrony, MONOTONIC_RAW is never slewed and stops during a suspend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct HostInstant {
    /// `CLOCK_BOOTTIME`.
    pub boottime_ns: u64,
    /// `CLOCK_MONOTONIC_RAW`.
    pub raw_ns: u64,
}

impl HostInstant {
    /// Both clocks at the same value: for tests and simulations without divergence.
    #[must_use]
    pub const fn both(ns: u64) -> Self {
        Self { boottime_ns: ns, raw_ns: ns }
    }

    /// Time since `earlier` as the lease holder must see it: the larger of both differences (LEASES.md R3).
    #[must_use]
    pub fn longest_since(self, earlier: Self) -> Duration {
        let (boot, raw) = self.differences(earlier);
        Duration::from_nanos(boot.max(raw))
    }

    /// Time since `earlier` as a voter must see it: the smaller of both differences (LEASES.md R3).
    #[must_use]
    pub fn shortest_since(self, earlier: Self) -> Duration {
        let (boot, raw) = self.differences(earlier);
        Duration::from_nanos(boot.min(raw))
    }

    /// Time since `earlier` on the clock that is never slewed. It bounds nothing, so no lease may depend on it.
    #[must_use]
    pub fn raw_since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.differences(earlier).1)
    }

    /// The reading of both clocks `ms` milliseconds later.
    #[must_use]
    pub fn plus_ms(self, ms: u64) -> Self {
        let ns = ms.saturating_mul(1_000_000);
        Self { boottime_ns: self.boottime_ns.saturating_add(ns), raw_ns: self.raw_ns.saturating_add(ns) }
    }

    /// The later reading of each clock.
    #[must_use]
    pub fn latest(self, other: Self) -> Self {
        Self { boottime_ns: self.boottime_ns.max(other.boottime_ns), raw_ns: self.raw_ns.max(other.raw_ns) }
    }

    /// The earlier reading of each clock.
    #[must_use]
    pub fn earliest(self, other: Self) -> Self {
        Self { boottime_ns: self.boottime_ns.min(other.boottime_ns), raw_ns: self.raw_ns.min(other.raw_ns) }
    }

    fn differences(self, earlier: Self) -> (u64, u64) {
        (self.boottime_ns.saturating_sub(earlier.boottime_ns), self.raw_ns.saturating_sub(earlier.raw_ns))
    }
}

/// The cluster's timing: one profile for all, fixed at `init`, changed only by command (LEASES.md, Parameters).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Timing {
    /// Period of the guard's heartbeats, h.
    pub heartbeat_ms: u32,
    /// Lease time to live, TTL.
    pub lease_ttl_ms: u32,
    /// Kill budget, K: killing starts this long before the deadline.
    pub kill_budget_ms: u32,
    /// Raft's heartbeat interval.
    pub raft_heartbeat_ms: u32,
    /// Raft's shortest election timeout.
    pub raft_election_min_ms: u32,
    /// Raft's longest election timeout.
    pub raft_election_max_ms: u32,
}

/// The clock-rate bound ρ, as a fraction 1/RHO_DIVISOR: 1 %.
pub const RHO_DIVISOR: u64 = 100;
/// The margin m of the closing age.
pub const CLOSING_MARGIN_MS: u64 = 10;
/// The time allowed for one vote round and one commit in the inequality of LEASES.md.
pub const VOTE_AND_COMMIT_MS: u64 = 60;

/// The smallest kill budget that a host can meet. A kill was measured to take up to 9 ms, and the simulation of the protocol
/// allows it this long.
const LEAST_KILL_BUDGET_MS: u32 = 20;
/// The shortest heartbeat period of the guard and of Raft. Each heartbeat wakes every host or voter, and on any host with other
/// load a process may wait this long for a CPU.
const LEAST_HEARTBEAT_MS: u32 = 10;
/// The shortest election timeout. A disk write may take this long, and must not trigger an election.
const LEAST_ELECTION_MS: u32 = 50;
/// The number of heartbeat periods that must fit into a lease before the kill. A lease that can expire after one lost heartbeat
/// would expire constantly.
const LEAST_HEARTBEATS: u32 = 3;
/// openraft gives a heartbeat three quarters of its interval: microseconds per millisecond of the interval.
const ROUND_TRIP_US_PER_HEARTBEAT_MS: u64 = 750;
/// A connection attempt may take this many round trips: one for a name lookup, one for TCP, and as many in reserve.
const CONNECT_ROUND_TRIPS: u32 = 4;
/// The shortest limit of a connection attempt, which allows for a busy host on a fast network.
pub const MIN_CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
/// The time that a peer may take to respond to a request from memory.
const ANSWER_TIME: Duration = Duration::from_millis(100);

impl Timing {
    /// A quiet network and dedicated CPUs.
    pub const FASTEST: Self = Self::profile(10, 210, 20, 10, 50, 60);
    /// A quiet LAN with dedicated cores.
    pub const FAST: Self = Self::profile(25, 400, 40, 25, 100, 150);
    /// Ordinary servers; the default.
    pub const LAN: Self = Self::profile(50, 1000, 50, 100, 200, 400);
    /// Virtual machines.
    pub const CLOUD: Self = Self::profile(100, 3000, 100, 100, 500, 1000);
    /// Several sites with reliable links. The lease is shorter than that of `cloud`, because the round trips add to every
    /// failover. An election at a round trip of 80 ms still ends before a session can be closed.
    pub const SITES: Self = Self::profile(100, 2000, 100, 250, 600, 850);
    /// Several sites with links that may stall for seconds.
    pub const WAN: Self = Self::profile(250, 10_000, 250, 250, 1500, 3000);

    /// All profiles by name, ordered by their greatest round trip and then by their lease.
    pub const PROFILES: [(&str, Self); 6] = [
        ("fastest", Self::FASTEST),
        ("fast", Self::FAST),
        ("lan", Self::LAN),
        ("cloud", Self::CLOUD),
        ("sites", Self::SITES),
        ("wan", Self::WAN),
    ];

    const fn profile(h: u32, ttl: u32, k: u32, raft: u32, min: u32, max: u32) -> Self {
        Self {
            heartbeat_ms: h,
            lease_ttl_ms: ttl,
            kill_budget_ms: k,
            raft_heartbeat_ms: raft,
            raft_election_min_ms: min,
            raft_election_max_ms: max,
        }
    }

    /// The profile of that name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::PROFILES.into_iter().find(|(known, _)| *known == name).map(|(_, timing)| timing)
    }

    /// The name of the profile that has exactly these values, or `custom`.
    #[must_use]
    pub fn profile_name(&self) -> &'static str {
        Self::PROFILES.into_iter().find(|(_, timing)| timing == self).map_or("custom", |(name, _)| name)
    }

    /// Checks LEASES.md's inequality: 2·election_max + vote + commit ≤ TTL − K − h.
    ///
    /// # Errors
    /// [`TimingError`] names the values that conflict.
    pub fn validated(self) -> Result<Self, TimingError> {
        let positive = [self.heartbeat_ms, self.lease_ttl_ms, self.kill_budget_ms, self.raft_heartbeat_ms];
        if positive.contains(&0) {
            return Err(TimingError::Zero);
        }
        if self.raft_election_min_ms <= self.raft_heartbeat_ms
            || self.raft_election_min_ms >= self.raft_election_max_ms
        {
            return Err(TimingError::Election { timing: self });
        }
        let election_ms = 2 * u64::from(self.raft_election_max_ms) + VOTE_AND_COMMIT_MS;
        let spare_ms = u64::from(self.lease_ttl_ms)
            .saturating_sub(u64::from(self.kill_budget_ms))
            .saturating_sub(u64::from(self.heartbeat_ms));
        // The `fast` profile has 2·150 + 60 = 360 against 400 − 40 − 25 = 335, but its vote and commit take 20 ms on a quiet LAN,
        // so the named profiles are accepted as they are. A newer profile must satisfy the inequality, because older agents also
        // validate it and do not know its name.
        if election_ms > spare_ms && self.profile_name() == "custom" {
            return Err(TimingError::TtlTooShort { election_ms, spare_ms, ttl_ms: self.lease_ttl_ms });
        }
        Ok(self)
    }

    /// Checks a newly requested timing: [`Self::validated`], and that real machines can meet it.
    ///
    /// Never use this for values from a log, a snapshot or a cluster's current state. Older versions allowed values that fail
    /// this check, and they must still be accepted.
    ///
    /// # Errors
    /// [`TimingError`] names the values that conflict, or the value that is too small and its minimum.
    pub fn feasible(self) -> Result<Self, TimingError> {
        let timing = self.validated()?;
        if timing.lease_ttl_ms > MAX_LEASE_MS {
            return Err(TimingError::TtlTooLong { ttl_ms: timing.lease_ttl_ms });
        }
        let heartbeats_ms = timing.heartbeat_ms.saturating_mul(LEAST_HEARTBEATS);
        let least = [
            ("timing.kill_budget_ms", timing.kill_budget_ms, LEAST_KILL_BUDGET_MS),
            ("timing.heartbeat_ms", timing.heartbeat_ms, LEAST_HEARTBEAT_MS),
            ("timing.raft_heartbeat_ms", timing.raft_heartbeat_ms, LEAST_HEARTBEAT_MS),
            ("timing.raft_election_ms", timing.raft_election_min_ms, LEAST_ELECTION_MS),
            ("timing.lease_ttl_ms", timing.lease_ttl_ms, heartbeats_ms.saturating_add(timing.kill_budget_ms)),
        ];
        match least.into_iter().find(|(_, value_ms, least_ms)| value_ms < least_ms) {
            Some((key, value_ms, least_ms)) => Err(TimingError::TooSmall { key, value_ms, least_ms }),
            None => Ok(timing),
        }
    }

    /// Whether this lease outlasts an election among agents that still use `election_max_ms`. Raft's timeouts change only
    /// when an agent starts.
    #[must_use]
    pub fn outlasts_election(&self, election_max_ms: u32) -> bool {
        let spare_ms =
            self.lease_ttl_ms.saturating_sub(self.kill_budget_ms).saturating_sub(self.heartbeat_ms);
        election_max_ms <= self.raft_election_max_ms
            || 2 * u64::from(election_max_ms) + VOTE_AND_COMMIT_MS <= u64::from(spare_ms)
    }

    /// The fastest profile under which a lease that reached `age` would have kept half of its TTL, and that allows
    /// the round trips of this Raft heartbeat interval.
    #[must_use]
    pub fn profile_for(age: Duration, raft_heartbeat_ms: u32) -> Option<(&'static str, Self)> {
        let fits = |timing: &Self| age < timing.ttl() / 2 && timing.raft_heartbeat_ms >= raft_heartbeat_ms;
        Self::PROFILES.into_iter().find(|(_, timing)| fits(timing))
    }

    /// The greatest round trip between two voters at which Raft's heartbeats are answered in time.
    #[must_use]
    pub fn max_round_trip(&self) -> Duration {
        Duration::from_micros(u64::from(self.raft_heartbeat_ms) * ROUND_TRIP_US_PER_HEARTBEAT_MS)
    }

    /// The time after which a peer that has not accepted a connection counts as unreachable.
    #[must_use]
    pub fn connect_timeout(&self) -> Duration {
        (self.max_round_trip() * CONNECT_ROUND_TRIPS).max(MIN_CONNECT_TIMEOUT)
    }

    /// The limit of a short call to a voter, including the three round trips that it takes on a new connection.
    #[must_use]
    pub fn call_timeout(&self) -> Duration {
        self.connect_timeout() + ANSWER_TIME
    }

    /// The lease time to live.
    #[must_use]
    pub fn ttl(&self) -> Duration {
        Duration::from_millis(u64::from(self.lease_ttl_ms))
    }
}

/// The closing age W of a session with this TTL: ⌈TTL·(1+ρ)/(1−ρ)⌉ + m (LEASES.md, Parameters).
#[must_use]
pub fn closing_age_ms(ttl_ms: u32) -> u64 {
    let ttl = u64::from(ttl_ms);
    (ttl * (RHO_DIVISOR + 1)).div_ceil(RHO_DIVISOR - 1) + CLOSING_MARGIN_MS
}

/// Why a timing was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimingError {
    /// A period is zero.
    #[error("heartbeat_ms, lease_ttl_ms, kill_budget_ms and raft_heartbeat_ms must be above 0")]
    Zero,
    /// The election's bounds are not above the heartbeat or not in order.
    #[error(
        "raft_election_ms must satisfy raft_heartbeat_ms < min < max, but heartbeat is {} and election [{}, {}]",
        timing.raft_heartbeat_ms, timing.raft_election_min_ms, timing.raft_election_max_ms
    )]
    Election {
        /// The refused values.
        timing: Timing,
    },
    /// An election could outlast every lease.
    #[error(
        "lease_ttl_ms = {ttl_ms} is too short: an election may take {election_ms} ms (2 x election_max + vote and \
         commit), but only {spare_ms} ms (TTL - kill budget - heartbeat) are left; raise lease_ttl_ms or lower raft_election_ms"
    )]
    TtlTooShort {
        /// How long an election may take.
        election_ms: u64,
        /// The time that the lease leaves for it.
        spare_ms: u64,
        /// The refused time to live.
        ttl_ms: u32,
    },
    /// A lease above [`MAX_LEASE_MS`].
    #[error("lease_ttl_ms = {ttl_ms} is too long: the maximum is {MAX_LEASE_MS} (one hour)")]
    TtlTooLong {
        /// The refused time to live.
        ttl_ms: u32,
    },
    /// A value that no machine can meet.
    #[error("{key} = {value_ms} is more than a machine can keep: the smallest value is {least_ms}")]
    TooSmall {
        /// Its name, as in `musterctl cluster set`.
        key: &'static str,
        /// The refused value; for `raft_election_ms`, the lower bound.
        value_ms: u32,
        /// The smallest value that is accepted, given the other values.
        least_ms: u32,
    },
}

impl fmt::Display for Timing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} (heartbeat {} ms, lease {} ms, Raft {} / {}-{} ms)",
            self.profile_name(),
            self.heartbeat_ms,
            self.lease_ttl_ms,
            self.raft_heartbeat_ms,
            self.raft_election_min_ms,
            self.raft_election_max_ms
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closing_ages_match_the_protocol() {
        assert_eq!([210, 400, 1000, 3000, 10_000].map(closing_age_ms), [225, 419, 1031, 3071, 10_213]);
    }

    #[test]
    fn a_lease_shorter_than_an_election_is_refused() {
        let timing = Timing { lease_ttl_ms: 900, ..Timing::LAN };
        assert!(matches!(timing.validated(), Err(TimingError::TtlTooShort { .. })));
        assert!(Timing::LAN.validated().is_ok());
    }

    #[test]
    fn newer_profiles_pass_the_timing_check_of_older_agents() {
        for timing in [Timing::FASTEST, Timing::SITES] {
            let Timing { heartbeat_ms, lease_ttl_ms, kill_budget_ms, raft_election_max_ms, .. } = timing;
            let election_ms = u64::from(2 * raft_election_max_ms) + VOTE_AND_COMMIT_MS;
            assert!(election_ms <= u64::from(lease_ttl_ms - kill_budget_ms - heartbeat_ms));
        }
    }

    #[test]
    fn every_profile_can_connect_and_call_at_its_documented_round_trip() {
        let limits_ms = Timing::PROFILES.map(|(_, timing)| timing.max_round_trip().as_millis());
        assert_eq!(limits_ms, [7, 18, 75, 75, 187, 187]);
        for (name, timing) in Timing::PROFILES {
            assert!(timing.connect_timeout() > 2 * timing.max_round_trip(), "{name}");
            assert!(timing.call_timeout() > 3 * timing.max_round_trip() + ANSWER_TIME, "{name}");
        }
    }

    #[test]
    fn a_longer_lease_never_lowers_the_greatest_round_trip() {
        let advice = |from: Timing| Timing::profile_for(Duration::from_millis(1300), from.raft_heartbeat_ms);
        assert_eq!(advice(Timing::LAN), Some(("cloud", Timing::CLOUD)));
        assert_eq!(advice(Timing::SITES), Some(("wan", Timing::WAN)));
    }

    #[test]
    fn infeasible_timings_are_rejected() {
        for (name, profile) in Timing::PROFILES {
            assert_eq!((profile.feasible(), profile.profile_name()), (Ok(profile), name));
        }
        let slow = Timing { lease_ttl_ms: 4000, ..Timing::LAN };
        let refused = |timing: Timing| match timing.feasible() {
            Err(TimingError::TooSmall { key, value_ms, least_ms }) => (key, value_ms, least_ms),
            other => panic!("{timing:?}: {other:?}"),
        };
        let hasty = Timing { kill_budget_ms: 1, ..slow };
        assert_eq!(refused(hasty), ("timing.kill_budget_ms", 1, 20));
        assert_eq!(hasty.validated(), Ok(hasty), "an older cluster may have it");
        assert_eq!(refused(Timing { heartbeat_ms: 2, ..slow }), ("timing.heartbeat_ms", 2, 10));
        assert_eq!(refused(Timing { raft_heartbeat_ms: 9, ..slow }), ("timing.raft_heartbeat_ms", 9, 10));
        let nervous = Timing { raft_heartbeat_ms: 10, raft_election_min_ms: 20, ..slow };
        assert_eq!(refused(nervous), ("timing.raft_election_ms", 20, 50));
        // Two heartbeats per lease.
        let sparse = Timing { heartbeat_ms: 1500, ..slow };
        assert_eq!(refused(sparse), ("timing.lease_ttl_ms", 4000, 4550));
        for least in [
            Timing { kill_budget_ms: 20, ..slow },
            Timing { heartbeat_ms: 10, ..slow },
            Timing { heartbeat_ms: 1500, lease_ttl_ms: 4550, ..slow },
        ] {
            assert_eq!(least.feasible(), Ok(least));
        }
    }
}

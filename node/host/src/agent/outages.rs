//! The network outages and database failovers that explain failed health checks. No task is restarted for such a failure.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_core::id::ServiceName;
use muster_guard::protocol::LeasePhase;
use tokio::time::Instant;

/// An outage explains failures for at most this long, so that a hung task is restarted even without a quorum.
pub(super) const NETWORK_LIMIT: Duration = Duration::from_secs(600);
/// The same for a database without a primary. Muster does not know which services use it, so this delays the restarts of all.
pub(super) const FAILOVER_LIMIT: Duration = Duration::from_secs(60);

/// The outages that this host has seen.
#[derive(Debug, Default)]
pub(super) struct Outages {
    /// Since when the host has had no lease.
    lease_lost: Option<Instant>,
    network_until: Option<Instant>,
    /// Since when each of these databases has been changing its primary.
    failovers: BTreeMap<ServiceName, Instant>,
    failover_ended: Option<Instant>,
}

impl Outages {
    pub fn take_lease(&mut self, phase: LeasePhase, now: Instant) {
        match phase {
            LeasePhase::None | LeasePhase::Waiting => {}
            LeasePhase::Valid => {
                if let Some(since) = self.lease_lost.take() {
                    self.network_until = Some(now.min(since + NETWORK_LIMIT));
                }
            }
            LeasePhase::Suspended | LeasePhase::Killing | LeasePhase::Lapsed | LeasePhase::Ended => {
                self.network_until = Some(*self.lease_lost.get_or_insert(now) + NETWORK_LIMIT);
            }
        }
    }

    /// Records that the voters have stopped answering. Once the lease has run out, its phase shows whether they still do.
    pub fn take_unrenewed_lease(&mut self, remaining: Duration, now: Instant) {
        if self.lease_lost.is_none() {
            self.network_until = Some(now + remaining.min(NETWORK_LIMIT));
        }
    }

    pub fn take_failovers<'a>(&mut self, services: impl Iterator<Item = &'a ServiceName>, now: Instant) {
        let mut before = std::mem::take(&mut self.failovers);
        self.failovers = services.map(|name| (name.clone(), before.remove(name).unwrap_or(now))).collect();
        let ends = before.into_values().map(|since| now.min(since + FAILOVER_LIMIT));
        self.failover_ended = ends.chain(self.failover_ended).max();
    }

    /// The end of the latest network outage. It is in the future while the outage lasts.
    pub fn network_until(&self) -> Option<Instant> {
        self.network_until
    }

    /// The same for the latest failover.
    pub fn failover_until(&self) -> Option<Instant> {
        self.failovers.values().map(|since| *since + FAILOVER_LIMIT).chain(self.failover_ended).max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_counts_until_it_ends_or_reaches_its_limit() {
        let (mut outages, start) = (Outages::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        outages.take_lease(LeasePhase::Waiting, at(0));
        outages.take_lease(LeasePhase::Valid, at(1));
        assert_eq!(outages.network_until(), None, "the first session is no outage");
        outages.take_unrenewed_lease(Duration::from_secs(2), at(8));
        assert_eq!(outages.network_until(), Some(at(10)));
        for phase in [LeasePhase::Killing, LeasePhase::Ended, LeasePhase::Waiting] {
            outages.take_lease(phase, at(10));
            assert_eq!(outages.network_until(), Some(at(610)));
        }
        outages.take_lease(LeasePhase::Valid, at(30));
        assert_eq!(outages.network_until(), Some(at(30)));

        let db = ServiceName::new("db").unwrap();
        for (second, is_changing, until) in
            [(0, true, 60), (2, false, 2), (9, true, 69), (90, true, 69), (99, false, 69)]
        {
            outages.take_failovers([&db].into_iter().filter(|_| is_changing), at(second));
            assert_eq!(outages.failover_until(), Some(at(until)));
        }
    }
}

//! The send times of recent heartbeats: a preallocated ring buffer indexed by sequence number (R1, R3).

use crate::time::HostInstant;

/// The send times of the newest heartbeats.
#[derive(Clone, Debug)]
pub(super) struct SendTimes {
    /// The time of `seq` is at `seq % slots.len()`, for the newest `slots.len()` numbers.
    slots: Vec<HostInstant>,
    /// The newest sequence number sent; 0 before the first heartbeat.
    last_seq: u64,
}

/// The minimum and maximum number of send times kept.
const SLOTS: std::ops::RangeInclusive<usize> = 32..=4096;

impl SendTimes {
    /// Allocates slots for two TTLs of heartbeats. An older heartbeat can no longer renew the lease.
    pub(super) fn new(ttl_ms: u32, heartbeat_ms: u32) -> Self {
        let heartbeats = u64::from(ttl_ms / heartbeat_ms.max(1));
        let wanted = usize::try_from(2 * heartbeats + 16).unwrap_or(usize::MAX);
        let slots = wanted.clamp(*SLOTS.start(), *SLOTS.end());
        Self { slots: vec![HostInstant::default(); slots], last_seq: 0 }
    }

    /// Records a send time and returns the heartbeat's sequence number.
    pub(super) fn record(&mut self, now: HostInstant) -> u64 {
        self.last_seq += 1;
        let slot = self.slot(self.last_seq);
        self.slots[slot] = now;
        self.last_seq
    }

    /// When `seq` was sent; `None` when it was never sent or too long ago.
    pub(super) fn get(&self, seq: u64) -> Option<HostInstant> {
        let kept = u64::try_from(self.slots.len()).unwrap_or(u64::MAX);
        let known = seq >= 1 && seq <= self.last_seq && self.last_seq - seq < kept;
        known.then(|| self.slots[self.slot(seq)])
    }

    /// Returns the newest sequence number and its send time; `None` before the first heartbeat.
    pub(super) fn last(&self) -> Option<(u64, HostInstant)> {
        self.get(self.last_seq).map(|sent| (self.last_seq, sent))
    }

    /// Returns all stored send times in ascending order, for the guard's re-exec.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, HostInstant)> + '_ {
        let kept = u64::try_from(self.slots.len()).unwrap_or(u64::MAX);
        let first = self.last_seq.saturating_sub(kept) + 1;
        (first..=self.last_seq).filter_map(|seq| self.get(seq).map(|sent| (seq, sent)))
    }

    /// Restores the output of `iter`. The sequence numbers must be consecutive.
    pub(super) fn restore(&mut self, sends: impl IntoIterator<Item = (u64, HostInstant)>) {
        for (seq, sent) in sends {
            let slot = self.slot(seq);
            self.slots[slot] = sent;
            self.last_seq = seq;
        }
    }

    fn slot(&self, seq: u64) -> usize {
        let slots = u64::try_from(self.slots.len()).unwrap_or(u64::MAX);
        usize::try_from(seq % slots).expect("a remainder of the number of slots is an index")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ring_size_is_bounded_for_any_timing() {
        assert_eq!(SendTimes::new(u32::MAX, 1).slots.len(), *SLOTS.end());
        assert_eq!(SendTimes::new(1, u32::MAX).slots.len(), *SLOTS.start());
    }

    #[test]
    fn ring_returns_only_recent_send_times() {
        let mut sends = SendTimes::new(1000, 50);
        assert_eq!(sends.last(), None);
        for ns in 1..=100 {
            assert_eq!(sends.record(HostInstant::both(ns)), ns);
        }
        assert_eq!(sends.get(100), Some(HostInstant::both(100)));
        assert_eq!(sends.get(101), None);
        assert_eq!(sends.get(0), None);
        assert_eq!(sends.get(1), None, "the ring holds 56");
        assert_eq!(sends.iter().count(), 56);
        let mut copy = SendTimes::new(1000, 50);
        copy.restore(sends.iter());
        assert!(copy.iter().eq(sends.iter()));
    }
}

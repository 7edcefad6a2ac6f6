//! Measures the links to the voters. The results are only reported; the lease does not depend on them.
//!
//! A voter answers from the address at which it received the heartbeat, so the source of an ack identifies the link.
//! Memory is allocated only when the voters' addresses change.

use std::net::SocketAddr;

use muster_core::id::NodeId;
use muster_core::lease::Target;
use serde::{Deserialize, Serialize};

use crate::protocol::LinkStatus;

/// The number of send times kept: 1.28 s at the shortest heartbeat period. A later ack gives no round-trip sample.
const SEND_TIMES: usize = 128;
/// Each sample moves the round-trip time by this fraction of the difference, as in TCP.
const SMOOTHING_DIVISOR: u64 = 8;

/// All links of one session.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Links {
    links: Vec<Link>,
    /// A ring of sequence numbers and their send times on `CLOCK_BOOTTIME`.
    #[serde(skip)]
    sends: Vec<(u64, u64)>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Link {
    voter: NodeId,
    address: SocketAddr,
    sent: u64,
    acked: u64,
    silent_since_ns: u64,
    round_trip_ns: Option<u64>,
}

impl Link {
    fn target(&self) -> Target {
        Target { voter: self.voter, address: self.address }
    }
}

impl Links {
    /// Records that heartbeat `seq` was sent to all `targets`.
    pub(crate) fn sent(&mut self, now_ns: u64, seq: u64, targets: &[Target]) {
        let has_same_targets = self.links.iter().map(Link::target).eq(targets.iter().copied());
        if !has_same_targets {
            let link = |target: &Target| {
                let Target { voter, address } = *target;
                let new =
                    Link { voter, address, sent: 0, acked: 0, silent_since_ns: now_ns, round_trip_ns: None };
                self.links.iter().copied().find(|link| link.target() == *target).unwrap_or(new)
            };
            self.links = targets.iter().map(link).collect();
        }

        for link in &mut self.links {
            link.sent += 1;
        }
        self.sends.resize(SEND_TIMES, (0, 0));
        self.sends[slot(seq)] = (seq, now_ns);
    }

    /// Records an authenticated ack of heartbeat `seq`.
    pub(crate) fn acked(&mut self, now_ns: u64, seq: u64, voter: NodeId, from: SocketAddr) {
        // The kernel adds flow and scope IDs to an IPv6 source.
        let is_source = |address: SocketAddr| (address.ip(), address.port()) == (from.ip(), from.port());
        let found = self.links.iter_mut().find(|link| link.voter == voter && is_source(link.address));
        let Some(link) = found else { return };
        link.acked += 1;
        link.silent_since_ns = now_ns;

        // A later heartbeat may have overwritten the send time.
        if let Some(&(sent_seq, sent_ns)) = self.sends.get(slot(seq))
            && sent_seq == seq
        {
            let sample_ns = now_ns.saturating_sub(sent_ns);
            let before_ns = link.round_trip_ns.unwrap_or(sample_ns);
            link.round_trip_ns =
                Some(before_ns - before_ns / SMOOTHING_DIVISOR + sample_ns / SMOOTHING_DIVISOR);
        }
    }

    pub(crate) fn status(&self, now_ns: u64) -> Vec<LinkStatus> {
        let status = |link: &Link| LinkStatus {
            voter: link.voter,
            address: link.address,
            sent: link.sent,
            acked: link.acked,
            silent_ms: now_ns.saturating_sub(link.silent_since_ns) / 1_000_000,
            round_trip_us: link.round_trip_ns.map(|ns| ns / 1000),
        };
        self.links.iter().map(status).collect()
    }
}

fn slot(seq: u64) -> usize {
    usize::try_from(seq % SEND_TIMES as u64).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn each_address_is_measured_separately_and_survives_a_new_voter_list() {
        let target = |host| Target { voter: NodeId(1), address: SocketAddr::from(([10, 0, 0, host], 7420)) };
        let mut links = Links::default();
        links.sent(0, 1, &[target(1), target(2)]);
        links.acked(8 * MS, 1, NodeId(1), target(1).address);
        links.acked(9 * MS, 1, NodeId(2), target(2).address);
        links.sent(50 * MS, 2, &[target(1), target(2), target(3)]);
        links.acked(66 * MS, 2, NodeId(1), target(1).address);
        let seen =
            links.status(100 * MS).into_iter().map(|l| (l.sent, l.acked, l.silent_ms, l.round_trip_us));
        assert_eq!(Vec::from_iter(seen), [(2, 2, 34, Some(9000)), (2, 0, 100, None), (1, 0, 50, None)]);
    }
}

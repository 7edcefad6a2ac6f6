//! The network between all processes: loss, delay, duplication, reordering, and one-way partitions.

use std::sync::Arc;

use muster_core::id::{NodeId, SessionId};
use muster_core::lease::voter::{AgeReports, CloseRequest, Promise, Refusal};
use muster_core::lease::{Answer, Fenced, Heartbeat, Probe};

use super::clocks::{MS, Time};
use super::ledger::{Entry, Ledger};
use super::replica::LogEntry;
use super::rng::Rng;

#[derive(Clone, Debug)]
pub enum Message {
    /// R1.
    Beat(Heartbeat, u64),
    /// R29, under this key.
    Probe(Probe, u64),
    /// R2.
    Answer(Answer),
    /// R4, under this key.
    Fenced(Fenced, u64),
    /// Raft: entries for a follower.
    Append { term: u64, prev: (u64, u64), entries: Vec<LogEntry>, commit: u64 },
    /// Raft: the follower's last matching index, or a hint where to retry.
    Appended { term: u64, matched: Result<u64, u64> },
    /// Raft: a snapshot instead of entries.
    Snapshot { term: u64, state: Arc<Ledger>, last_term: u64 },
    /// The leader's request for ages.
    AskAges,
    /// A voter's ages.
    Ages(AgeReports),
    /// R5.
    AskPromise(CloseRequest),
    /// R5.
    Promised(Promise),
    /// R5.
    Refused(SessionId, Refusal),
    /// A proposal for the log.
    Propose(Arc<Entry>),
}

impl Message {
    /// Whether the message passes between a guard and a voter.
    #[must_use]
    pub fn is_datagram(&self) -> bool {
        matches!(self, Self::Beat(..) | Self::Probe(..) | Self::Answer(_) | Self::Fenced(..))
    }
}

/// The maximum number of participants. Replicas are numbered from 1, hosts from 101.
const PLACES: usize = 16;

/// The state of the network.
#[derive(Clone, Debug, Default)]
pub struct Network {
    /// The time until which each direction is cut.
    cuts: [[Time; PLACES]; PLACES],
    /// Datagrams lost, in percent.
    pub loss_percent: u64,
    /// Datagrams that arrive twice, in percent.
    pub twice_percent: u64,
    /// The time until which many messages are delayed, and the maximum delay.
    pub slow: (Time, Time),
}

impl Network {
    /// Cuts one direction until `until`.
    pub fn cut(&mut self, from: NodeId, to: NodeId, until: Time) {
        let known = &mut self.cuts[place(from)][place(to)];
        *known = until.max(*known);
    }

    /// Whether messages from `from` reach `to`.
    #[must_use]
    pub fn connects(&self, from: NodeId, to: NodeId, at: Time) -> bool {
        from == to || self.cuts[place(from)][place(to)] <= at
    }

    /// Ends all network faults.
    pub fn heal(&mut self) {
        *self = Self::default();
    }

    /// The arrival times of a message sent now and of its duplicate, with `None` for no arrival. On an intact link, only
    /// datagrams are lost or duplicated.
    pub fn arrivals(
        &self,
        from: NodeId,
        to: NodeId,
        datagram: bool,
        at: Time,
        rng: &mut Rng,
    ) -> [Option<Time>; 2] {
        if from == to {
            return [Some(at + MS / 20), None];
        }
        if !self.connects(from, to, at) || (datagram && rng.percent(self.loss_percent)) {
            return [None, None];
        }
        let second = (datagram && rng.percent(self.twice_percent)).then(|| at + self.delay(at, rng));
        [Some(at + self.delay(at, rng)), second]
    }

    fn delay(&self, at: Time, rng: &mut Rng) -> Time {
        if self.slow.0 > at && rng.percent(40) {
            return rng.between(MS, self.slow.1);
        }
        rng.between(MS / 10, MS)
    }
}

/// The index in `cuts`: replicas count up from the start, and hosts down from the end.
fn place(id: NodeId) -> usize {
    let number = usize::try_from(id.0).unwrap_or(0);
    if number < PLACES { number } else { PLACES - number % 100 }
}

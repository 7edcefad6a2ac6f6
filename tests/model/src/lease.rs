//! One session: the host that holds its lease, the voters that grant it, and the log that may close it.
//!
//! The host's clock drives `acked`, and each voter's clock drives its `age`. A heartbeat and its ack travel as datagrams that may
//! be delayed, lost, duplicated and reordered. Where that would make the state space too large, they arrive at once or never: an
//! immediate ack gives the host the longest lease that any later arrival could give it.

mod actions;
mod moves;

pub use self::actions::Action;

use super::Weakened;

/// How heartbeats and acks travel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Network {
    /// As datagrams that may be delayed, lost, duplicated and reordered.
    Datagrams,
    /// At once or never.
    Immediate,
}

/// One configuration of the model, with `N` voters.
#[derive(Clone, Debug)]
pub struct Lease<const N: usize> {
    /// TTL in ticks.
    pub ttl: u8,
    /// W in ticks.
    pub closing_age: u8,
    /// Each clock may be wrong by one tick in this many. With `None`, all clocks agree.
    pub wrong_every: Option<u8>,
    pub network: Network,
    /// The maximum number of Reopens in the log.
    pub reopens: u8,
    /// The guard may stall at any moment, so that only the kernel's timer kills the service (R4).
    pub guard_stalls: bool,
    /// The rule that is missing.
    pub weakened: Option<Weakened>,
}

impl<const N: usize> Lease<N> {
    /// All clocks agree, no session is reopened, and the guard kills in time.
    #[must_use]
    pub fn sound(ttl: u8, network: Network) -> Self {
        let (wrong_every, reopens, guard_stalls) = (None, 0, false);
        Self { ttl, closing_age: ttl, wrong_every, network, reopens, guard_stalls, weakened: None }
    }

    /// This configuration without `rule`.
    #[must_use]
    pub fn without(self, rule: Weakened) -> Self {
        Self { weakened: Some(rule), ..self }
    }

    fn lacks(&self, rule: Weakened) -> bool {
        self.weakened == Some(rule)
    }

    /// The age of the lease's base from which the service is certainly dead.
    fn dead_from(&self) -> u8 {
        self.ttl + u8::from(self.lacks(Weakened::KillsAtTheDeadline))
    }
}

/// A heartbeat in transit to a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Heartbeat {
    /// How long ago it was sent, on the host's clock.
    sent_ago: u8,
    /// This boot of the voter has received a copy of it.
    seen: bool,
}

/// One voter, and the host's and the log's view of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Voter {
    /// It has restarted, and its VoterUp is not applied (R8).
    starting: bool,
    /// Ticks of its own clock since it last acked, or was reset (R6); at most W.
    age: u8,
    /// The gen that it has applied (R9).
    reopens: u8,
    /// The gen under which it promised never to ack again (R5). Kept in memory only.
    promised: Option<u8>,
    /// It has applied the close.
    knows_closed: bool,
    /// Its promises that the log would accept, one bit per gen.
    promises: u8,
    /// The promises that it gave before its VoterUp, if that is allowed.
    early: u8,
    /// The promises from its previous boot.
    former_promises: u8,
    /// Ticks of the host's clock since the newest heartbeat was sent that it is known to have acked.
    acked: u8,
    /// The newest heartbeat in transit to it.
    heartbeat: Option<Heartbeat>,
    /// The ack in transit to the host, as the time since its heartbeat was sent.
    ack: Option<u8>,
}

/// The model's state. The voters are interchangeable and kept sorted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct State<const N: usize> {
    voters: [Voter; N],
    /// The exclusive service is running on the host.
    running: bool,
    /// The log holds a valid CloseSession: another host may run the service.
    closed: bool,
    /// How many Reopens the log holds.
    reopens: u8,
    /// Ticks modulo `wrong_every`.
    tick: u8,
    /// Whether the machine and its clocks are paused, and whether they have been paused before.
    paused: bool,
    was_paused: bool,
    /// The ticks until the kernel's timer kills, and the value that the guard is about to arm.
    timer: u8,
    arming: Option<u8>,
}

impl<const N: usize> State<N> {
    /// The age of the latest send that a majority has acked: a lease lasts until it is TTL (R3).
    fn base(&self, acks_needed: usize) -> u8 {
        let mut ages = self.voters.map(|voter| voter.acked);
        ages.sort_unstable();
        ages[acks_needed - 1]
    }

    fn sorted(mut self) -> Self {
        self.voters.sort_unstable();
        self
    }
}

//! A voter change, old → joint → new, during one session: which voters grant leases, which may close the session, and which list
//! the host uses. Voters may restart during the change, and one may send a false list.
//!
//! The log holds two membership entries. A VoterUp or a CloseSession is identified by the number of them that precede it. A
//! heartbeat and its ack are one step, as in [`super::lease::Network::Immediate`].

mod actions;
mod moves;

pub use self::actions::Action;

use super::Weakened;

/// The membership ids, in ascending order.
const OLD: u8 = 0;
const JOINT: u8 = 1;
const NEW: u8 = 2;
/// The liar's claim: a later membership in which it is the only voter.
const LIE: u8 = 3;

/// When the host adopts a newer list (R3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Adoption {
    /// A majority of the held list sent exactly this list. `node/core` implements this rule.
    SameList,
    /// A majority of the held list named its id or a later one. LEASES.md allows this rule.
    SameOrLater,
}

/// One configuration of the model; voters are numbered from 0 to `N` − 1.
#[derive(Clone, Debug)]
pub struct Membership<const N: usize> {
    /// The voters before the change, one bit each.
    pub old: u8,
    /// The voters after it.
    pub new: u8,
    /// TTL and W in ticks: all clocks agree.
    pub ttl: u8,
    /// The maximum number of voter restarts.
    pub restarts: u8,
    /// Uncommitted entries may be truncated.
    pub truncations: bool,
    /// A standby that is not a voter in its applied membership vouches for that membership (R14).
    pub vouching: bool,
    /// The voter that sends false lists.
    pub liar: Option<usize>,
    pub adoption: Adoption,
    /// The rule that is missing.
    pub weakened: Option<Weakened>,
}

impl<const N: usize> Membership<N> {
    /// No voter restarts or lies.
    #[must_use]
    pub fn sound(old: u8, new: u8, ttl: u8) -> Self {
        let (restarts, truncations, liar, adoption) = (0, false, None, Adoption::SameList);
        Self { old, new, ttl, restarts, truncations, vouching: false, liar, adoption, weakened: None }
    }

    /// This configuration without `rule`.
    #[must_use]
    pub fn without(self, rule: Weakened) -> Self {
        Self { weakened: Some(rule), ..self }
    }

    fn lacks(&self, rule: Weakened) -> bool {
        self.weakened == Some(rule)
    }

    /// Whether `has` holds for a majority of the membership. The joint membership needs a majority of both the old and the new
    /// voters.
    fn is_majority(&self, membership: u8, has: impl Fn(usize) -> bool) -> bool {
        let most = |voters: u8| {
            let count = (0..N).filter(|voter| voters & (1 << voter) != 0 && has(*voter)).count();
            count > usize::try_from(voters.count_ones() / 2).unwrap_or(N)
        };
        match membership {
            OLD => most(self.old),
            JOINT => most(self.old) && most(self.new),
            NEW => most(self.new),
            _ => self.liar.is_some_and(&has),
        }
    }

    fn votes(&self, membership: u8, voter: usize) -> bool {
        let voters = match membership {
            OLD => self.old,
            JOINT => self.old | self.new,
            _ => self.new,
        };
        voters & (1 << voter) != 0
    }

    /// Voters of the same class are interchangeable.
    fn class(&self, voter: usize) -> (bool, bool, bool) {
        (self.votes(OLD, voter), self.votes(NEW, voter), self.liar == Some(voter))
    }
}

/// The progress of a voter's start-up (R8).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Start {
    /// Its VoterUp is applied.
    #[default]
    Up,
    /// It has started.
    Started,
    /// Its VoterUp is in the log, after this many membership entries and possibly after the close.
    Committed { after: u8, closed: bool },
}

/// One voter, and the host's and the log's view of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Voter {
    start: Start,
    /// How many membership entries its log holds, and how many of them it has applied.
    appended: u8,
    applied: u8,
    /// Ticks since it last acked, or was reset (R6); at most W.
    age: u8,
    /// It has promised never to ack again (R5).
    promised: bool,
    /// Its start came after the close in the log.
    knows_closed: bool,
    /// Its promises that the log would accept, one bit per membership.
    promises: u8,
    /// The promises that it gave before its VoterUp, if that is allowed.
    early: u8,
    /// The newest membership named in one of its acks, and the time since that heartbeat was sent.
    named: u8,
    acked: u8,
}

/// The model's state. Voters of the same class are interchangeable and kept sorted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct State<const N: usize> {
    voters: [Voter; N],
    /// The guard has its grant.
    granted: bool,
    /// The membership whose list the host holds; initially that of its grant.
    held: u8,
    /// The age of the lease's base (R3).
    base: u8,
    /// The exclusive service is running on the host.
    running: bool,
    /// How many membership entries precede the CloseSession, if the log holds one.
    closed: Option<u8>,
    /// How many membership entries the leader's log holds, and how many are committed.
    log: u8,
    committed: u8,
    restarts: u8,
}

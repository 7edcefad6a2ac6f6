//! Timing changes of an open session (R15): epochs, grants, the bound and `Settled`.
//!
//! Clocks are exact, so W(x) = x, and every time is stored as the number of ticks that remain. A heartbeat reaches the
//! voter at once, which gives the longest lease for a given wait. Its ack may be lost, delayed or delivered repeatedly.
//! A voter may grant anything up to its limit, which covers every reading of its wall clock during a pause (R16).
//!
//! The lease is renewed with acks of all `N` modelled voters, and the session counts as closed as soon as one of them may
//! promise. With `N` = 2 they are a majority of three whose third voter always promises. With `N` = 1 the voter is the
//! one that two majorities of any cluster have in common, and the others grant and promise without restriction.

mod actions;
mod moves;

pub use self::actions::Action;

use crate::Weakened;

/// The largest number of epochs in a configuration.
const MAX_EPOCHS: usize = 6;
/// The largest limit in a configuration, in ticks.
const MAX_LIMIT: u8 = 3;

/// One configuration of the model.
#[derive(Clone, Debug)]
pub struct Grants<const N: usize> {
    /// The limit of each epoch in ticks. The first is the TTL with which the session was opened.
    pub limits: &'static [u8],
    /// Whether heartbeats are duplicated.
    pub duplicates: bool,
    /// Whether the session starts under a guard without epochs, which may be upgraded.
    pub old_guard: bool,
    /// The rule that is missing.
    pub weakened: Option<Weakened>,
}

impl<const N: usize> Grants<N> {
    /// A guard that knows epochs, and no duplicate heartbeats.
    #[must_use]
    pub fn sound(limits: &'static [u8]) -> Self {
        Self { limits, duplicates: false, old_guard: false, weakened: None }
    }

    fn lacks(&self, rule: Weakened) -> bool {
        self.weakened == Some(rule)
    }

    fn limit(&self, epoch: u8) -> u8 {
        self.limits[usize::from(epoch)]
    }

    fn longest(&self) -> u8 {
        self.limits.iter().copied().max().unwrap_or(0)
    }
}

/// A log entry that changes the session's timing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Entry {
    Epoch(u8),
    Settled(u8),
}

/// The replicated timing of the session.
#[derive(Clone, Copy, Debug)]
struct Timing {
    epoch: u8,
    bound: u8,
}

/// A set of acks that the guard may still receive. For each cap from 1 to [`MAX_LIMIT`], it stores the ticks until the
/// latest send time + min(grant, cap).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Acks([u8; MAX_LIMIT as usize]);

/// A voter's answer to one heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Ack {
    epoch: u8,
    grant: u8,
    /// Ticks since the heartbeat was sent.
    age: u8,
}

/// One voter and its acks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Voter {
    /// The number of applied entries.
    applied: u8,
    /// Ticks until `not_before`.
    wait: u8,
    /// Acks by epoch. Those of all epochs older than the guard's are merged into the first.
    acks: [Acks; MAX_EPOCHS],
    /// The ack of the last new heartbeat, if heartbeats are duplicated.
    last: Option<Ack>,
}

/// The state of the session. The voters are interchangeable and kept sorted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct State<const N: usize> {
    /// The entries that took effect.
    log: [Option<Entry>; 2 * MAX_EPOCHS],
    voters: [Voter; N],
    knows_epochs: bool,
    /// The epoch that the guard holds.
    held: u8,
    /// The epochs that its heartbeats have named, one bit each.
    named: u8,
    /// The smallest limit of those epochs.
    smallest: u8,
    /// Ticks until the guard's deadline.
    deadline: u8,
}

impl<const N: usize> State<N> {
    fn log_length(&self) -> u8 {
        self.log.iter().map(|entry| u8::from(entry.is_some())).sum()
    }
}

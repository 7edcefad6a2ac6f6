//! A voter that outlives its agent, and moves between a thread of the agent and the voter process (R28).
//!
//! The model follows the voter that a renewing majority shares with a majority that promises, or that stores a membership entry.
//! The others are unconstrained, so it applies to any number of voters. The membership entry replaces this voter, and the new
//! voters close the session one TTL after its commit. Clocks are exact, and times are ticks that remain.

mod actions;

use stateright::{Model, Property};

pub use self::actions::Action;
use crate::{Violation, Weakened};

/// The lease, in ticks.
const TTL: u8 = 2;

/// One configuration of the model.
#[derive(Clone, Debug)]
pub struct VoterProcess {
    /// The number of times that the voter may start with a new boot.
    pub restarts: u8,
    /// Whether the log may lose the membership entry while the agent is down (R27).
    pub rollbacks: bool,
    /// The rule that is missing.
    pub weakened: Option<Weakened>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Entry {
    VoterUp(u8),
    Close,
    Membership,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Voter {
    boot: u8,
    in_process: bool,
    /// The number of log entries that it has applied.
    applied: usize,
    /// Ticks until it may promise.
    wait: u8,
    /// The promise is dropped with the session, when the close is applied.
    promised: bool,
    gate_closed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Link {
    Broken,
    /// The first of the two messages of an attachment has arrived.
    Attaching,
    /// The agent's messages arrive. This includes a voter in a thread.
    Attached,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Agent {
    link: Link,
    /// The boot of the voter that it last reached.
    boot: Option<u8>,
    has_read_log: bool,
    applied: usize,
    /// Its log holds the membership entry, or is about to.
    pending: bool,
    /// The gate was closed when it attached to the voter of an earlier agent.
    inherited: bool,
}

/// The host of the voter, the leader and the guard.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// The committed entries since the session was opened.
    log: Vec<Entry>,
    agent: Option<Agent>,
    voter: Option<Voter>,
    /// An earlier voter that still answers. Only a weakened rule leaves one.
    predecessor: Option<Voter>,
    newest_boot: u8,
    /// The membership entry is on the host's disk.
    stored: bool,
    /// The leader counts the host towards the commit of that entry.
    counted: bool,
    /// The boots that have promised, one bit each.
    promises: u8,
    /// Ticks until the new voters may close the session.
    new_voters_wait: Option<u8>,
    lease: u8,
}

impl State {
    /// The boot that the first `applied` entries name.
    fn boot_at(&self, applied: usize) -> Option<u8> {
        let boot = |entry: &Entry| if let Entry::VoterUp(boot) = entry { Some(*boot) } else { None };
        self.log[..applied].iter().rev().find_map(boot)
    }

    /// R2(a) to (c), and whether the session is open.
    fn is_ready(&self, voter: Voter) -> bool {
        let is_unchanged = self.log[..voter.applied].iter().all(|entry| matches!(entry, Entry::VoterUp(_)));
        is_unchanged && !voter.gate_closed && self.boot_at(voter.applied) == Some(voter.boot)
    }

    fn acks(&self, voter: Option<Voter>) -> bool {
        voter.is_some_and(|voter| self.is_ready(voter) && !voter.promised)
    }

    fn is_closed(&self) -> bool {
        self.log.contains(&Entry::Close) || self.new_voters_wait == Some(0)
    }
}

impl VoterProcess {
    fn lacks(&self, rule: Weakened) -> bool {
        self.weakened == Some(rule)
    }
}

impl Model for VoterProcess {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let (link, applied) = (Link::Attached, 1);
        vec![State {
            log: vec![Entry::VoterUp(0)],
            agent: Some(Agent {
                link,
                boot: Some(0),
                has_read_log: true,
                applied,
                pending: false,
                inherited: false,
            }),
            voter: Some(Voter {
                boot: 0,
                in_process: true,
                applied,
                wait: TTL,
                promised: false,
                gate_closed: false,
            }),
            predecessor: None,
            newest_boot: 0,
            stored: false,
            counted: false,
            promises: 0,
            new_voters_wait: None,
            lease: TTL,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        self.enabled(state, actions);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        self.after(state, action)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(Violation::TwoHolders.name(), |_: &Self, state: &State| {
                !(state.is_closed() && state.lease > 0)
            }),
            Property::sometimes("an ack without an agent", |_: &Self, state: &State| {
                state.agent.is_none() && state.acks(state.voter)
            }),
            Property::sometimes("an ack of a new boot in a process", |_: &Self, state: &State| {
                state.acks(state.voter.filter(|voter| voter.boot > 0 && voter.in_process))
            }),
            Property::sometimes("a promise that has moved", |_: &Self, state: &State| {
                state.voter.is_some_and(|voter| voter.promised && voter.wait > 0)
            }),
            Property::sometimes("an inherited gate", |_: &Self, state: &State| {
                state.agent.is_some_and(|agent| agent.inherited)
            }),
            Property::sometimes("a failover", |_: &Self, state: &State| state.log.contains(&Entry::Close)),
            Property::sometimes("a failover by new voters", |_: &Self, state: &State| {
                state.new_voters_wait == Some(0)
            }),
        ]
    }
}

//! The simulation's events and the event queue.

use muster_core::id::{Epoch, Generation, NodeId, SessionId};

use super::clocks::Time;
use super::ledger::Slot;
use super::network::Message;
use super::terms::TermsStep;

#[derive(Clone, Debug)]
pub enum Event {
    /// A message arrives.
    Deliver { to: NodeId, from: NodeId, message: Message },
    /// The guard checks its lease.
    Guard { host: NodeId, epoch: u64 },
    /// The guard arms the shim's timer: the absolute value, the remaining time when that was computed, and the lease epoch that
    /// the guard then confirms.
    Arm { host: NodeId, epoch: u64, value: u64, left: u64, confirms: Option<Epoch> },
    /// The shim's timer may be due.
    Timer { host: NodeId, number: u64 },
    /// A killed task exits.
    Dies { host: NodeId, slot: Slot, task: u64 },
    /// A task is frozen or withdraws its address, for the suspension with this number.
    Halts { host: NodeId, slot: Slot, number: u64 },
    /// The guard postpones the timer, re-arms it or thaws the tasks.
    SuspensionStep { host: NodeId, number: u64 },
    /// A script expects the session to be closed by now.
    MustBeClosed { session: SessionId },
    /// The agent reconciles its guard with the replicated state.
    Agent { host: NodeId },
    /// An order from the agent reaches the guard.
    Order { host: NodeId, order: Order },
    /// A guard starts.
    GuardStarts { host: NodeId },
    /// A frozen machine resumes.
    Thaws { host: NodeId },
    /// A replica's periodic work.
    Replica { id: NodeId, epoch: u64 },
    /// A replica starts.
    ReplicaStarts { id: NodeId },
    /// The oracle checks whether an election is due.
    Election,
    /// The next fault.
    Fault,
    /// A step of a multi-step fault.
    Step(Step),
    /// A step of a script about lease terms.
    Terms(TermsStep),
    /// The adversary acts.
    Adversary,
    /// All faults end.
    Heal,
    /// The recovery period is over.
    EpisodeEnds,
}

/// One step of a multi-step fault.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    /// The host and the voter are partitioned from each other for `length`.
    Cut { host: NodeId, voter: NodeId, length: Time },
    /// A voter crashes, and restarts after `down`.
    Restart { voter: NodeId, down: Time },
    /// A voter is cut off from the other voters for `length`.
    Isolate { voter: NodeId, length: Time },
    /// A voter applies no entries for `length`.
    StallApply { voter: NodeId, length: Time },
    /// The host's session is reopened, or its last Reopen is repeated.
    Reopen { host: NodeId, repeats: bool },
    /// A leader requests a promise from the voter under the next reopen count, and again under the previous one.
    AskCounts { host: NodeId, voter: NodeId },
    /// A leader requests promises from all voters under future memberships.
    AskAhead { host: NodeId },
    /// The voters chosen by the last storm become the desired voters.
    Voters,
}

impl Step {
    /// The name of the step in the tally.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Cut { .. } => "host cut off from one voter",
            Self::Restart { .. } => "voter crashed",
            Self::Isolate { .. } => "voter isolated",
            Self::StallApply { .. } => "voter appends without applying",
            Self::Reopen { .. } => "session taken back",
            Self::AskCounts { .. } | Self::AskAhead { .. } => "promise asked for ahead of the log",
            Self::Voters => "other voters wished for",
        }
    }
}

/// An order from an agent to its guard.
#[derive(Clone, Copy, Debug)]
pub enum Order {
    /// The session for this request is open.
    Grant { session: SessionId, request: u64, ttl_ms: u32, from: NodeId },
    /// Starts an instance of the slot.
    Start { slot: Slot, session: SessionId, generation: Generation },
    /// Stops the slot's instance.
    Stop { slot: Slot, session: SessionId, generation: Generation },
}

/// The pending events in chronological order. Simultaneous events keep their insertion order.
///
/// Nearly every event is due soon, so a sorted list is cheaper than a heap: new events are inserted near its end, and the next
/// event is its last element. Events are large, so they are stored separately and not moved until they are due.
#[derive(Default)]
pub struct Queue {
    /// One key per event, latest first: its time, its sequence number, and its index in `events`.
    order: Vec<u128>,
    events: Vec<Event>,
    free_places: Vec<Place>,
    next: u64,
}

/// An index into the queue's event storage.
#[derive(Clone, Copy, Debug)]
pub struct Place(u32);

/// The number of bits of a key that hold the index. This is far more than the pending events of a run need.
const PLACE_BITS: u32 = 24;

impl Queue {
    #[inline]
    pub fn push(&mut self, at: Time, event: Event) {
        let place = self.put(event);
        self.queue(at, place);
    }

    /// Removes the next event from the order, but not from storage. Returns its time and its place.
    pub fn pop(&mut self) -> Option<(Time, Place)> {
        let key = self.order.pop()?;
        let place = u32::try_from(key & ((1 << PLACE_BITS) - 1)).ok()?;
        Some((Time::try_from(key >> 64).ok()?, Place(place)))
    }

    #[must_use]
    pub fn event(&self, place: Place) -> &Event {
        &self.events[place.index()]
    }

    /// Queues a stored event, which may be one that `pop` has returned.
    pub fn queue(&mut self, at: Time, place: Place) {
        self.next += 1;
        let key = (u128::from(at) << 64) | (u128::from(self.next) << PLACE_BITS) | u128::from(place.0);
        let later = self.order.iter().rposition(|known| *known > key);
        self.order.insert(later.map_or(0, |later| later + 1), key);
    }

    /// Removes an event that `pop` has returned from storage.
    #[inline]
    pub fn take(&mut self, place: Place) -> Event {
        self.free_places.push(place);
        std::mem::replace(&mut self.events[place.index()], Event::Election)
    }

    #[inline]
    fn put(&mut self, event: Event) -> Place {
        if let Some(place) = self.free_places.pop() {
            self.events[place.index()] = event;
            return place;
        }
        self.events.push(event);
        let place = u32::try_from(self.events.len() - 1).ok().filter(|place| *place < 1 << PLACE_BITS);
        Place(place.expect("a run has few events waiting"))
    }
}

impl Place {
    fn index(self) -> usize {
        usize::try_from(self.0).unwrap_or(usize::MAX)
    }
}

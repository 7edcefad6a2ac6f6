//! A task that is frozen instead of killed, and resumes if its session regains the lease (R29).
//!
//! The model follows the voter that a renewing and a promising majority share, so its promise closes the session. The guard and
//! the shim may stall before any step, and the guard may freeze the task or send a heartbeat at any time. Times are ticks that
//! remain on the host's clock. A kill takes no time, because the `lease` model covers the kill budget.

mod actions;

use stateright::{Model, Property};

pub use self::actions::Action;
use crate::{Violation, Weakened};

/// The lease, in ticks.
const TTL: u8 = 2;
/// The lease before it is shortened, in ticks.
const LONG_TTL: u8 = 3;
/// A timer value that is later than every lease.
const POSTPONED: u8 = u8::MAX;
/// A fast clock gains one tick in this many, and so at most one during a lease.
const GAINS_EVERY: u8 = LONG_TTL;

/// One configuration of the model.
#[derive(Clone, Debug)]
pub struct Suspension {
    /// Whether the voter's clock may run faster than the host's.
    pub drift: bool,
    /// Whether the session starts with a longer lease, which a new epoch shortens (R15).
    pub epochs: bool,
    /// The rule that is missing.
    pub weakened: Option<Weakened>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Task {
    Runs,
    /// It runs, and one of its processes is in a cgroup that cannot be frozen.
    Escaped,
    Frozen,
    Dead,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Guard {
    Active,
    /// It has asked the kernel to freeze the task.
    Freezing,
    /// It has the proof, so an expired lease may be renewed.
    Suspended,
    /// It has decided to thaw the task.
    Thawing,
}

/// The progress of the epoch that shortens the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Epoch {
    Unknown,
    Adopted,
    /// The shim was asked to confirm a timer for it.
    Requested,
    /// The shim has done so.
    Armed,
    /// The guard names it, so the voter may apply `Settle` at any time.
    Confirmed,
}

/// The newest heartbeat, while its ack can still renew the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Heartbeat {
    age: u8,
    /// The voter takes it for a duplicate.
    is_overtaken: bool,
    /// The grant in the voter's ack.
    grant: Option<u8>,
}

/// A timer value on its way to the shim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Order {
    timer: u8,
    confirm: bool,
}

/// The host and the voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct State {
    task: Task,
    /// Its packets are dropped. Otherwise the kernel may send for it, even while it is frozen.
    is_filtered: bool,
    guard: Guard,
    lease: u8,
    epoch: Epoch,
    /// The guard's last order postponed the timer.
    is_postponed: bool,
    /// The guard awaits the confirmation of the timer for a resume.
    requested_resume: bool,
    /// The shim's queue, oldest first.
    orders: [Option<Order>; 2],
    /// Confirmations that the guard has not read. They carry no ID.
    replies: u8,
    timer: u8,
    heartbeat: Option<Heartbeat>,
    /// The limit of the voter's applied epoch.
    limit: u8,
    /// Ticks on the voter's clock until it may promise.
    wait: u8,
    /// Ticks until the voter's clock may gain again.
    gains_in: u8,
    closed: bool,
}

impl Suspension {
    fn lacks(&self, rule: Weakened) -> bool {
        self.weakened == Some(rule)
    }

    /// W for a lease of this length.
    fn closing_age(&self, lease: u8) -> u8 {
        lease + u8::from(self.drift && !self.lacks(Weakened::ClosingAgeIsTtl))
    }
}

impl Model for Suspension {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let (limit, epoch) = if self.epochs { (LONG_TTL, Epoch::Unknown) } else { (TTL, Epoch::Confirmed) };
        vec![State {
            task: Task::Runs,
            is_filtered: false,
            guard: Guard::Active,
            lease: limit,
            epoch,
            is_postponed: false,
            requested_resume: false,
            orders: [None; 2],
            replies: 0,
            timer: limit,
            heartbeat: None,
            limit,
            wait: self.closing_age(limit),
            gains_in: 0,
            closed: false,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        self.enabled(state, actions);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        // Nothing can happen to a dead task.
        self.after(state, action).filter(|next| next.task != Task::Dead)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(Violation::TwoHolders.name(), |_: &Self, state: &State| {
                !state.closed || (state.task == Task::Frozen && state.is_filtered)
            }),
            Property::sometimes("a suspension beyond the lease", |_: &Self, state: &State| {
                state.lease == 0 && state.timer == POSTPONED
            }),
            Property::sometimes("a resume with a new lease", |_: &Self, state: &State| {
                state.timer == POSTPONED && state.requested_resume && state.lease == TTL
            }),
            Property::sometimes("a thaw under the final epoch", |_: &Self, state: &State| {
                state.guard == Guard::Thawing && state.epoch == Epoch::Confirmed
            }),
            Property::sometimes("a failover while suspended", |_: &Self, state: &State| state.closed),
        ]
    }
}

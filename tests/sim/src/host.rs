//! One host: its guard, its kernel's timer, its tasks.

use std::collections::BTreeMap;

use muster_core::id::{Epoch, Generation, NodeId, SessionId};
use muster_core::lease::SessionIdentity;
use muster_core::time::HostInstant;

use super::clocks::{Clocks, Time};
use super::ledger::Slot;
use super::protocol::HostHalf;
use super::suspension::Suspension;

/// A running instance of a slot.
#[derive(Clone, Copy, Debug)]
pub struct Task {
    /// Unique within the run.
    pub id: u64,
    /// The session under which it was started.
    pub session: SessionId,
    /// Its fencing token.
    pub generation: Generation,
    /// Set once the task has been killed and is about to exit.
    pub dying: Option<Death>,
    /// It is frozen, or has withdrawn its address (R29).
    pub is_halted: bool,
}

/// The kernel state that a dead task leaves behind until its clean-up command has succeeded.
#[derive(Clone, Copy, Debug)]
pub struct Leftover {
    pub task: Task,
    /// When the command succeeds.
    pub undone_at: Time,
}

/// Why a task dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Death {
    /// The lease expired or was closed.
    Lease,
    /// Its placement was revoked.
    Revoked,
    /// It failed on its own.
    Failed,
    /// Its guard died.
    Guard,
}

#[derive(Default)]
pub struct Guard {
    /// The lease of its session, if it has one.
    pub lease: Option<Box<dyn HostHalf>>,
    /// The lease, and with it the timer, was renewed since the last heartbeat.
    pub renewed: bool,
    /// The deadline before a new epoch shortened the lease. It holds until a heartbeat has confirmed that epoch (R15).
    pub former_deadline: Option<HostInstant>,
    /// The suspension in progress. If the tasks are killed, it stays until the session has ended.
    pub suspension: Option<Suspension>,
    /// The session's key, generated with the request.
    pub key: u64,
    /// The id of the request for a session.
    pub request: u64,
    /// The last revoked generation of each slot. No generation at or below it is ever started (R10).
    pub revoked: BTreeMap<Slot, Generation>,
    /// The stopped instances that the agent has to report.
    pub ended: BTreeMap<Slot, (SessionId, Generation)>,
    /// The predecessor's session. After the clean-up, it is fenced with the token from the run directory.
    pub predecessor: Option<(SessionIdentity, u64)>,
}

pub struct Host {
    pub id: NodeId,
    pub clocks: Clocks,
    /// `None` while no guard is running.
    pub guard: Option<Guard>,
    /// Incremented when a guard starts or dies, so that the events of earlier guards are ignored.
    pub epoch: u64,
    pub guard_frozen_until: Time,
    pub machine_frozen_until: Time,
    /// When the machine last resumed.
    pub thawed_at: Time,
    /// Stalls the guard between its next clock reading and the arming of the timer, and again afterwards.
    pub stall_before_arming: Option<(Time, Time)>,
    /// The guard's binary does not support epochs: it sends no lease report and ignores the terms in acks.
    pub lacks_epochs: bool,
    /// Stalls the guard for this long when it next arms the timer after its lease was shortened.
    pub stall_when_shortened: Option<Time>,
    /// Heartbeats that are sent before the first time arrive at the second.
    pub heartbeats_delayed: (Time, Time),
    /// The same for acks to this host.
    pub acks_delayed: (Time, Time),
    /// Every epoch that a heartbeat has confirmed, oldest first.
    pub confirmed: Vec<(SessionId, Epoch)>,
    /// The shim's timer: a value of `CLOCK_BOOTTIME`, and a sequence number that invalidates earlier timers.
    pub timer: Option<(u64, u64)>,
    /// The timer has fired: the shim is dead.
    pub shim_dead: bool,
    /// The session and key that a dead guard left in the run directory for its successor.
    pub predecessor: Option<(SessionIdentity, u64)>,
    pub tasks: BTreeMap<Slot, Task>,
    /// The leftovers that are not cleaned up yet.
    pub left: BTreeMap<Slot, Leftover>,
}

impl Host {
    /// A host that has just booted; its guard is not running yet.
    #[must_use]
    pub fn new(id: NodeId, clocks: Clocks) -> Self {
        Self {
            id,
            clocks,
            guard: None,
            epoch: 0,
            guard_frozen_until: 0,
            machine_frozen_until: 0,
            thawed_at: 0,
            stall_before_arming: None,
            lacks_epochs: false,
            stall_when_shortened: None,
            heartbeats_delayed: (0, 0),
            acks_delayed: (0, 0),
            confirmed: Vec::new(),
            timer: None,
            shim_dead: false,
            predecessor: None,
            tasks: BTreeMap::new(),
            left: BTreeMap::new(),
        }
    }

    /// Reads the host's clocks.
    #[must_use]
    pub fn now(&self, at: Time) -> HostInstant {
        self.clocks.read(at)
    }

    /// The time until which the guard and the agent are frozen, or 0 if they are running.
    #[must_use]
    pub fn stopped_until(&self, at: Time) -> Time {
        let until = self.guard_frozen_until.max(self.machine_frozen_until);
        if until > at { until } else { 0 }
    }

    /// Whether a task of the slot is executing at `at`.
    #[must_use]
    pub fn runs(&self, slot: Slot, at: Time) -> bool {
        self.machine_frozen_until <= at && self.tasks.get(&slot).is_some_and(|task| !task.is_halted)
    }

    /// Whether the slot has neither a task nor leftovers on this host.
    #[must_use]
    pub fn is_idle(&self, slot: Slot) -> bool {
        !self.tasks.contains_key(&slot) && !self.left.contains_key(&slot)
    }

    #[must_use]
    pub fn lease(&self) -> Option<&dyn HostHalf> {
        self.guard.as_ref()?.lease.as_deref()
    }

    #[must_use]
    pub fn suspension(&self) -> Option<Suspension> {
        self.guard.as_ref()?.suspension
    }

    /// The session that its guard holds or is closing.
    #[must_use]
    pub fn session(&self) -> Option<SessionId> {
        let guard = self.guard.as_ref()?;
        guard.lease.as_ref().map(|lease| lease.tenure().session)
    }
}

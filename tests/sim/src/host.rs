//! One host: its guard, its kernel's timer, its tasks.

use std::collections::BTreeMap;

use muster_core::id::{Epoch, Generation, NodeId, SessionId};
use muster_core::lease::SessionIdentity;
use muster_core::time::HostInstant;

use super::clocks::{Clocks, Time};
use super::ledger::Slot;
use super::protocol::HostHalf;

/// A running instance of a slot.
#[derive(Clone, Copy, Debug)]
pub struct Task {
    /// Counts tasks of the whole run.
    pub id: u64,
    /// Under which session it was started.
    pub session: SessionId,
    /// Its fencing token.
    pub generation: Generation,
    /// It has been killed and is about to die; why.
    pub dying: Option<Death>,
}

/// What a dead task told the kernel, until its clean-up command has undone it.
#[derive(Clone, Copy, Debug)]
pub struct Leftover {
    /// Whose it was.
    pub task: Task,
    /// When the command succeeds.
    pub undone_at: Time,
}

/// Why a task dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Death {
    /// The lease ended.
    Lease,
    /// Its placement was revoked.
    Revoked,
    /// It failed by itself.
    Failed,
    /// Its guard died.
    Guard,
}

/// The guard.
#[derive(Default)]
pub struct Guard {
    /// The lease of its session, if it has one.
    pub lease: Option<Box<dyn HostHalf>>,
    /// The lease, and with it the timer, was renewed since the last heartbeat.
    pub renewed: bool,
    /// The deadline before a new epoch shortened the lease. It holds until a heartbeat has confirmed that epoch (R15).
    pub former_deadline: Option<HostInstant>,
    /// The session's key, made with the request.
    pub key: u64,
    /// The request that asks for a session.
    pub request: u64,
    /// The last generation revoked of each slot: nothing at or below it is ever started (R10).
    pub revoked: BTreeMap<Slot, Generation>,
    /// What ended, for the agent to report.
    pub ended: BTreeMap<Slot, (SessionId, Generation)>,
    /// The predecessor's session, fenced by the token in the run directory once it is cleaned up.
    pub predecessor: Option<(SessionIdentity, u64)>,
}

/// One host.
pub struct Host {
    /// Who.
    pub id: NodeId,
    /// Its clocks.
    pub clocks: Clocks,
    /// Its guard, while that runs.
    pub guard: Option<Guard>,
    /// Counts starts of guards.
    pub epoch: u64,
    /// The guard is stopped until then.
    pub guard_frozen_until: Time,
    /// The whole machine is stopped until then.
    pub machine_frozen_until: Time,
    /// When the machine last went on.
    pub thawed_at: Time,
    /// Stops the guard between its next reading of the clocks and the arming of the timer, and again after it.
    pub stall_before_arming: Option<(Time, Time)>,
    /// The guard's binary does not support epochs: it sends no lease report and ignores the terms in acks.
    pub lacks_epochs: bool,
    /// The guard is stopped for so long when it next arms the timer after its lease was shortened.
    pub stall_when_shortened: Option<Time>,
    /// Heartbeats that are sent before the first time arrive at the second.
    pub heartbeats_delayed: (Time, Time),
    /// The same for acks to this host.
    pub acks_delayed: (Time, Time),
    /// Every epoch that a heartbeat has confirmed, oldest first.
    pub confirmed: Vec<(SessionId, Epoch)>,
    /// The shim's timer: a value of `CLOCK_BOOTTIME` and a number that makes former ones void.
    pub timer: Option<(u64, u64)>,
    /// The timer has fired: the shim is dead.
    pub shim_dead: bool,
    /// What a dead guard left in the run directory for its successor: its session and key.
    pub predecessor: Option<(SessionIdentity, u64)>,
    /// What runs.
    pub tasks: BTreeMap<Slot, Task>,
    /// What is not undone yet.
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

    /// What its clocks show.
    #[must_use]
    pub fn now(&self, at: Time) -> HostInstant {
        self.clocks.read(at)
    }

    /// Until when neither guard nor agent do anything; 0 when they run.
    #[must_use]
    pub fn stopped_until(&self, at: Time) -> Time {
        let until = self.guard_frozen_until.max(self.machine_frozen_until);
        if until > at { until } else { 0 }
    }

    /// Whether anything of the slot executes instructions at `at`.
    #[must_use]
    pub fn runs(&self, slot: Slot, at: Time) -> bool {
        self.machine_frozen_until <= at && self.tasks.contains_key(&slot)
    }

    /// Whether nothing of the slot is there, nor what it left behind.
    #[must_use]
    pub fn is_idle(&self, slot: Slot) -> bool {
        !self.tasks.contains_key(&slot) && !self.left.contains_key(&slot)
    }

    /// The lease of its guard.
    #[must_use]
    pub fn lease(&self) -> Option<&dyn HostHalf> {
        self.guard.as_ref()?.lease.as_deref()
    }

    /// The session that its guard holds or is winding up.
    #[must_use]
    pub fn session(&self) -> Option<SessionId> {
        let guard = self.guard.as_ref()?;
        guard.lease.as_ref().map(|lease| lease.tenure().session)
    }
}
